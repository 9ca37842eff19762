//! Scenario with nodes that do not belong to the cluster and try to join it.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_admin::internal::ops;
use rivven_cluster::{ClusterId, NodeId};
use rivven_node::harness::{NodeProcess, until};
use rivven_transport::identity::{
    CA_FILE, CA_KEY_FILE, CERT_FILE, CertificateAuthority, GOSSIP_KEY_FILE, KEY_FILE, NodeName, Validity,
    node_dir_name, write_cluster,
};

use super::context::{Context, STEP_LIMIT};

/// Text that both sides log for a refused connection.
const REFUSED: &str = "refused";
/// Id of a cluster that does not exist.
const OTHER_CLUSTER: [u8; 16] = [0x5a; 16];
/// Validity of the forged certificate.
const FORGED_LIFE: Duration = Duration::from_hours(1);

pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    let load = context.load("foreign-nodes")?;
    let node_id = context.harness.ids().last().copied().unwrap_or(0) + 1;
    let foreign = foreign_authority(context, node_id)?;
    expect_refused(context, node_id, "foreign-authority", &foreign).await?;
    let other = other_cluster(context, node_id)?;
    expect_refused(context, node_id, "other-cluster", &other).await?;
    context.floor("foreign nodes refused", 2, 2)?;
    context.traffic(&load).await?;
    context.finish(load).await
}

/// Starts a node with the identity in `tls_dir`, and waits until both sides have logged the refusal.
async fn expect_refused(
    context: &mut Context<'_>,
    node_id: NodeId,
    name: &str,
    tls_dir: &Path,
) -> anyhow::Result<()> {
    let before = refusals(context)?;
    let mut foreign = context.harness.outsider(node_id, name, tls_dir)?;
    foreign.start()?;
    let what = format!("{name} is refused and both sides say so");
    let refused = until(&what, STEP_LIMIT, || async {
        let ours = refusals(context)
            .map_err(|e| e.to_string())?
            .saturating_sub(before);
        let theirs = count(&foreign);
        if ours > 0 && theirs > 0 {
            return Ok(());
        }
        Err(format!(
            "our nodes said it {ours} times, the foreign node {theirs} times; its log: {}",
            foreign.log_text().unwrap_or_default()
        ))
    });
    refused.await?;
    anyhow::ensure!(foreign.is_running(), "{name} gave up instead of trying again");
    let ready = foreign.client().is_ready().await?;
    anyhow::ensure!(!ready, "{name} says it is ready");
    for id in context.harness.ids() {
        let members = context
            .harness
            .node(id)?
            .client()
            .send(ops::Members::default())
            .await?
            .members;
        let known = members
            .iter()
            .any(|member| member.node_id == node_id && member.state == "alive");
        anyhow::ensure!(!known, "node {id} counts {name} as a member");
        let status = context.harness.status(id).await?;
        let admitted = status.voters.contains(&node_id) || status.learners.contains(&node_id);
        anyhow::ensure!(!admitted, "node {id} lets {name} take part in Raft");
    }
    foreign.kill()?;
    Ok(())
}

/// Number of refusals in the logs of all nodes of the cluster.
fn refusals(context: &Context<'_>) -> anyhow::Result<usize> {
    let mut said = 0;
    for id in context.harness.ids() {
        said += count(context.harness.node(id)?);
    }
    Ok(said)
}

fn count(node: &NodeProcess) -> usize {
    node.log_text().unwrap_or_default().matches(REFUSED).count()
}

/// Certificates of a node that belongs to another cluster with its own authority.
fn foreign_authority(context: &Context<'_>, node_id: NodeId) -> anyhow::Result<PathBuf> {
    let dir = context.harness.dir().join("foreign-tls");
    write_cluster(&dir, &[node_id])?;
    Ok(dir.join(node_dir_name(node_id)))
}

/// Certificates of a node that are signed by this cluster's authority, but name another cluster.
fn other_cluster(context: &Context<'_>, node_id: NodeId) -> anyhow::Result<PathBuf> {
    let ours = context.harness.dir().join("tls");
    let authority = CertificateAuthority::from_pem(
        &fs::read_to_string(ours.join(CA_FILE))?,
        &fs::read_to_string(ours.join(CA_KEY_FILE))?,
    )?;
    let cluster = ClusterId::from_random(OTHER_CLUSTER);
    let name = NodeName {
        cluster,
        node: node_id,
    };
    let issued = authority.issue_as(name, Validity::from_now(FORGED_LIFE))?;
    // Copied from a real member, for the file modes and the gossip key.
    let dir = context.harness.dir().join("other-cluster-tls");
    fs::create_dir(&dir)?;
    let member = ours.join(node_dir_name(1));
    for file in [CA_FILE, CERT_FILE, KEY_FILE, GOSSIP_KEY_FILE] {
        fs::copy(member.join(file), dir.join(file))?;
    }
    fs::write(dir.join(CERT_FILE), issued.cert_pem())?;
    fs::write(dir.join(KEY_FILE), issued.key_pem())?;
    Ok(dir)
}
