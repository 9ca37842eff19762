//! Remedies for values in a wrong notation.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use super::{
    document::{Content, Node},
    value::{Mistake, quoted, text},
};

/// Reads free text, which may look like another type.
pub(super) fn free_text(node: &Node) -> Result<&str, Mistake> {
    let text = match &node.content {
        Content::Int(_) | Content::Float(_) | Content::Bool(_) => {
            return Err(Mistake::help("put it in quotes"));
        }
        // Matching quotes have already been removed.
        Content::Untyped(text) if text.starts_with(['"', '\'']) => {
            return Err(Mistake::help(
                "one quote of two is missing; write the value without quotes",
            ));
        }
        _ => text(node)?,
    };
    if text.starts_with(['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        return Err(Mistake::help(
            "this quotation mark would be part of the value; write \" or '",
        ));
    }
    // For values without quotes, YAML strips only ASCII spaces; `trim` removes the others.
    Ok(match &node.content {
        Content::Text(_) if !node.is_quoted() => text.trim(),
        _ => text,
    })
}

/// Remedy for `text`, which is not a socket address to listen on.
pub(super) fn not_bindable(text: &str) -> Mistake {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Mistake::help(format!(
            "add the port, as in {}",
            quoted(&SocketAddr::new(ip, 9093).to_string())
        ));
    }
    let port = text
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    let Some(port) = port.or_else(|| text.parse().ok()) else {
        return Mistake::plain();
    };
    Mistake::help(format!(
        "write \"0.0.0.0:{port}\" to listen at every address of this machine, or \"127.0.0.1:{port}\" for this \
         machine alone; the name that others dial belongs in `advertise_address`"
    ))
}

/// Remedy for `text`, if it is a value of type `T` written as text.
pub(super) fn written_as<T: FromStr>(text: &str) -> Mistake {
    match text.trim().parse::<T>() {
        Ok(_) => Mistake::help(format!("write {}", text.trim())),
        Err(_) => Mistake::plain(),
    }
}
