//! The job of the coordinator: it takes over the keys, loads the members, and stores what the core decides.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Consistency, Kv, NodeId, PartitionManager, SingletonRun, TopicId,
    keys::{KvOp, KvOpResult},
    topics::{NodeStatus, PartitionMap},
};
use rivven_types::internal::lock;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::{
    cleanup,
    state::{Active, EXPIRED, MEMBERS, Service, State},
};
use crate::{
    coordinator::Coordinator,
    error::GroupError,
    groups::scan::GroupScan,
    record::{HEAD, Head, Record, decode, encode, split_key},
    types::TIMEOUTS,
};

/// Length of the default session, as a multiple of the leader lease. The lease depends on the cluster's profile.
const SESSION_LEASES: u32 = 5;

/// Pause before a failed write is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Setting of `rivven-log` that closes a topic while it is being restored.
const RESTORING_SETTING: &str = "x-rivven-restoring";

/// Most nodes that a reply names.
const MAX_NAMED_NODES: usize = 7;

/// Reason why a coordinator ends before it is cancelled. The singleton then starts a new coordinator.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("another coordinator has written")]
    Fenced,
    #[error(transparent)]
    Keys(#[from] GroupError),
}

/// Coordinates all groups until `run` ends.
pub(super) async fn coordinate(service: Arc<Service>, partitions: PartitionManager, run: SingletonRun) {
    tokio::select! {
        biased;
        () = run.cancelled() => {}
        Err(cause) = take_over(&service, &partitions, &run) => {
            tracing::warn!(%cause, "the coordinator of groups starts again");
        }
    }
}

async fn take_over(
    service: &Service,
    partitions: &PartitionManager,
    run: &SingletonRun,
) -> Result<Infallible, Ended> {
    let kv = &service.kv;
    let mut head = Head {
        node: service.cluster.me().node,
        token: run.token(),
        after: 0,
    };
    // The takeover below fails only if a last write of the previous coordinator lands after this read.
    let entry = kv.get(HEAD, Consistency::Linearizable).await;
    let entry = entry.map_err(GroupError::from)?;
    head.after = entry.as_ref().map_or(0, |entry| entry.mod_revision);
    let replaced = entry.and_then(|entry| decode::<Head>(HEAD, &entry.value).ok());
    if replaced.is_some_and(|replaced| replaced.token > head.token) {
        return Err(Ended::Fenced);
    }
    head.after = store(kv, head, Vec::new()).await?;

    let session = default_session(&partitions.assignments());
    let mut core = load(kv, Coordinator::new(head.after, session)).await?;
    if let Some((timers, replaced)) = lock(&service.timers).take().zip(replaced) {
        core.resume(Instant::now(), &timers, replaced);
    }
    let state = State {
        core,
        waiting: BTreeMap::new(),
        nodes: Vec::new(),
        has_ended: false,
        troubles: BTreeMap::new(),
    };
    let active = Arc::new(Active {
        run: run.clone(),
        state: Mutex::new(state),
        work: Notify::new(),
    });
    *lock(&service.active) = Some(Arc::clone(&active));
    let _serving = Serving(service);
    tokio::select! {
        biased;
        ended = write_changes(&active, kv, partitions, head) => ended,
        never = Box::pin(cleanup::run(service, partitions)) => Ok(never),
    }
}

/// Stops serving when the job ends or is dropped.
struct Serving<'a>(&'a Service);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        if let Some(active) = lock(&self.0.active).take() {
            let mut state = lock(&active.state);
            state.has_ended = true;
            state.waiting.clear();
            *lock(&self.0.timers) = Some(state.core.timers(Instant::now(), active.run.token()));
        }
        metrics::gauge!(MEMBERS).set(0);
    }
}

/// Reads all members. Stale reads suffice after the first, linearizable read: this node then has every write of earlier
/// coordinators, and they can write no more.
async fn load(kv: &Kv, mut core: Coordinator) -> Result<Coordinator, GroupError> {
    kv.get(HEAD, Consistency::Linearizable).await?;
    let mut members = Vec::new();
    let mut scan = GroupScan::new(kv, "", Consistency::Stale);
    while let Some((key, entry)) = scan.next_key().await? {
        let Some((group, suffix)) = split_key(&key) else {
            continue;
        };
        if let Some(name) = suffix.strip_prefix("members/") {
            let record = Record::decode(&key, &entry.value).ok();
            if record.is_none() {
                tracing::error!(key, "deleting a member of a group whose record cannot be decoded");
            }
            members.push((group.to_owned(), name.to_owned(), record));
        } else if suffix > "members/" {
            scan.skip_past(group);
        }
    }
    let now = Instant::now();
    for (group, name, record) in members {
        core.load(now, &group, &name, record);
    }
    Ok(core)
}

async fn write_changes(
    active: &Active,
    kv: &Kv,
    partitions: &PartitionManager,
    mut head: Head,
) -> Result<Infallible, Ended> {
    let mut assignments = partitions.watch();
    let mut generation = None;
    loop {
        let now = Instant::now();
        let map = assignments.current();
        let (write, timeout) = {
            let mut state = lock(&active.state);
            if generation.replace(map.generation()) != Some(map.generation()) {
                state.core.handle_topics(&|name| topic_in(&map, name));
                state.core.default_session = default_session(&map);
                state.nodes = active_nodes(&map);
            }
            for (group, member) in state.core.handle_timeout(now) {
                tracing::info!(group, member, "the session of a member has ended");
                metrics::counter!(EXPIRED).increment(1);
            }
            metrics::gauge!(MEMBERS).set(u32::try_from(state.core.members()).unwrap_or(u32::MAX));
            let write = state.core.poll_write(now, &|name| topic_in(&map, name));
            (write, state.core.poll_timeout())
        };
        let Some(write) = write else {
            tokio::select! {
                biased;
                () = active.work.notified() => {}
                _ = assignments.changed() => {}
                () = sleep_until(timeout.unwrap_or(now)), if timeout.is_some() => {}
            }
            continue;
        };
        head.after = store(kv, head, write).await?;
        let mut state = lock(&active.state);
        for member in state.core.handle_written(head.after) {
            state.waiting.remove(&member);
            state.troubles.remove(&member);
        }
    }
}

/// Writes `head` with `changes` exactly once, and returns the revision. Retries until the job is cancelled. Members
/// keep their partitions meanwhile.
async fn store(kv: &Kv, head: Head, changes: Vec<KvOp>) -> Result<u64, Ended> {
    let txn = head.txn(changes);
    let mut is_logged = false;
    let committed = loop {
        match kv.txn(txn.clone()).await {
            Ok(committed) => break committed,
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(%error, "cannot store the members of groups; no partition moves meanwhile");
            }
            Err(_) => {}
        }
        sleep(RETRY_PAUSE).await;
    };
    match committed.results.first() {
        _ if committed.succeeded => Ok(committed.revision),
        // An earlier attempt may have succeeded.
        Some(KvOpResult::Range { entries, .. }) => {
            let own = entries.first().filter(|(_, entry)| entry.value == encode(&head));
            own.map(|(_, entry)| entry.mod_revision).ok_or(Ended::Fenced)
        }
        _ => Err(Ended::Fenced),
    }
}

fn default_session(map: &PartitionMap) -> Duration {
    let session = Duration::from_millis(map.leader_lease_ms()).saturating_mul(SESSION_LEASES);
    session.clamp(*TIMEOUTS.start(), *TIMEOUTS.end())
}

/// Id and number of partitions of a topic. A topic that is being restored counts as absent, so that no member reads its
/// offsets before the restore has set them.
fn topic_in(map: &PartitionMap, name: &str) -> Option<(TopicId, u32)> {
    let topic = map.topic(name)?.get();
    let is_open = topic.settings.get(RESTORING_SETTING).is_none();
    is_open.then(|| (topic.id, topic.partition_count()))
}

fn active_nodes(map: &PartitionMap) -> Vec<NodeId> {
    let active = map.nodes().filter(|node| node.status == NodeStatus::Active);
    active
        .map(|node| node.registration.start().node)
        .take(MAX_NAMED_NODES)
        .collect()
}
