//! `rivven-node cert list`, `revoke` and `unrevoke`: certificates of a running cluster.

use std::collections::BTreeSet;

use clap::Args;
use comfy_table::Table;
use rivven_admin::internal::{
    CertificateBody, CertificatesBody, IssuedTokenBody, JoinTokensBody, Json, RevokeBody, RevokedBody, ops,
};
use rivven_transport::identity::{CertificateRecord, Holder, date_text};
use rivven_types::codes;
use serde::Serialize;

use super::holder::HolderArgs;
use crate::{
    cli::{
        args::{AskArgs, ChangeArgs},
        failure::Failure,
        output::{Output, joined, printable, table},
    },
    client::ClientError,
};

/// Greatest number of typing errors in a name that is suggested.
const MAX_TYPOS: usize = 2;

/// Maximum number of suggestions.
const MAX_SIMILAR: usize = 5;

#[derive(Clone, Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Serial number of one certificate, as `cert list` or `openssl x509 -serial` prints it.
    #[arg(long, value_name = "HEX", group = "HolderArgs")]
    serial: Option<String>,
    /// Id of an unused join token, as `cert list` prints it.
    #[arg(long, value_name = "ID", group = "HolderArgs")]
    join_token: Option<String>,
    #[command(flatten)]
    holder: Option<HolderArgs>,
    /// Reason, which `cert list` shows.
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
    #[command(flatten)]
    ask: ChangeArgs,
}

pub(crate) fn revoke(args: RevokeArgs, out: &mut Output) -> Result<(), Failure> {
    if let Some(id) = &args.join_token {
        return revoke_join_token(id, &args.ask, out);
    }
    let holder = args.holder.and_then(HolderArgs::subject);
    let body = RevokeBody {
        serial: args.serial,
        holder: holder.map(|subject| Holder::from(subject).to_string()),
        reason: args.reason,
    };
    let own = args.ask.certificate().filter(|own| revokes(&body, own));
    let revoked = args.ask.ask(async |client| {
        match client
            .send(ops::Revoke {
                body: Json::new(&body),
            })
            .await
        {
            Ok(done) => Ok(Some((done, client.send(ops::Certificates::default()).await?))),
            // The members have closed the connection before the answer.
            Err(error) if own.is_some() && error.may_have_happened() => {
                // The revocation may interrupt the next call too. The call after that needs a new connection.
                let probed = match client.send(ops::Certificates::default()).await {
                    Err(interrupted) if interrupted.may_have_happened() => {
                        client.send(ops::Certificates::default()).await
                    }
                    probed => probed,
                };
                match probed {
                    Err(refused) if is_certificate_refused(&refused) => Ok(None),
                    _ => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    })?;
    let Some((done, list)) = revoked else {
        out.fields(serde_json::json!({ "holder": body.holder, "serial": body.serial, "is_own": true }));
        out.line(
            "your own certificate is revoked, with its key; only another administrator can take this back",
        );
        return Ok(());
    };
    let revocation = list
        .revocations
        .iter()
        .find(|revocation| revocation.id == done.id);
    let what = revocation.and_then(|revocation| revocation.holder.as_ref().or(revocation.serial.as_ref()));
    let what = what.or(body.holder.as_ref()).or(body.serial.as_ref());
    let what = what.map_or("", String::as_str);
    if !list
        .certificates
        .iter()
        .any(|seen| seen.holder == what || seen.serial == what)
    {
        out.json(&done);
        return Err(unseen(what, &done, &list));
    }
    let text = match &body.holder {
        Some(holder) => format!("all certificates that {holder} has so far are revoked, with their keys"),
        None => format!("the certificate {what} is revoked, with its key"),
    };
    let text = format!("{text}; to take this back: rivven-node cert unrevoke {}", done.id);
    out.done(&done, text);
    Ok(())
}

/// Whether this is the error that the holder of a revoked certificate gets over QUIC or over HTTPS.
fn is_certificate_refused(error: &ClientError) -> bool {
    error.code() == codes::CERTIFICATE_REVOKED || error.code() == codes::CERTIFICATE_REFUSED
}

/// Whether the request revokes the certificate `own`.
fn revokes(body: &RevokeBody, own: &CertificateRecord) -> bool {
    let serial = body.serial.as_ref().map(|serial| serial.replace(':', ""));
    body.holder
        .as_ref()
        .is_some_and(|holder| *holder == own.holder.to_string())
        || serial.is_some_and(|serial| {
            serial
                .trim_start_matches('0')
                .eq_ignore_ascii_case(own.serial.trim_start_matches('0'))
        })
}

/// Revocation of certificates that no member has seen, usually because of a mistyped name.
fn unseen(what: &str, done: &RevokedBody, list: &CertificatesBody) -> Failure {
    let similar = similar(what, list);
    let known = match similar.is_empty() {
        true => "`rivven-node cert list` shows those that exist.".to_owned(),
        false => format!("did you mean {}?", joined(similar, " or ")),
    };
    let cause = format!("no member has seen a certificate of {what}, so no connection was closed");
    let remedy = format!(
        "{known} Revocation {id} refuses {what} should it appear; to take this back: rivven-node cert unrevoke {id}",
        id = done.id
    );
    Failure::new(codes::CERTIFICATE_NOT_SEEN, cause).with_remedy(remedy)
}

/// Known holders or serial numbers that resemble `what`, the most similar first.
fn similar<'a>(what: &str, list: &'a CertificatesBody) -> Vec<&'a str> {
    let id = |holder: &'a str| holder.split_once('/').map_or(holder, |(_, id)| id);
    let typed = what.split_once('/');
    let difference = |known: &'a CertificateBody| match typed {
        Some((_, name)) => {
            let changed = strsim::damerau_levenshtein(name, id(&known.holder));
            (changed <= MAX_TYPOS.min(name.len() / 2)).then_some((changed, known.holder.as_str()))
        }
        // Part of a serial number.
        None => known.serial.contains(what).then_some((0, known.serial.as_str())),
    };
    let found: BTreeSet<_> = list.certificates.iter().filter_map(difference).collect();
    found
        .into_iter()
        .map(|(_, known)| known)
        .take(MAX_SIMILAR)
        .collect()
}

fn revoke_join_token(id: &str, ask: &ChangeArgs, out: &mut Output) -> Result<(), Failure> {
    let used = ask.ask(async |client| {
        let tokens = client.send(ops::JoinTokens::default()).await?.tokens;
        client.send(ops::RevokeJoinToken { token: id.to_owned() }).await?;
        Ok(tokens.into_iter().find(|token| token.id == id && token.is_used))
    })?;
    out.fields(serde_json::json!({ "id": id, "used_by": used.as_ref().map(|token| token.node) }));
    out.line(format_args!("the join token {id} is revoked"));
    if let Some(IssuedTokenBody { node, .. }) = used {
        out.line(format_args!(
            "it was used before: the certificate that node {node} got with it stays valid; to exclude the node, run \
             `rivven-node member remove {node} --revoke`, or `rivven-node cert revoke --node {node}` if it has not joined"
        ));
    }
    Ok(())
}

/// Deletes the revocation `id`, or all that no certificate needs any more.
pub(crate) fn unrevoke(id: Option<u64>, ask: &ChangeArgs, out: &mut Output) -> Result<(), Failure> {
    if let Some(id) = id {
        let done = ask.ask(async |client| client.send(ops::Unrevoke { id }).await)?;
        out.done(&done, format_args!("revocation {id} is deleted"));
        return Ok(());
    }
    let (deleted, left) = ask.ask(async |client| {
        let all = client.send(ops::Certificates::default()).await?.revocations;
        let ended: Vec<u64> = all.iter().filter(|of| of.has_ended).map(|of| of.id).collect();
        for id in &ended {
            match client.send(ops::Unrevoke { id: *id }).await {
                Err(error) if error.code() != codes::UNKNOWN_REVOCATION => return Err(error),
                _ => {}
            }
        }
        Ok((ended.len(), all.len() - ended.len()))
    })?;
    let result = serde_json::json!({ "deleted": deleted, "left": left });
    out.done(
        &result,
        format_args!("{deleted} revocations are deleted, {left} are still needed"),
    );
    Ok(())
}

pub(crate) fn list(ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let (body, tokens) = ask.ask(async |client| {
        let certificates = client.send(ops::Certificates::default()).await?;
        Ok((certificates, client.send(ops::JoinTokens::default()).await?))
    })?;
    if out.json(&Listing {
        body: &body,
        tokens: &tokens,
    }) {
        return Ok(());
    }
    let issuer = out.is_wide().then_some("ISSUER");
    let columns = ["HOLDER", "ISSUED", "EXPIRES", "STATE", "SERIAL"];
    let mut known = table([]);
    known.set_header(columns.into_iter().chain(issuer));
    for certificate in &body.certificates {
        let row = [
            certificate.holder.clone(),
            date_text(certificate.issued_s),
            date_text(certificate.expires_s),
            certificate.state.clone(),
            certificate.serial.clone(),
        ];
        known.add_row(
            row.into_iter()
                .chain(issuer.map(|_| printable(&certificate.issuer))),
        );
    }
    out.table(known);
    if !tokens.tokens.is_empty() {
        out.line("");
        out.table(token_table(tokens));
    }
    if body.revocations.is_empty() {
        return Ok(());
    }
    out.line("");
    let mut revocations = table(["REVOCATION", "OF", "SINCE", "NEEDED UNTIL", "REASON"]);
    for revocation in body.revocations {
        let revoked = revocation.holder.or(revocation.serial);
        revocations.add_row([
            revocation.id.to_string(),
            revoked.unwrap_or_default(),
            date_text(revocation.at_s),
            match revocation.needed_until_s {
                Some(_) if revocation.has_ended => "ended".to_owned(),
                until => until.map_or("-".to_owned(), date_text),
            },
            printable(&revocation.reason),
        ]);
    }
    out.table(revocations);
    Ok(())
}

/// Result of `cert list` as JSON.
#[derive(Serialize)]
struct Listing<'a> {
    #[serde(flatten)]
    body: &'a CertificatesBody,
    #[serde(flatten)]
    tokens: &'a JoinTokensBody,
}

fn token_table(tokens: JoinTokensBody) -> Table {
    let mut table = table(["JOIN TOKEN", "OF NODE", "EXPIRES", "STATE"]);
    for token in tokens.tokens {
        table.add_row([
            token.id,
            token.node.to_string(),
            date_text(token.expires_s),
            if token.is_used { "used" } else { "unused" }.to_owned(),
        ]);
    }
    table
}
