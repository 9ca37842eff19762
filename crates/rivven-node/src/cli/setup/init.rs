//! `rivven-node init`: sets up the first node of a new cluster, and prints the join tokens of the other founders.

use std::{num::NonZeroU8, path::Path, time::Duration};

use clap::{Args, value_parser};
use rivven_cluster::{
    ClusterConfig, NodeId,
    identity::{CA_KEY_FILE, CERT_FILE, CertificateAuthority, create_own, write_issuer},
    join::{FirstTokens, JoinToken, TOKEN_LIFE, TokenSpec},
    monitoring::unix_ms,
};

use super::{HostArgs, already_set_up, create, hand_over, how_to_start, not_written, write_config};
use crate::cli::{
    args::duration,
    failure::Failure,
    home::Home,
    output::{Output, remark},
};

/// Id of the node on the host of `init`.
const FIRST_NODE: NodeId = 1;

/// Lifetime of that node's first certificate. It renews the certificate itself.
const CERTIFICATE_LIFE: Duration = Duration::from_hours(30 * 24);

/// Set up the first node of a new cluster on this host, and print a join token for each other node.
///
/// Give one token to `rivven-node join` on each other host, and start all nodes within a day. They found the cluster
/// together. This node keeps the key of the certificate authority, and issues the certificates of the others.
///
/// The files are in /etc/rivven for root, and in ~/.rivven for other users. RIVVEN_HOME names another directory.
#[derive(Clone, Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    host: HostArgs,
    /// Number of nodes that found the cluster, including this one: 1 to 15. Further nodes can join later.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(1..=15))]
    nodes: u8,
    /// Validity of the tokens: 1m to 7d. This node and the token's node must both have started by then.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = token_life)]
    ttl: Duration,
}

pub(crate) fn run(args: &InitArgs, out: &mut Output) -> Result<(), Failure> {
    let home = Home::find()?;
    let ca_dir = home.ca_dir();
    let ca_key = ca_dir.join(CA_KEY_FILE);
    let mut config = ClusterConfig::new(FIRST_NODE);
    config.raft.founders = Some(u32::from(args.nodes)).filter(|nodes| *nodes > 1);
    config.tls.issuer.ca_key = Some(ca_key.clone());
    let config = args.host.configure(config, &home)?;
    let tls_dir = config.tls_dir.clone().unwrap_or_default();
    let identity = config.data_dir.clone().unwrap_or_default().join("identity.json");
    let traces = [
        home.config_file(),
        ca_key.clone(),
        tls_dir.join(CERT_FILE),
        identity,
    ];
    if let Some(found) = traces.iter().find(|path| path.exists()) {
        return Err(already_set_up(found));
    }

    args.host.check_is_own(&config)?;

    create(&home)?;
    let founders = Vec::from_iter(FIRST_NODE..=NodeId::from(args.nodes));
    let authority = write_issuer(&ca_dir, &tls_dir, &founders)?;
    // The template has passed the check of the configuration.
    let template = config.tls.name_template.parse().unwrap_or_default();
    create_own(
        &tls_dir,
        &ca_key,
        FIRST_NODE,
        &template,
        CERTIFICATE_LIFE,
        &args.host.hosts,
    )?;
    let tokens = make_tokens(args, &config, &authority)?;
    let recorded = FirstTokens::of(&tls_dir).create(&tokens);
    recorded.map_err(|error| not_written(&tls_dir, &error))?;
    hand_over(&home, &ca_dir)?;
    hand_over(&home, &tls_dir)?;
    write_config(&home, &config)?;

    out.fields(serde_json::json!({ "cluster_id": authority.cluster().to_string() }));
    show(&home, &ca_key, &tokens, out);
    Ok(())
}

/// Creates a token for each founder but the first.
fn make_tokens(
    args: &InitArgs,
    config: &ClusterConfig,
    authority: &CertificateAuthority,
) -> Result<Vec<JoinToken>, Failure> {
    let make = |node| {
        let token = JoinToken::generate(TokenSpec {
            cluster: authority.cluster(),
            authority: authority.fingerprint(),
            node,
            expires_s: unix_ms() / 1_000 + args.ttl.as_secs(),
            addresses: Vec::from_iter(config.advertise_address.clone()),
        });
        let token = token.map_err(|error| Failure::of(&error))?;
        Ok(token.with_founders(NonZeroU8::new(args.nodes)))
    };
    (FIRST_NODE + 1..=NodeId::from(args.nodes)).map(make).collect()
}

/// Prints the tokens alone on standard output, so that scripts can pass them on.
fn show(home: &Home, ca_key: &Path, tokens: &[JoinToken], out: &mut Output) {
    let listed = tokens.iter().map(|token| {
        serde_json::json!({ "node": token.node(), "token": token.to_text().as_str(), "expires_s": token.expires_s() })
    });
    out.fields(serde_json::json!({
        "node_id": FIRST_NODE,
        "config": home.config_file().to_string_lossy(),
        "ca_key": ca_key.to_string_lossy(),
        "tokens": listed.collect::<Vec<_>>(),
    }));
    let dir = home.dir.display();
    remark(&format!(
        "node {FIRST_NODE} is set up in {dir}; {}",
        how_to_start(home)
    ));
    remark(&format!(
        "once the cluster runs, keep a secret copy of {dir} elsewhere: only {} can certify nodes and clients",
        ca_key.display()
    ));
    if tokens.is_empty() || out.is_json() {
        return;
    }
    remark("give one of these tokens to `rivven-node join --host HOST` on each other host, like a password:");
    for token in tokens {
        out.line(token.to_text().as_str());
    }
}

fn token_life(text: &str) -> Result<Duration, String> {
    let life = duration(text)?;
    let is_valid = (TOKEN_LIFE.0..=TOKEN_LIFE.1).contains(&life);
    is_valid
        .then_some(life)
        .ok_or_else(|| format!("`{text}` is not within 1m and 7d"))
}
