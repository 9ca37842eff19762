//! The operator's part of the churn. Every round removes what it has created, or leaves it to expire.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use rivven_admin::internal::{
    ChangeTopicBody, CreateTokenBody, CreateTopicBody, Json, MakeJoinTokenBody, RevokeBody, ops,
};
use rivven_cluster::NodeId;
use rivven_node::{
    client::{AdminClient, ClientError},
    harness::STOP_GRACE,
};

use super::{
    names::{self, GUEST_IDS, LASTING, STATE_FILE, WITNESS},
    site::{Site, retry},
};
use crate::cluster_test::members::waiting;

/// Interval of the rounds with a member, a state, restarts and a pause, which take most of the time.
const RESTART_INTERVAL: u32 = 5;

/// Founders that restart. They are a majority, so they can found a state without the witness.
const KILLED: NodeId = 2;
const STOPPED: NodeId = 3;

const PARTITIONS: u32 = 4;
const TOKEN_LIFE: Duration = Duration::from_hours(1);

/// Starts the cluster, with the topic and the state that stay.
pub(super) async fn found(site: &mut Site) -> Result<()> {
    site.start().await?;
    create_topic(site, LASTING).await?;
    let retention = ChangeTopicBody {
        partitions: None,
        replication_factor: None,
        settings: [("retention-time".into(), Some("1h".into()))].into(),
    };
    change(site, &[], async |admin| {
        admin
            .send(ops::ChangeTopic {
                name: LASTING.to_owned(),
                body: Json::new(&retention),
            })
            .await
    })
    .await?;
    site.clients(&format!("state {LASTING}")).await?;
    retry("the groups have a coordinator", async || {
        let (status, text) = site
            .admin(WITNESS)?
            .text("/v1/kv/rivven/group-coordinator")
            .await?;
        ensure!(status.is_success(), "{text}");
        Ok(())
    })
    .await?;
    site.note("founded");
    Ok(())
}

pub(super) async fn round(site: &mut Site, round: u32) -> Result<()> {
    if round % RESTART_INTERVAL != 1 {
        return serve_clients(site, round).await;
    }
    let guest = GUEST_IDS + NodeId::from(round);
    site.clients(&format!("certify {guest}")).await?;
    let request = ops::AddMember {
        id: guest,
        role: None,
        options: waiting(Duration::ZERO),
    };
    change(site, &[], async |admin| admin.send(request.clone()).await).await?;
    site.harness.add(guest)?;
    site.prepare(guest)?;
    site.start().await?;
    serve_clients(site, round).await?;
    let revoke = RevokeBody {
        holder: Some(format!("client/{}", names::of_client(round, 0))),
        ..RevokeBody::default()
    };
    change(site, &[], async |admin| {
        admin
            .send(ops::Revoke {
                body: Json::new(&revoke),
            })
            .await
    })
    .await?;
    remove_member(site, guest).await?;
    site.note(&format!("member {guest} has come and gone"));
    add_and_delete_state(site, &names::of_round(round)).await?;
    site.note("a state has come and gone");
    Ok(())
}

async fn serve_clients(site: &Site, round: u32) -> Result<()> {
    let name = names::of_round(round);
    create_topic(site, &name).await?;
    site.clients(&format!("churn {round}")).await?;
    change(site, &["unknown-topic"], async |admin| {
        admin.send(ops::DeleteTopic { name: name.clone() }).await
    })
    .await?;
    // One token is revoked; the other, and the join token, expire.
    use_token(site, &name).await?;
    revoke_token(site, &name).await?;
    use_token(site, &format!("{name}-expiring")).await?;
    let absent = GUEST_IDS + NodeId::from(round) + 1;
    change(site, &[], async |admin| {
        admin
            .send(ops::CreateJoinToken {
                body: Json::new(&MakeJoinTokenBody {
                    node: absent,
                    life_s: Some(TOKEN_LIFE.as_secs()),
                }),
            })
            .await
    })
    .await
}

async fn create_topic(site: &Site, name: &str) -> Result<()> {
    let topic = CreateTopicBody {
        name: name.to_owned(),
        partitions: PARTITIONS,
        replication_factor: Some(3),
        ..Default::default()
    };
    change(site, &["topic-exists"], async |admin| {
        admin
            .send(ops::CreateTopic {
                body: Json::new(&topic),
            })
            .await
    })
    .await
}

async fn use_token(site: &Site, name: &str) -> Result<()> {
    let body = CreateTokenBody {
        name: name.to_owned(),
        role: "viewer".into(),
        life_s: Some(TOKEN_LIFE.as_secs()),
        ..CreateTokenBody::default()
    };
    let created = retry("a token is created", async || {
        let created = site
            .admin(WITNESS)?
            .send(ops::CreateToken {
                body: Json::new(&body),
            })
            .await;
        if created.is_err() {
            // It may exist, and its secret is lost.
            revoke_token(site, name).await?;
        }
        Ok(created?)
    });
    let mut viewer = site.holder_of(&created.await?.token, WITNESS)?;
    retry("a token is accepted", async || {
        Ok(viewer.send(ops::Tokens::default()).await.map(drop)?)
    })
    .await
}

async fn revoke_token(site: &Site, name: &str) -> Result<()> {
    change(site, &["unknown-api-token"], async |admin| {
        admin
            .send(ops::RevokeToken {
                name: name.to_owned(),
            })
            .await
    })
    .await
}

/// Removes a member. Every second one has crashed before.
async fn remove_member(site: &mut Site, node: NodeId) -> Result<()> {
    if node.is_multiple_of(2) {
        site.harness.node_mut(node)?.kill()?;
    }
    let request = ops::RemoveMember {
        id: node,
        revoke: false,
        options: waiting(Duration::from_secs(20)),
    };
    retry("the member is removed", async || {
        let mut admin = site.admin(WITNESS)?;
        let answer = admin.send(request.clone()).await;
        ensure!(
            admin.send(ops::Membership).await?.removed.contains(&node),
            "{answer:?}"
        );
        Ok(())
    })
    .await?;
    let dir = site.data_dir(node)?.to_owned();
    drop(site.harness.remove(node)?);
    Ok(fs::remove_dir_all(dir)?)
}

/// Deploys a program with the state `name`, and one without it. The witness is paused while it misses the others.
async fn add_and_delete_state(site: &mut Site, name: &str) -> Result<()> {
    let dirs = [
        site.data_dir(KILLED)?.to_owned(),
        site.data_dir(STOPPED)?.to_owned(),
    ];
    for dir in &dirs {
        fs::write(dir.with_file_name(STATE_FILE), name)?;
    }
    stop_majority(site).await?;
    site.start().await?;
    site.clients(&format!("state {name}")).await?;
    for dir in &dirs {
        fs::remove_file(dir.with_file_name(STATE_FILE))?;
    }
    stop_majority(site).await?;
    site.pause().await?;
    change(site, &["state-unknown"], async |admin| {
        admin
            .send(ops::DeleteState {
                name: name.to_owned(),
            })
            .await
    })
    .await?;
    // The manual leaves these to the operator.
    for dir in &dirs {
        fs::remove_dir_all(dir.join("states").join(name))?;
        fs::remove_file(dir.join("state-starts").join(name))?;
    }
    Ok(())
}

async fn stop_majority(site: &mut Site) -> Result<()> {
    site.harness.node_mut(STOPPED)?.terminate(3 * STOP_GRACE).await?;
    site.harness.node_mut(KILLED)?.kill().map(drop)
}

/// Repeats a change until it is done. The codes in `repeated` say that an earlier attempt has done it.
async fn change<T>(
    site: &Site,
    repeated: &[&str],
    ask: impl AsyncFn(&mut AdminClient) -> Result<T, ClientError>,
) -> Result<()> {
    retry(
        "a change is done",
        async || match ask(&mut site.admin(WITNESS)?).await {
            Err(error) if !repeated.contains(&error.code()) => Err(error.into()),
            _ => Ok(()),
        },
    )
    .await
}
