//! [`Founders`]: answers other founders and durably accepts a founding.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use rivven_transport::{LocalIdentity, Rejection, Router, TaskGroup};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{Explanation, NodeId, codes, internal::lock};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{
    AskPermit, Compare, Founding, Introduce, Propose, Report, View,
    accept::{Decision, Findings, decide, judge, other_founding},
    file,
    other_side::{OtherSide, Sides},
    permit::{Permit, PermitState},
    rival::{History, Rivals},
};
use crate::{Problem, ProblemKind, StartError, catalogue::problems::Problems};

/// Maximum number of remembered callers; exceeds the maximum number of founders.
const MAX_CALLERS: usize = 64;

/// State of this node in the founding.
#[derive(Debug)]
pub struct Founders {
    pub(crate) local: LocalIdentity,
    path: PathBuf,
    tasks: TaskGroup,
    pub(crate) permit: Arc<Permit>,
    /// State of the permit when it was last read.
    permit_state: Mutex<PermitState>,
    findings: Mutex<Findings>,
    accepted: watch::Sender<Option<Arc<Founding>>>,
    /// Serialises acceptances, from the decision to the disk write.
    accepting: tokio::sync::Mutex<()>,
    /// Problems that an operator must fix, by the peer concerned.
    problems: Problems<NodeId>,
    /// Message about a condition that resolves by itself.
    waits: Mutex<Option<String>>,
    /// Callers without a founding and their latest views. They may be at no configured address.
    callers: Mutex<BTreeMap<NodeId, View>>,
    /// Notifies the bootstrap loop of changes on this node or a caller.
    news: Notify,
    other_side: Mutex<OtherSide>,
    rivals: Mutex<Rivals>,
    /// Notified when a node of another cluster is met.
    pub(crate) met_rival: Notify,
    /// Notified after each comparison with a peer.
    pub(crate) compared: Notify,
    /// Cause with which Raft refuses programs. Set after Raft's, so that readiness never runs ahead.
    pub(crate) refusal: watch::Sender<Option<String>>,
    /// Whether Raft has no other member, as after a restore or a recovery.
    is_sole_member: AtomicBool,
}

impl Founders {
    /// Reads the accepted founding, if any, and writes it again to make it durable.
    ///
    /// # Errors
    /// The file of the founding cannot be read.
    pub fn open(
        local: LocalIdentity,
        data_dir: &Path,
        tls_dir: &Path,
        tasks: TaskGroup,
    ) -> Result<Self, StartError> {
        let path = data_dir.join(file::FOUNDING_FILE);
        let accepted = file::read(&path, &local)?.map(Arc::new);
        if let Some(founding) = &accepted {
            // An earlier sync may have failed: the file is then readable, but lost in a power cut.
            file::write(&path, &local, founding).map_err(|cause| StartError::file(&path, cause))?;
        }
        let problems = Problems::new(local.node);
        let permit = Permit::open(local.clone(), data_dir, tls_dir);
        Ok(Self {
            permit_state: Mutex::new(permit.state()),
            permit: Arc::new(permit),
            local,
            path,
            tasks,
            findings: Mutex::default(),
            accepted: watch::Sender::new(accepted),
            accepting: tokio::sync::Mutex::default(),
            problems,
            waits: Mutex::default(),
            callers: Mutex::default(),
            news: Notify::new(),
            other_side: Mutex::default(),
            rivals: Mutex::default(),
            met_rival: Notify::new(),
            compared: Notify::new(),
            refusal: watch::Sender::new(None),
            is_sole_member: AtomicBool::new(false),
        })
    }

    /// Registers the handlers of the founding. They answer from the first packet on.
    pub fn serve(self: &Arc<Self>, router: &Router) {
        let introduced = Arc::clone(self);
        router.register::<Introduce, _, _>(move |caller, view: View| {
            let mine = introduced.introduced(caller.peer.node, &view);
            async move { Ok(mine) }
        });
        let proposed = Arc::clone(self);
        router.register::<Propose, _, _>(move |caller, founding: Founding| {
            Arc::clone(&proposed).proposed(caller.peer.node, founding)
        });
        let compared = Arc::clone(self);
        router.register::<Compare, _, _>(move |_caller, ()| {
            let report = compared.report();
            async move { Ok(report) }
        });
        let asked = Arc::clone(self);
        router.register::<AskPermit, _, _>(move |_caller, ()| {
            let state = *lock(&asked.permit_state);
            async move { Ok(state) }
        });
    }

    /// Reads the state of the permit again.
    pub(crate) async fn read_permit(&self) -> PermitState {
        let permit = Arc::clone(&self.permit);
        let state = self.tasks.blocking(move || permit.state()).await;
        let mut known = lock(&self.permit_state);
        *known = state.unwrap_or(*known);
        *known
    }

    /// Reserves the permit for a founding that this node is about to propose.
    pub(crate) async fn reserve_permit(&self) -> io::Result<()> {
        let permit = Arc::clone(&self.permit);
        let reserved = self.tasks.blocking(move || permit.reserve()).await;
        reserved.unwrap_or_else(|error| Err(io::Error::other(error.to_string())))
    }

    /// Uses up the permit and the order, once this node has a founding.
    pub(crate) async fn use_up_permit(&self) {
        *lock(&self.permit_state) = PermitState::Used;
        let permit = Arc::clone(&self.permit);
        // Fails only when the node stops.
        let _ = self.tasks.blocking(move || permit.use_up()).await;
    }

    /// Accepted founding, if any.
    pub fn accepted(&self) -> Option<Arc<Founding>> {
        self.accepted.borrow().clone()
    }

    fn forget_stopped(&self) {
        let mut stopped = lock(&self.other_side).take_stopped(Instant::now());
        stopped.extend(lock(&self.rivals).take_stopped(Instant::now()));
        for peer in stopped {
            self.note(peer, None);
        }
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.forget_stopped();
        // The comparisons change with every write, so only the first notice of a rival is logged.
        let mut problems = lock(&self.rivals).problems();
        let is_compared = !problems.is_empty();
        let noted = self.problems.list().into_iter();
        problems.extend(
            noted.filter(|problem| !is_compared || problem.kind() != Some(ProblemKind::OtherFounding)),
        );
        problems
    }

    /// Running nodes of other clusters.
    pub(crate) fn rivals(&self) -> Vec<NodeId> {
        self.forget_stopped();
        lock(&self.rivals).nodes()
    }

    /// Whether a node of another cluster ran at `time` or later.
    pub(crate) fn had_rival_since(&self, time: Instant) -> bool {
        lock(&self.rivals).ran_since(time)
    }

    /// Compares this cluster with that of `peer`. Returns the comparison with any rival that this node gives way to.
    pub(crate) fn compare_histories(&self, mine: History, peer: NodeId, theirs: History) -> Option<String> {
        let mut rivals = lock(&self.rivals);
        rivals.compare(
            (self.local.node, mine),
            (peer, theirs),
            (Instant::now(), unix_ms()),
        );
        self.compared.notify_one();
        rivals.outranked()
    }

    /// Makes this node give way for a while, because another member does.
    pub(crate) fn give_way(&self, comparison: String) {
        lock(&self.rivals).tell(comparison, Instant::now());
        self.compared.notify_one();
    }

    /// Comparison with another cluster that this one gives way to.
    pub fn gives_way(&self) -> Option<String> {
        self.forget_stopped();
        lock(&self.rivals).gives_way()
    }

    /// Peers on the other side of a recovery.
    pub fn sides(&self) -> Sides {
        self.forget_stopped();
        lock(&self.other_side).sides()
    }

    /// Records the problem, if any, between this node and a peer with the view `theirs`.
    pub(crate) fn compare(&self, mine: &View, peer: NodeId, theirs: &View) {
        lock(&self.other_side).note(peer, (mine, theirs), Instant::now());
        let rival = match (mine, theirs) {
            (View::Accepted(mine), View::Accepted(theirs)) => {
                Some(theirs).filter(|theirs| mine.is_rival_of(theirs))
            }
            _ => None,
        };
        if lock(&self.rivals).note(peer, rival, Instant::now()) {
            self.met_rival.notify_one();
        }
        self.note(peer, judge(&self.local, mine, peer, theirs));
        self.compared.notify_one();
    }

    pub(crate) fn is_sole_member(&self) -> bool {
        self.is_sole_member.load(Ordering::Relaxed)
    }

    pub(crate) fn set_sole_member(&self, is_sole: bool) {
        self.is_sole_member.store(is_sole, Ordering::Relaxed);
    }

    /// Condition that a node without a founding waits for, if no operator action is needed.
    pub(crate) fn waiting_for(&self) -> Option<String> {
        lock(&self.waits).clone()
    }

    pub(crate) fn wait_for(&self, text: Option<String>) {
        *lock(&self.waits) = text;
    }

    pub(crate) fn view(&self) -> View {
        if let Some(founding) = self.accepted() {
            return View::Accepted(Founding::clone(&founding));
        }
        lock(&self.findings)
            .resolved
            .clone()
            .map_or(View::Looking, View::Resolved)
    }

    pub(super) fn report(&self) -> Option<Report> {
        lock(&self.findings).report.clone()
    }

    /// Replaces the discovery state and triggers a new round if it changed.
    pub(crate) fn set_findings(&self, findings: Findings) {
        let mut known = lock(&self.findings);
        if *known != findings {
            *known = findings;
            self.news.notify_one();
        }
    }

    /// Records or clears the problem with a peer.
    pub(crate) fn note(&self, peer: NodeId, problem: Option<Problem>) {
        self.problems.set(peer, problem);
    }

    /// Handles [`Introduce`](super::Introduce).
    pub(crate) fn introduced(&self, peer: NodeId, theirs: &View) -> View {
        let mine = self.view();
        self.compare(&mine, peer, theirs);
        let mut callers = lock(&self.callers);
        let knows = callers.contains_key(&peer) || callers.len() < MAX_CALLERS;
        // A founder whose view changed may accept a founding that it refused before.
        let founds = self
            .accepted()
            .is_none_or(|founding| founding.is_led_by(&self.local));
        if founds && knows && callers.get(&peer) != Some(theirs) {
            callers.insert(peer, theirs.clone());
            self.news.notify_one();
        }
        mine
    }

    /// Ids of the nodes that have called.
    pub(crate) fn callers(&self) -> BTreeSet<NodeId> {
        lock(&self.callers).keys().copied().collect()
    }

    /// Waits until this node or a caller has changed since the last call.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Handles [`Propose`](super::Propose): accepts durably, or returns the reason for a refusal.
    pub(crate) async fn proposed(
        self: Arc<Self>,
        proposer: NodeId,
        founding: Founding,
    ) -> Result<(), Rejection> {
        // On a separate task: a cancelled call must not interrupt between the disk write and the update in memory.
        let this = Arc::clone(&self);
        let accepting = self
            .tasks
            .spawn(async move { this.accept(proposer, founding).await });
        let stopping = || {
            Rejection::from(
                Explanation::new(codes::STOPPING, "this node is stopping")
                    .with_remedy("ask again when it is back"),
            )
        };
        accepting.await.ok().flatten().unwrap_or_else(|| Err(stopping()))
    }

    async fn accept(&self, proposer: NodeId, founding: Founding) -> Result<(), Rejection> {
        let _one_at_a_time = self.accepting.lock().await;
        let findings = lock(&self.findings).clone();
        match decide(
            &self.local,
            self.accepted().as_deref(),
            &findings,
            (proposer, &founding),
        )? {
            Decision::AlreadyAccepted => Ok(()),
            Decision::Accept => self.keep(founding).await,
        }
    }

    /// Accepts the founding of a cluster that has admitted this node.
    pub(crate) async fn joined(self: Arc<Self>, founding: Founding) -> Result<(), Rejection> {
        // On a separate task, for the same reason as in [`Self::proposed`].
        let this = Arc::clone(&self);
        let accepting = self.tasks.spawn(async move {
            let _one_at_a_time = this.accepting.lock().await;
            match this.accepted() {
                Some(accepted) if accepted.is_same(&founding) => Ok(()),
                Some(accepted) => {
                    let problem = other_founding(this.local.node, &accepted, this.local.node, &founding);
                    Err(Rejection::from(problem))
                }
                None => this.keep(founding).await,
            }
        });
        let stopping = || Rejection::new(codes::STOPPING, "this node is stopping");
        accepting.await.ok().flatten().unwrap_or_else(|| Err(stopping()))
    }

    /// Writes a founding durably, then publishes it.
    async fn keep(&self, founding: Founding) -> Result<(), Rejection> {
        let path = self.path.clone();
        let local = self.local.clone();
        let written = founding.clone();
        let write = move || file::write(&path, &local, &written);
        let written = self.tasks.blocking(write).await;
        written
            .unwrap_or_else(|error| Err(io::Error::other(error.to_string())))
            .map_err(|cause| {
                let (code, remedy) = match rivven_disk::is_full(&cause) {
                    true => (codes::DISK_FULL, "make room"),
                    false => (codes::DATA_FILE_UNUSABLE, "make it writable"),
                };
                let cause = format!("cannot write {}: {cause}", self.path.display());
                Rejection::from(Explanation::new(code, cause).with_remedy(remedy))
            })?;
        tracing::info!(
            node_id = self.local.node,
            founding_id = %founding.id,
            founders = ?founding.founders.keys().collect::<Vec<_>>(),
            "accepted the founding"
        );
        self.accepted.send_replace(Some(Arc::new(founding)));
        Ok(())
    }

    /// Waits until a founding is accepted.
    pub(crate) async fn wait_accepted(&self) -> Arc<Founding> {
        let mut accepted = self.accepted.subscribe();
        loop {
            if let Some(founding) = accepted.borrow_and_update().clone() {
                return founding;
            }
            // The sender is part of `self`, so `changed` cannot fail.
            if accepted.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
