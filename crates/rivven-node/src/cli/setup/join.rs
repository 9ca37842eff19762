//! `rivven-node join`: sets up a node of an existing cluster with a join token.

use std::{
    fs::File,
    io::{self, BufRead as _, IsTerminal as _, Read as _},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use rivven_cluster::{
    ClusterConfig,
    identity::{CERT_FILE, NodeIdentity},
    join::{JoinToken, MAX_TOKEN_TEXT, ParseTokenError, TokenRefusal},
    monitoring::unix_ms,
};
use rivven_transport::Provider;
use rivven_types::codes;

use super::{HostArgs, already_set_up, create, hand_over, host, how_to_start, not_written, write_config};
use crate::cli::{
    args::duration,
    failure::Failure,
    home::{Home, pending::PendingJoin},
    output::{Output, joined, remark, shown},
    paths,
    runtime::block_on,
    typed::read_text,
};

/// Maximum size of the input in bytes, with room for UTF-16 and for empty lines.
const MAX_INPUT: u64 = MAX_TOKEN_TEXT as u64 * 4;

/// Set up a node on this host with a join token from standard input.
///
/// `rivven-node init` and `rivven-node cert join-token` print the tokens. If the node that issues certificates does not
/// run yet, this node keeps the token, and uses it when it starts.
///
/// The files are in /etc/rivven for root, and in ~/.rivven for other users. RIVVEN_HOME names another directory.
#[derive(Clone, Debug, Args)]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    host: HostArgs,
    /// File with the token, in place of standard input.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Longest time to wait for the node that issues certificates, before the token is kept for the start.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = duration)]
    wait: Duration,
}

pub(crate) fn run(args: &JoinArgs, out: &mut Output) -> Result<(), Failure> {
    let token = read_token(args.token_file.as_deref())?;
    let node = token.node();
    let cluster = token.cluster();
    let home = Home::find()?;
    // A node that has never had a certificate is set up anew, for instance after a wrong token.
    let keeps_config = home.is_set_up() && !PendingJoin::is_stored(&home.tls_dir());
    let config = match keeps_config {
        true => home.config()?,
        false => args.host.configure(config_of(&token), &home)?,
    };
    if config.node_id != node {
        return Err(already_set_up(&home.config_file()));
    }
    let tls_dir = config.tls_dir.clone().unwrap_or_default();
    let keeps_certificate = has_certificate(&config, &tls_dir, &token)?;
    if !keeps_config {
        args.host.check_is_own(&config)?;
    } else if let Some(configured) = args.host.other_host(&config) {
        let cause = format!("node {node} is set up for the host {configured}, and --host names another");
        let remedy = format!(
            "to change it, stop the node, and move {} and {} away. Then repeat this command with a new token from \
             `rivven-node cert join-token --node {node}`",
            home.config_file().display(),
            tls_dir.display()
        );
        return Err(Failure::new(codes::ALREADY_SET_UP, cause).with_remedy(remedy));
    }

    create(&home)?;
    let pending = PendingJoin {
        token,
        hosts: args.host.hosts.clone(),
        tls_dir: tls_dir.clone(),
    };
    let is_certified = keeps_certificate || redeem_or_store(&pending, args.wait)?;
    hand_over(&home, &tls_dir)?;
    if !keeps_config {
        write_config(&home, &config)?;
    }

    out.fields(serde_json::json!({
        "node_id": node,
        "cluster_id": cluster.to_string(),
        "config": home.config_file().to_string_lossy(),
        "has_certificate": is_certified,
    }));
    if keeps_config {
        out.line(format_args!("{} is kept as it was", shown(&home.config_file())));
    }
    if keeps_certificate {
        let dir = shown(&tls_dir);
        out.line(format_args!(
            "the certificate is kept too; for a new key, delete {dir} and repeat the command with an unused token"
        ));
    }
    if !is_certified {
        let issuers = joined(pending.token.addresses(), ", ");
        out.line(format_args!(
            "{issuers} does not answer yet, so the node gets its certificate when it starts"
        ));
    }
    let start = how_to_start(&home);
    out.line(format_args!(
        "node {node} is set up in {}; {start}",
        shown(&home.dir)
    ));
    Ok(())
}

/// Settings that follow from the token.
fn config_of(token: &JoinToken) -> ClusterConfig {
    let mut config = ClusterConfig::new(token.node());
    config.raft.peers = token.addresses().to_vec();
    config.raft.founders = token.founders().map(|count| count.get().into());
    config
}

/// Whether the token's node has its certificate already, as on a host that has lost only its data. Refuses any other.
fn has_certificate(config: &ClusterConfig, tls_dir: &Path, token: &JoinToken) -> Result<bool, Failure> {
    let certificate = tls_dir.join(CERT_FILE);
    if !certificate.exists() {
        return Ok(false);
    }
    // Both values have passed the check of the configuration.
    let template = config.tls.name_template.parse().unwrap_or_default();
    let provider = Provider::by_name(&config.tls_provider).unwrap_or_default();
    let identity = NodeIdentity::load_for_renewal(tls_dir, &template, &provider)?;
    if identity.cluster() != token.cluster() || identity.node() != token.node() {
        return Err(already_set_up(&certificate));
    }
    Ok(true)
}

/// Obtains the certificate. Returns `false` if no issuer has answered, and the token is stored.
fn redeem_or_store(pending: &PendingJoin, wait: Duration) -> Result<bool, Failure> {
    match block_on(async { Ok(pending.redeem(wait).await) })? {
        Ok(()) => Ok(true),
        Err(error) if error.is_final() => Err(pending.refusal(error)),
        Err(_) if pending.token.expires_s() <= unix_ms() / 1_000 => Err(Failure::of(&TokenRefusal::Expired)),
        Err(_)
            if pending
                .token
                .addresses()
                .iter()
                .all(|issuer| host::resolve(issuer).is_err()) =>
        {
            let issuers = joined(pending.token.addresses(), ", ");
            let cause =
                format!("the token names the issuer {issuers}, which does not resolve on this machine");
            let remedy = "make that name resolve here. If it is wrong, move the files of `rivven-node init` away, and \
                          repeat that command with the right --host";
            Err(Failure::new(codes::JOIN_UNREACHABLE, cause).with_remedy(remedy))
        }
        Err(_) => {
            let stored = pending.store();
            stored.map_err(|error| not_written(&pending.tls_dir, &error))?;
            Ok(false)
        }
    }
}

fn read_token(file: Option<&Path>) -> Result<JoinToken, Failure> {
    let text = match file.filter(|file| !paths::is_standard(file)) {
        Some(file) => File::open(file).and_then(|file| read_text(file, MAX_INPUT)),
        None if io::stdin().is_terminal() => {
            remark("paste the join token, and press Enter");
            let mut line = String::new();
            io::stdin()
                .lock()
                .take(MAX_INPUT)
                .read_line(&mut line)
                .map(|_| line)
        }
        None => read_text(io::stdin(), MAX_INPUT),
    };
    let text = text.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => ParseTokenError::NotAToken.into(),
        _ => Failure::new(
            codes::JOIN_TOKEN_UNREADABLE,
            format!("cannot read the join token: {error}"),
        )
        .with_remedy("name its file with --token-file, or give it on standard input"),
    })?;
    let tokens = text.lines().filter(|line| JoinToken::parse(line).is_ok()).count();
    if tokens > 1 {
        let cause = format!("the input has {tokens} join tokens");
        let remedy = "give each host one line of the output of `rivven-node init`";
        return Err(Failure::new(codes::JOIN_TOKEN_UNREADABLE, cause).with_remedy(remedy));
    }
    // The command `echo` of Windows passes quotes on, and so does `jq` without `-r`.
    Ok(JoinToken::parse(text.trim().trim_matches(['"', '\'']))?)
}
