//! `rivven-node cert join-token` and `cert join`: obtain a node's certificate without copying keys between machines.

use std::{io, path::Path, time::Duration};

use clap::Args;
use rivven_admin::internal::{Json, MakeJoinTokenBody, ops};
use rivven_cluster::{
    NodeId,
    join::{JoinToken, MAX_TOKEN_TEXT, ParseTokenError, join},
};

use crate::cli::{
    args::{ChangeArgs, duration},
    failure::Failure,
    output::{Output, remark},
    runtime::block_on,
    typed::read_text,
};

/// Longest time to try to reach an issuing node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Id of the node that is to join.
    #[arg(long, value_name = "ID")]
    node: NodeId,
    #[command(flatten)]
    ask: ChangeArgs,
    /// Validity of the token: 1m to 7d.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    ttl: Duration,
}

/// Requests a join token, and prints the token alone on standard output.
pub(crate) fn token(args: &JoinTokenArgs, out: &mut Output) -> Result<(), Failure> {
    let body = Json::new(&MakeJoinTokenBody {
        node: args.node,
        life_s: Some(args.ttl.as_secs()),
    });
    let made = args
        .ask
        .ask(async |client| client.send(ops::CreateJoinToken { body }).await)?;
    out.done(&made, &made.token);
    remark(&format!(
        "token {} lets node {} get its certificate once, within {:?}; hand it over like a password",
        made.id, made.node, args.ttl
    ));
    Ok(())
}

pub(crate) fn run(text: &str, dir: &Path, out: &mut Output) -> Result<(), Failure> {
    let token = if text == "-" {
        // Room for UTF-16, and for empty lines.
        match read_text(io::stdin(), MAX_TOKEN_TEXT as u64 * 4) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(ParseTokenError::NotAToken.into());
            }
            read => JoinToken::parse(&read?)?,
        }
    } else {
        JoinToken::parse(text)?
    };
    block_on(async { Ok(join(&token, dir, JOIN_TIMEOUT).await?) })?;
    out.fields(serde_json::json!({ "node_id": token.node(), "cluster_id": token.cluster().to_string(), "tls_dir": dir.to_string_lossy() }));
    out.line(format_args!(
        "node {} of cluster {}: give it {} as --tls-dir, or copy it to <data_dir>/tls",
        token.node(),
        token.cluster(),
        dir.display()
    ));
    out.line(
        "started with addresses of members as `raft.peers` and an empty data directory, it joins the cluster, and \
         votes once a place is free; `rivven-node member list` shows it",
    );
    Ok(())
}
