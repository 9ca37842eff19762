//! Bootstrap: agrees on a founding with the other founders, or joins an existing cluster. Retries without a time limit.

mod hosting;
mod joining;
mod starter;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_raft::{
    InitializeError, RaftNode,
    features::{FinalizeError, RIVVEN_FEATURE, RIVVEN_LEVEL},
};
use rivven_transport::{CallCtx, CallError, Transport, random_bytes};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{Explain as _, NodeId, codes, internal::Backoff};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    AuditEntry, AuditOutcome, Problem, ProblemKind,
    admission::record_names,
    audit::actions,
    context::Context,
    founding::{
        AskPermit, Compare, Founder, Founders, Founding, FoundingId, Introduce, Propose, Report, View,
        accept::{Findings, names},
        discovery::Discovery,
        permit::PermitState,
        plan::{PeerReply, Planner, Step, Wait},
    },
    raft_handle::RaftHandle,
};

pub use self::{
    hosting::{HostParts, Locate},
    joining::announce,
    starter::RaftStarter,
};

/// Timeout of calls to founders, including the durable acceptance.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Initial and maximum delay between rounds: doubles each round, and resets when there is news.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Least delay between rounds, so that nodes do not keep each other busy with news. Founders that start together need
/// only the first few rounds.
const LEAST_DELAY: Backoff = Backoff::new(Duration::from_millis(1), RETRY.pause());

/// Longest wait for the other voters of a new cluster to start Raft.
const VOTERS_TIMEOUT: Duration = Duration::from_millis(250);

/// Delays between attempts to set the first feature level. The other founders start Raft at about the same time.
const LEVEL_RETRY: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(2));

/// Longest time for which the first nodes of a cluster wait for its feature level before they register.
const FIRST_LEVEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for which a certificate counts as new, including the hour by which it is backdated.
const NEW_CERTIFICATE: Duration = Duration::from_hours(2);

/// Key for problems that concern no single peer. No node has id 0.
const NOBODY: NodeId = 0;

/// Agrees on a founding, starts Raft, and initialises it on the founder with the lowest id. No-op on an initialised
/// node.
pub async fn run(starter: Arc<RaftStarter>) {
    let raft = &*starter.raft;
    let context = &*starter.context;
    let config = &context.config;
    let local = &context.local;
    let problems = &context.problems;
    let founding = agree(raft, context).await;
    let node = match raft.get() {
        Some(node) => node.clone(),
        None => match starter.start(&founding).await {
            Ok(node) => node,
            Err(error) => return problems.note_error(&error),
        },
    };
    if !founding.is_led_by(local) || raft.is_initialized() {
        return;
    }
    // Founders beyond the voter target join as learners.
    let voters = founding.founders.iter().take(config.members.voter_target);
    await_voters(&node, voters.clone().map(|(voter, _)| *voter).collect()).await;
    let voters = voters.map(|(node, founder)| (*node, (founder.addr.clone(), founder.instance)));
    match node.initialize_bound(voters.collect()).await {
        Ok(()) => {
            tracing::info!(node_id = local.node, founding_id = %founding.id, "founded the cluster");
            let mut entry = AuditEntry::new(
                actions::CLUSTER_FOUND,
                local.cluster.to_string(),
                AuditOutcome::Done,
            );
            let nodes: Vec<_> = founding.founders.keys().collect();
            entry.parameters = Some(json!({ "nodes": nodes }).to_string());
            context.audit.record(entry);
            begin_with_newest_level(context, &node).await;
            record_names(&node, &context.founders).await;
        }
        Err(InitializeError::AlreadyInitialized) => {}
        Err(error) => problems.note_error(&error),
    }
}

/// Waits a moment until the other voters have started Raft too. An earlier request for their votes would be lost, and
/// would be repeated only after an election timeout.
async fn await_voters(node: &RaftNode<ClusterState>, voters: Vec<NodeId>) {
    let started = voters.into_iter().map(|voter| async move {
        let mut delay = LEAST_DELAY;
        while !node.is_started_on(voter).await {
            sleep(delay.advance()).await;
        }
    });
    let _ = timeout(VOTERS_TIMEOUT, join_all(started)).await;
}

/// Finalises the newest feature level that all founders of a new cluster support, once they are reachable. If one of
/// them runs an earlier release, an operator raises it after the upgrade.
async fn begin_with_newest_level(context: &Context, node: &RaftNode<ClusterState>) {
    let node_id = context.local.node;
    let mut backoff = LEVEL_RETRY;
    let mut newest = RIVVEN_LEVEL;
    loop {
        match node.finalize_feature(RIVVEN_FEATURE, newest).await {
            Ok(level) => {
                tracing::info!(node_id, level, "the cluster begins with this feature level");
                let object = format!("{RIVVEN_FEATURE} {level}");
                let reason = "the cluster is new, and every member supports the level";
                return context
                    .audit
                    .record_own(actions::FEATURE_FINALIZE, object, reason);
            }
            Err(FinalizeError::Unsupported { supported, .. }) if (1..newest).contains(&supported) => {
                newest = supported
            }
            Err(error @ FinalizeError::Unsupported { .. }) => {
                return tracing::info!(node_id, %error, "the cluster begins with an earlier feature level");
            }
            Err(error) => {
                tracing::debug!(node_id, %error, "the feature level is not finalised yet")
            }
        }
        sleep(backoff.advance()).await;
    }
}

/// Waits until a new cluster has the newest feature level, so that a ready node refuses nothing for lack of it.
///
/// A cluster is new until a node has registered. The wait has a limit, because a founder may be gone already, or may run
/// an earlier release.
pub async fn await_first_level(node: &RaftNode<ClusterState>, published: &Published) {
    let newest = node.supported_features().get(RIVVEN_FEATURE).copied();
    let mut statuses = node.watch();
    let finalized = async {
        while published.read(|state| state.map().nodes().next().is_none())
            && node.finalized_features().await.get(RIVVEN_FEATURE).copied() < newest
        {
            statuses.changed().await;
        }
    };
    let _ = timeout(FIRST_LEVEL_TIMEOUT, finalized).await;
}

/// Agrees on a founding with the other founders, or joins an existing cluster. Returns once this node has accepted a
/// founding; on the node that leads the founding, once all founders have accepted.
async fn agree(raft: &RaftHandle, context: &Context) -> Arc<Founding> {
    let founding = agree_or_join(raft, context).await;
    context.resolver.set_member();
    let founders = &context.founders;
    founders.note(NOBODY, None);
    founders.wait_for(None);
    founders.use_up_permit().await;
    founding
}

async fn agree_or_join(raft: &RaftHandle, context: &Context) -> Arc<Founding> {
    let founders = &context.founders;
    let began = Instant::now();
    let mut backoff = RETRY;
    let mut least_delay = LEAST_DELAY;
    loop {
        if let Some(founding) = founders.accepted()
            && (!founding.is_led_by(&founders.local) || raft.is_initialized())
        {
            return founding;
        }
        if let Some(founding) = round(context, began).await {
            return founding;
        }
        let next_round = async {
            sleep(least_delay.advance()).await;
            tokio::select! {
                biased;
                () = founders.news() => backoff.reset(),
                () = context.resolver.news() => backoff.reset(),
                () = sleep(backoff.pause()) => backoff.grow(),
            }
        };
        // The node that leads a founding has accepted it first, and still waits for the others.
        let is_leading = founders
            .accepted()
            .is_some_and(|founding| founding.is_led_by(&founders.local));
        tokio::select! {
            biased;
            // An accepted proposal ends the wait.
            _ = founders.wait_accepted(), if !is_leading => {}
            () = next_round => {}
        }
    }
}

/// Runs one attempt: queries all reachable nodes, decides on a step, and carries it out.
async fn round(context: &Context, began: Instant) -> Option<Arc<Founding>> {
    let Context {
        config,
        founders,
        resolver,
        transport,
        ..
    } = context;
    let rule = config.founding;
    let discovery = resolver.discovery();
    let report = |joins| Report {
        rule,
        joins,
        addr: context.known_quic_address(),
        nodes_at: discovery.nodes_at(),
    };
    if let Some(founding) = founders.accepted() {
        // A founder that restarted may need this report to learn its own address.
        founders.set_findings(Findings {
            resolved: None,
            report: Some(report(false)),
            looked: true,
        });
        return propose(founders, transport, &founding).await.then_some(founding);
    }
    let permit = founders.read_permit().await;
    let replies = query(founders, transport, &discovery).await;
    let planner = Planner {
        local: &founders.local,
        rule,
        permit,
        discovery: &discovery,
        replies: &replies,
        waited: began.elapsed(),
        may_have_run: may_have_run(context),
    };
    let step = planner.next();
    founders.set_findings(Findings {
        resolved: planner.founders().ok(),
        report: Some(report(matches!(step, Step::Join(_)))),
        looked: discovery.all_tried(),
    });
    let (problem, waits) = match &step {
        Step::Wait(Wait::NeedsOperator(problem)) => (Some(problem.clone()), None),
        Step::Wait(Wait::For(text)) => (None, Some(text.clone())),
        Step::Join(_) | Step::Found(_) => (None, None),
    };
    founders.note(NOBODY, problem);
    founders.wait_for(waits);
    match step {
        Step::Join(contacts) => joining::join(context, contacts, discovery.nodes().len()).await,
        Step::Found(others) => found(context, others).await,
        Step::Wait(_) => None,
    }
}

fn may_have_run(context: &Context) -> bool {
    let valid_from = Duration::from_secs(context.identity.current().validity().not_before.as_secs());
    Duration::from_millis(unix_ms()) > valid_from + NEW_CERTIFICATE
}

/// Queries the view, report and permit of every node that was discovered or has called.
async fn query(
    founders: &Founders,
    transport: &Transport,
    discovery: &Discovery,
) -> BTreeMap<NodeId, PeerReply> {
    let mut nodes = founders.callers();
    nodes.extend(discovery.nodes().into_keys());
    nodes.remove(&founders.local.node);
    let asked = nodes.into_iter().map(|node| async move {
        let report = transport.call::<Compare>(node, &(), CallCtx::timeout(CALL_TIMEOUT));
        let introduced = introduce_to(founders, transport, node);
        let permit = transport.call::<AskPermit>(node, &(), CallCtx::timeout(CALL_TIMEOUT));
        let (view, report, permit) = tokio::join!(introduced, report, permit);
        let permit = match permit {
            Err(error) if error.code() == codes::UNKNOWN_METHOD => PermitState::Usable,
            permit => permit.ok()?,
        };
        // A view without its report could hide a conflict between the two nodes.
        let report = report.ok()?;
        let instance = transport.peer(node)?.instance;
        let view = view?;
        Some((
            node,
            PeerReply {
                instance,
                view,
                report,
                permit,
            },
        ))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Proposes a founding of this node and `others`. Returns it once all have accepted.
async fn found(context: &Context, others: BTreeMap<NodeId, Founder>) -> Option<Arc<Founding>> {
    let founders = &context.founders;
    let local = &founders.local;
    let addr = context.quic_address().await;
    let instance = local.instance;
    let mut all = others;
    all.insert(local.node, Founder { instance, addr });
    let random = match random_bytes() {
        Ok(random) => random,
        Err(error) => {
            founders.note(NOBODY, Some(error.explain().into()));
            return None;
        }
    };
    if let Err(error) = founders.reserve_permit().await {
        let cause = format!(
            "this node founds no cluster, because it cannot mark its permit in {} as used: {error}",
            context.config.tls_dir.display()
        );
        let remedy = "make room there, or run `rivven-node found --data-dir DIR` once";
        founders.note(
            NOBODY,
            Some(Problem::new(ProblemKind::FoundingOff, cause).with_remedy(remedy)),
        );
        return None;
    }
    let founding = Founding::new(FoundingId::at(unix_ms(), random), all);
    // This node accepts first, so that it proposes the same founding again after a restart.
    if let Err(rejection) = Arc::clone(founders).proposed(local.node, founding).await {
        tracing::error!(
            node_id = local.node,
            code = rejection.code,
            cause = rejection.message,
            "cannot found"
        );
        return None;
    }
    let founding = founders.accepted()?;
    propose(founders, &context.transport, &founding)
        .await
        .then_some(founding)
}

/// Exchanges views with one peer and records a problem between the two.
pub(crate) async fn introduce_to(founders: &Founders, transport: &Transport, node: NodeId) -> Option<View> {
    let mine = founders.view();
    match transport
        .call::<Introduce>(node, &mine, CallCtx::timeout(CALL_TIMEOUT))
        .await
    {
        Ok(theirs) => {
            founders.compare(&mine, node, &theirs);
            Some(theirs)
        }
        Err(error) => {
            tracing::debug!(node_id = founders.local.node, peer = node, %error, "peer did not answer yet");
            None
        }
    }
}

/// Asks every other founder to accept. Returns `true` once all have.
async fn propose(founders: &Founders, transport: &Transport, founding: &Founding) -> bool {
    let local = founders.local.node;
    let others = founding.founders.iter().filter(|(node, _)| **node != local);
    let calls = others.map(|(node, founder)| async move {
        if transport.peer(*node).is_none() {
            transport.set_address(*node, founder.addr.clone());
        }
        let accepted = transport
            .call::<Propose>(*node, founding, CallCtx::timeout(CALL_TIMEOUT))
            .await;
        founders.note(*node, accepted.as_ref().err().and_then(needs_operator));
        if let Err(error) = &accepted {
            tracing::debug!(node_id = local, peer = node, %error, "founding not accepted yet");
        }
        accepted.err().map(|_| *node)
    });
    let missing: Vec<NodeId> = join_all(calls).await.into_iter().flatten().collect();
    if !missing.is_empty() {
        let text = format!(
            "every founder has to accept the founding; waiting for {}. If one is gone for good, stop the founders, \
             start them with empty data directories, keep the former ones, and run `rivven-node found --data-dir DIR`",
            names(&missing)
        );
        founders.wait_for(Some(text));
    }
    missing.is_empty()
}

/// Refusal that only an operator can resolve.
fn needs_operator(error: &CallError) -> Option<Problem> {
    let CallError::Rejected(rejection) = error else {
        return None;
    };
    let errors = [codes::DATA_FILE_UNUSABLE, codes::NOT_LOWEST];
    let is_lasting = errors.iter().any(|code| *code == rejection.code);
    let is_problem = ProblemKind::from_code(&rejection.code).is_some();
    (is_lasting || is_problem).then(|| rejection.explain().into())
}
