//! Explanations of closed connections for operators.

use std::{borrow::Cow, fmt};

use quinn::{ConnectionError, TransportErrorCode};
use rivven_transport_pki::identity::clock_says;
use rivven_transport_rpc::LinkFault;

/// Longest text from a peer that is quoted in a message, in characters.
const MAX_QUOTE: usize = 400;

/// First QUIC error code that carries a TLS alert (RFC 9001, section 4.8).
const CRYPTO_ERROR: u64 = 0x100;

/// TLS alert for a certificate that has expired or is not valid yet.
const CERTIFICATE_EXPIRED: u8 = 45;

/// TLS alert for a certificate whose issuer is not trusted.
const UNKNOWN_AUTHORITY: u8 = 48;

/// TLS alert for a wrong signature, such as that of an authority which only has the name of the trusted one.
const BAD_SIGNATURE: u8 = 51;

/// Explanation of a closed connection.
#[derive(Debug)]
pub(super) struct Explained {
    text: Cow<'static, str>,
    /// Whether one side refused the other, as opposed to a network failure.
    pub(super) is_refusal: bool,
    /// Label in metrics, for a connection that ended before both hellos.
    pub(super) label: &'static str,
    /// Code in the close frame; 0 without one.
    pub(super) code: u64,
    pub(super) fault: Option<LinkFault>,
}

impl fmt::Display for Explained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

pub(super) fn explain(error: &ConnectionError) -> Explained {
    let code = match error {
        ConnectionError::TransportError(error) => error.code.into(),
        ConnectionError::ConnectionClosed(frame) => frame.error_code.into(),
        ConnectionError::ApplicationClosed(frame) => frame.error_code.into_inner(),
        _ => 0,
    };
    let (is_refusal, text) = describe(error);
    Explained {
        text,
        is_refusal,
        label: label(error),
        code,
        fault: fault(error),
    }
}

fn fault(error: &ConnectionError) -> Option<LinkFault> {
    match error {
        ConnectionError::TransportError(error) => match alert(error.code.into())? {
            CERTIFICATE_EXPIRED => Some(LinkFault::CertificateExpired),
            UNKNOWN_AUTHORITY | BAD_SIGNATURE => Some(LinkFault::OtherAuthority),
            _ => None,
        },
        ConnectionError::ConnectionClosed(frame) => match alert(frame.error_code.into())? {
            CERTIFICATE_EXPIRED => Some(LinkFault::CertificateExpired),
            UNKNOWN_AUTHORITY => Some(LinkFault::OtherAuthority),
            _ => None,
        },
        ConnectionError::ApplicationClosed(frame) => {
            let is_expired = frame.error_code.into_inner() == u64::from(crate::close::EXPIRED);
            is_expired.then_some(LinkFault::CertificateExpired)
        }
        _ => None,
    }
}

/// Whether one side refused the other, and the explanation.
fn describe(error: &ConnectionError) -> (bool, Cow<'static, str>) {
    let refused_by_peer = |why: &str| (true, format!("the peer refused this node: {why}").into());
    let text = match error {
        // The end of a TCP connection.
        ConnectionError::TransportError(error) if error.code == TransportErrorCode::NO_ERROR => {
            quote(&error.reason).into()
        }
        ConnectionError::TransportError(error) => match alert(u64::from(error.code)) {
            Some(alert) => return (true, refused(alert, &error.reason).into()),
            None => format!("this node gave up: {}", quote(&error.reason)).into(),
        },
        ConnectionError::ConnectionClosed(frame) => match alert(u64::from(frame.error_code)) {
            Some(alert) => return refused_by_peer(&describe_alert(alert)),
            None => format!("the peer gave up: {}", quote_bytes(&frame.reason)).into(),
        },
        ConnectionError::ApplicationClosed(frame) => match u32::try_from(frame.error_code.into_inner()) {
            Ok(crate::close::DONE) => "the peer closed the connection".into(),
            Ok(crate::close::SHUTDOWN) => "the peer is shutting down".into(),
            Ok(crate::close::SILENT) => "the peer missed this node's answers to its pings".into(),
            Ok(crate::close::SUPERSEDED) => "superseded by a newer connection".into(),
            Ok(_) | Err(_) => return refused_by_peer(&quote_bytes(&frame.reason)),
        },
        ConnectionError::Reset => "the peer has restarted".into(),
        ConnectionError::TimedOut => "the peer fell silent".into(),
        ConnectionError::LocallyClosed => "closed by this node".into(),
        ConnectionError::VersionMismatch => "the peer speaks another version of QUIC".into(),
        ConnectionError::CidsExhausted => "no connection ids are left".into(),
    };
    (false, text)
}

/// Metric label of the error, from a fixed set. Codes and texts of peers are excluded, because they are
/// arbitrary.
fn label(error: &ConnectionError) -> &'static str {
    match error {
        ConnectionError::TransportError(error) if error.code == TransportErrorCode::NO_ERROR => "reset",
        ConnectionError::TransportError(error) => match alert(u64::from(error.code)) {
            Some(_) => "tls",
            None => "protocol",
        },
        ConnectionError::ConnectionClosed(frame) => match alert(u64::from(frame.error_code)) {
            Some(_) => "tls-by-peer",
            None => "protocol-by-peer",
        },
        ConnectionError::ApplicationClosed(_) => "closed-by-peer",
        ConnectionError::Reset => "reset",
        ConnectionError::TimedOut => "timeout",
        ConnectionError::LocallyClosed => "closed",
        ConnectionError::VersionMismatch => "quic-version",
        ConnectionError::CidsExhausted => "protocol",
    }
}

/// TLS alert in a QUIC error code.
fn alert(code: u64) -> Option<u8> {
    u8::try_from(code.checked_sub(CRYPTO_ERROR)?).ok()
}

/// Explanation of a peer's certificate that this node refused.
fn refused(alert: u8, reason: &str) -> String {
    if alert == CERTIFICATE_EXPIRED {
        return format!(
            "this node refused the peer: its certificate has expired or is not yet valid by the clock of this machine, \
             which says {}; if that is wrong correct it, else replace the certificate",
            current_date()
        );
    }
    format!(
        "this node refused the peer: {}; all nodes need valid certificates of one authority, as one run of \
         `rivven-node cert init` makes them",
        quote(reason)
    )
}

/// Current date in UTC. The time of day would make every message different.
fn current_date() -> String {
    clock_says().chars().take_while(|c| *c != 'T').collect()
}

/// Explanation of a TLS alert about certificates (RFC 8446, section 6.2).
fn describe_alert(alert: u8) -> Cow<'static, str> {
    match alert {
        42 | 43 | 46 | BAD_SIGNATURE => {
            "it finds this node's certificate unusable; the two may belong to different clusters".into()
        }
        44 => "this node's certificate is revoked".into(),
        CERTIFICATE_EXPIRED => {
            "this node's certificate has expired or is not yet valid; check the peer's clock too".into()
        }
        UNKNOWN_AUTHORITY => {
            "it does not know the authority of this node's certificate; the two belong to different clusters"
                .into()
        }
        116 => "it requires a certificate".into(),
        120 => "no common protocol version; run the same release on all nodes".into(),
        other => format!("TLS alert {other}").into(),
    }
}

fn quote_bytes(text: &[u8]) -> String {
    quote(&String::from_utf8_lossy(text))
}

/// Quotes a peer's text: shortened, and without control characters, so it cannot forge log lines.
fn quote(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(MAX_QUOTE)
        .collect()
}
