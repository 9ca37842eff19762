//! Gossip encryption keys: every node fetches the current ones, and the controller rotates them.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::{
    Problem, ProblemKind, RotateError, StartError, audit::actions, catalogue::Problems, context::Context,
    error::discard_damaged, raft_handle::RaftHandle,
};
use rivven_partition::{Liveness, NodeStatus, PartitionState};
use rivven_raft::{Consistency, RaftNode, Role};
use rivven_transport::{
    CallCtx, CallError, PeerStatus, Rejection, Router, TaskGroup,
    datagram::{GossipKey, GossipKeyError},
    gossip_keys::{
        CallerMembership, KeyDemand, KeyFileError, KeyRingStore, KeyRotation, KeyStep, RotationInput,
        RotationPolicy,
    },
    identity::GOSSIP_KEY_FILE,
    methods,
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{Explanation, NodeId, codes};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

/// Code of the problem that a live member does not acknowledge the keys.
const UNACKNOWLEDGED: ProblemKind = ProblemKind::GossipKeysUnacknowledged;

/// File of the keyring in the data directory.
const FILE: &str = "gossip.keys";

/// Interval of the controller's checks. It calls no other node unless a step is due.
const TICK: Duration = Duration::from_secs(1);

/// Timeout for a quorum to confirm this node's leadership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the controller to start a manual rotation.
///
/// Shorter than that of `rivven-node` for a request, which so learns the cause.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(8);

/// Time that a manual rotation waits for an election in progress.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

/// Pause before a manual rotation asks the next controller.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Time without an acknowledgement from a live member after which the node reports a problem.
const REPORT_AFTER: Duration = Duration::from_secs(60);

methods! {
    /// Asks the controller for a new key. Returns the epoch of the staged key.
    RotateKeys = 0x0303, "gossip.keys.rotate", Control, 0 => 16, () => u64;
}

/// Gossip keys of this node.
#[derive(Debug)]
pub struct GossipKeys {
    /// Keys that this node seals and opens datagrams with.
    pub keyring: Arc<KeyRingStore>,
    /// Number of rotations that this node was asked to start by hand, for when it is the controller.
    requests: watch::Sender<u64>,
}

impl GossipKeys {
    /// Opens the keyring: the stored one, else one with the first key of the cluster, else an empty one.
    ///
    /// # Errors
    /// The file of the keys cannot be read or written.
    pub fn open(
        first: Option<GossipKey>,
        data_dir: &Path,
        tasks: &TaskGroup,
    ) -> Result<Arc<Self>, StartError> {
        let path = data_dir.join(FILE);
        let open = || KeyRingStore::open(Some(path.clone()), first.clone(), tasks.clone());
        let keyring = match open() {
            // A peer has the keys.
            Err(KeyFileError::Malformed { .. }) => {
                discard_damaged(&path)?;
                open()?
            }
            opened => opened?,
        };
        Ok(Arc::new(Self {
            keyring,
            requests: watch::Sender::new(0),
        }))
    }
}

/// Reads the first key of the cluster. `None` if the file is absent: the nodes then create a key.
///
/// # Errors
/// The file cannot be read, or holds no key.
pub fn bootstrap(tls_dir: &Path) -> Result<Option<GossipKey>, GossipKeyError> {
    match GossipKey::load(&tls_dir.join(GOSSIP_KEY_FILE)) {
        Ok(key) => Ok(Some(key)),
        Err(GossipKeyError::Unreadable { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Registers the handlers for key requests. Removed members are refused.
pub fn serve(router: &Router, keys: &Arc<GossipKeys>, raft: &Arc<RaftHandle>, published: Arc<Published>) {
    keys.keyring.serve(router, move |caller| {
        published.read(|state| {
            let node = state.map().node(caller);
            CallerMembership {
                belongs: node.is_none_or(|node| node.status != NodeStatus::Removed),
                removals: state.map().removals(),
            }
        })
    });
    // Weak, since Raft owns the router that holds this handler.
    let keys = Arc::clone(keys);
    let raft = Arc::downgrade(raft);
    router.register::<RotateKeys, _, _>(move |_caller, ()| {
        let keys = Arc::clone(&keys);
        let raft = raft.upgrade();
        async move {
            match raft {
                Some(raft) => begin(&keys, &raft).await,
                None => Err(Rejection::from(
                    Explanation::new(codes::STOPPING, "this node is stopping").with_remedy("ask another one"),
                )),
            }
        }
    });
}

/// Fetches new keys from other nodes. Never returns.
pub async fn follow(keyring: Arc<KeyRingStore>, context: Arc<Context>, published: Arc<Published>) {
    let alone = context.config.peers.is_empty();
    let transport = context.transport.clone();
    let peers = move || {
        let mut nodes = context.contacts();
        published.read(|state| nodes.extend(staying(state)));
        nodes.into_iter().collect()
    };
    keyring.follow(transport, peers, alone).await;
}

/// Ids of the nodes that were not removed.
fn staying(state: &PartitionState) -> impl Iterator<Item = NodeId> {
    let nodes = state.map().nodes();
    let nodes = nodes.filter(|node| node.status != NodeStatus::Removed);
    nodes.map(|node| node.registration.node)
}

/// Rotates the keys whenever this node is the Raft leader. Never returns.
pub async fn lead(
    keys: &GossipKeys,
    raft: &RaftHandle,
    context: &Context,
    published: &Published,
    peers: &Peers,
) {
    let Context { local, problems, .. } = context;
    let node = raft.started().await;
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut controller_term: Option<ControllerTerm> = None;
    let mut requests = keys.requests.subscribe();
    let mut served = 0;
    loop {
        tokio::select! {
            biased;
            _ = requests.changed() => {}
            _ = tick.tick() => {}
        }
        let status = node.status();
        if status.role != Role::Leader {
            controller_term = None;
            problems.note(UNACKNOWLEDGED, None);
            continue;
        }
        let current = controller_term
            .take()
            .filter(|controller_term| controller_term.term == status.term);
        let mut current = current.unwrap_or_else(|| ControllerTerm::new(status.term));
        // A request that arrives during a rotation is fulfilled only by the next one, since it has already seen the key
        // of the current one.
        let asked = *requests.borrow();
        let input = current.input(asked != served, context, published, peers);
        // Without this node among the members, the replicated state is not complete yet, and others may be missing too.
        if input.members.contains_key(&local.node) {
            if current.round(&input, &keys.keyring, raft, context).await {
                served = asked;
            }
            current.report(&input, &keys.keyring, problems);
        }
        controller_term = Some(current);
    }
}

/// State of one term as the controller.
struct ControllerTerm {
    term: u64,
    since: Instant,
    rotation: KeyRotation,
    /// Time since when some live member has not acknowledged the keyring.
    waiting: Option<Instant>,
}

impl ControllerTerm {
    fn new(term: u64) -> Self {
        Self {
            term,
            since: Instant::now(),
            rotation: KeyRotation::new(),
            waiting: None,
        }
    }

    /// Carries out the next steps of the rotation. Returns whether they include a new key.
    async fn round(
        &mut self,
        input: &RotationInput,
        keyring: &Arc<KeyRingStore>,
        raft: &RaftHandle,
        context: &Context,
    ) -> bool {
        let term = self.term;
        let confirm = || async move {
            // A quorum confirms this node's leadership.
            let read = raft.read(Consistency::Linearizable, CONFIRM_TIMEOUT, |_| ());
            let confirmed = read.await.is_ok();
            let status = raft.get().map(RaftNode::status);
            confirmed && status.is_some_and(|status| status.role == Role::Leader && status.term == term)
        };
        let transport = &context.transport;
        let done = self.rotation.round(keyring, transport, input, confirm).await;
        let reasons = done.iter().filter_map(|step| match step {
            KeyStep::Found => Some("the cluster had no key"),
            // The request of an operator has an entry of its own.
            KeyStep::Stage { urgent: true } if input.demand.by_hand => None,
            KeyStep::Stage { urgent: true } => Some("a node was removed"),
            KeyStep::Stage { urgent: false } => Some("the key was due for replacement"),
            KeyStep::Activate | KeyStep::Retire => None,
        });
        for reason in reasons {
            context.audit.record_own(actions::GOSSIP_KEY_ROTATE, "", reason);
        }
        done.iter().any(|step| matches!(step, KeyStep::Stage { .. }))
    }

    fn input(&self, by_hand: bool, context: &Context, published: &Published, peers: &Peers) -> RotationInput {
        // After this time, a member that gossip has never seen counts as dead, not as late.
        let grace_over = self.since.elapsed() >= 2 * context.config.suspect_timeout;
        let alive = |node: NodeId| {
            let lives = match peers.liveness_of(node) {
                Liveness::Alive | Liveness::Suspect => true,
                Liveness::Unknown => !grace_over,
                Liveness::Dead | Liveness::Left => false,
            };
            // Gossip cannot reach members with other keys, but a QUIC connection can.
            lives || context.transport.status(node) == PeerStatus::Up
        };
        let (members, removals) = published.read(|state| {
            let members = staying(state).map(|node| (node, alive(node)));
            let members: BTreeMap<NodeId, bool> = members.collect();
            (members, state.map().removals())
        });
        RotationInput {
            term: self.term,
            now_ms: unix_ms(),
            members,
            demand: KeyDemand { by_hand, removals },
            policy: RotationPolicy {
                interval: context.config.key_rotation,
                ..RotationPolicy::default()
            },
        }
    }

    /// Reports the members that delay a rotation.
    fn report(&mut self, input: &RotationInput, keyring: &KeyRingStore, problems: &Problems) {
        let waiting = self.rotation.waiting_for(keyring, input);
        if waiting.is_empty() {
            self.waiting = None;
            problems.note(UNACKNOWLEDGED, None);
            return;
        }
        let since = *self.waiting.get_or_insert_with(Instant::now);
        if since.elapsed() >= REPORT_AFTER {
            let problem = format!(
                "nodes {waiting:?} are alive but do not acknowledge the gossip keys over QUIC, so that they are \
                 not changed; repair the network between them and the controller, or stop them"
            );
            problems.note(UNACKNOWLEDGED, Some(problem));
        }
    }
}

/// Asks the controller to rotate the keys, and the next one if it is lost meanwhile: a further key is harmless.
///
/// # Errors
/// This node is not ready, or the rotation did not end in time.
pub async fn rotate(keys: &GossipKeys, raft: &RaftHandle, context: &Context) -> Result<u64, RotateError> {
    let not_ready = |cause: String| RotateError::NotReady { cause };
    let node = raft.running().map_err(not_ready)?;
    let watch = node.watch();
    let deadline = Instant::now() + ROTATE_TIMEOUT;
    loop {
        let seen = watch.leadership();
        let leader = node.wait_for_leader(ELECTION_WAIT).await;
        let leader = leader.map_err(|error| not_ready(error.to_string()))?;
        let result = tokio::select! {
            biased;
            result = ask(leader, keys, raft, context, deadline) => result,
            _ = watch.leadership_changed(seen) => continue,
        };
        match result {
            // Either side may not know yet that another node leads.
            Err(CallError::Rejected(refused))
                if refused.code == codes::NO_LEADER && Instant::now() < deadline =>
            {
                sleep(ASK_AGAIN_AFTER).await;
            }
            result => return Ok(result?),
        }
    }
}

async fn ask(
    leader: NodeId,
    keys: &GossipKeys,
    raft: &RaftHandle,
    context: &Context,
    deadline: Instant,
) -> Result<u64, CallError> {
    let Context { local, transport, .. } = context;
    if leader == local.node {
        return begin(keys, raft).await.map_err(CallError::Rejected);
    }
    transport
        .call::<RotateKeys>(leader, &(), CallCtx::until(deadline))
        .await
}

/// Requests a new key on this node, which must be the controller, and waits until it is staged.
async fn begin(keys: &GossipKeys, raft: &RaftHandle) -> Result<u64, Rejection> {
    let leads = raft
        .running()
        .is_ok_and(|raft| raft.status().role == Role::Leader);
    if !leads {
        return Err(Rejection::from(
            Explanation::new(codes::NO_LEADER, "this node is not the controller").with_remedy("ask again"),
        ));
    }
    let newest = |keyring: &KeyRingStore| {
        let ring = keyring.held()?;
        Some(ring.next().unwrap_or_else(|| ring.current()).epoch())
    };
    let before = newest(&keys.keyring);
    let mut changed = keys.keyring.subscribe();
    keys.requests.send_modify(|requests| *requests += 1);
    let staged = async {
        loop {
            match newest(&keys.keyring) {
                Some(epoch) if Some(epoch) > before => return Some(epoch),
                Some(_) | None => changed.changed().await.ok()?,
            }
        }
    };
    let staged = tokio::time::timeout(ROTATE_TIMEOUT, staged).await.ok().flatten();
    staged.ok_or_else(|| {
        let cause = "some live member has not acknowledged the keys in use";
        Problem::new(UNACKNOWLEDGED, cause)
            .with_remedy("see `problems` in the status")
            .into()
    })
}
