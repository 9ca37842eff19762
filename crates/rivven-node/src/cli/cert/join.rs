//! `rivven-node cert join-token`: lets a node obtain its certificate without copying keys between machines.

use std::time::Duration;

use clap::Args;
use rivven_admin::internal::{ChangeOptions, JoinTokenBody, Json, MakeJoinTokenBody, ops};
use rivven_cluster::NodeId;

use crate::{
    cli::{
        args::{ChangeArgs, duration},
        failure::Failure,
        output::{Output, remark},
    },
    client::{AdminClient, ClientError},
};

#[derive(Clone, Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Id of the node that is to join.
    #[arg(long, value_name = "ID")]
    node: NodeId,
    /// The node is a member that has lost its data. Also does `member replace`: its former data directory becomes invalid.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    ask: ChangeArgs,
    /// Validity of the token: 1m to 7d.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    ttl: Duration,
}

/// Requests a join token, and prints the token alone on standard output.
pub(crate) fn token(args: &JoinTokenArgs, out: &mut Output) -> Result<(), Failure> {
    let made = args.ask.ask(async |client| make(args, client).await)?;
    out.done(&made, &made.token);
    remark(&format!(
        "token {} lets node {} join once, within {:?}; give it to `rivven-node join` on its host, like a password",
        made.id, made.node, args.ttl
    ));
    Ok(())
}

/// Creates the token, and then makes room for its node. A token that is never printed does no harm.
async fn make(args: &JoinTokenArgs, client: &mut AdminClient) -> Result<JoinTokenBody, ClientError> {
    let id = args.node;
    let body = Json::new(&MakeJoinTokenBody {
        node: id,
        life_s: Some(args.ttl.as_secs()),
    });
    let made = client.send(ops::CreateJoinToken { body }).await?;
    let members = match client.send(ops::Membership).await {
        Ok(members) => members,
        // There are no members before the founding.
        Err(_) if !args.replace => return Ok(made),
        Err(error) => return Err(error),
    };
    let is_member = members.members.iter().any(|member| member.node_id == id);
    let options = ChangeOptions {
        plan: false,
        force: None,
        wait_ms: Some(0),
    };
    if members.removed.contains(&id) {
        client
            .send(ops::AddMember {
                id,
                role: None,
                options,
            })
            .await?;
    } else if is_member && args.replace {
        client.send(ops::ReplaceMember { id, options }).await?;
    } else if is_member {
        remark(&format!(
            "node {id} is a member; if it has lost its data, add --replace"
        ));
    }
    Ok(made)
}
