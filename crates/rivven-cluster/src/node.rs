//! [`LocalNode`]: starts the parts and tasks of one node, and stops them.

use std::{
    path::Path,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use rivven_cluster_access::{
    api_tokens::{self, TokenUses},
    authorities,
    gossip_keys::{self, GossipKeys},
    join_tokens::JoinTokens,
    revocation,
};
use rivven_cluster_client::{Requester, client, kv::Guards};
use rivven_cluster_config::{ClusterConfig, Renewal, validate::CheckedConfig};
use rivven_cluster_controller as controller;
use rivven_cluster_drain::{Drainer, ShutdownReport};
use rivven_cluster_entities::EntityHosts;
use rivven_cluster_health::{
    cluster_health::{self, Reporter},
    doctor::Instruments,
    handlers,
    monitor::Monitor,
};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_partitions::{
    data_plane::{AnyPlane, PlaneHost},
    duty::DutySource,
    registration::{self, DataPlaneKind},
};
use rivven_cluster_peers::{observe, peers::Peers};
use rivven_cluster_runtime::{
    StartError, backup,
    bootstrap::{self, HostParts},
    certificates,
    context::{Context, OpenedParts},
    founding::{Founders, Starts},
    machine::Machine,
    members::{self, PeerCheck, compare_foundings, watch_gossip},
    offline,
    raft_handle::RaftHandle,
    status::Stage,
};
use rivven_cluster_shards::ShardHost;
use rivven_raft::NodeDir;
use rivven_transport::{
    LocalIdentity, Router, TaskGroup,
    identity::{IdentityWatch, NodeIdentity},
    random_bytes,
};
use rivven_types::internal::lock;
use tokio::{sync::watch, time::timeout};

use crate::dev_dir::DevDir;

/// Function that adds the first services to a node, before Raft starts.
pub(crate) type AddServices = Box<dyn FnOnce(&Arc<LocalNode>) -> Result<(), StartError> + Send>;

/// Timeout for the gossip goodbye to spread.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that calls in flight get to finish.
const TRANSPORT_GRACE: Duration = Duration::from_secs(1);

/// Time that tasks get to end.
const TASK_GRACE: Duration = Duration::from_secs(5);

/// Parts of a running node. Its tasks own only the parts that they use, so dropping the node ends them.
#[derive(Debug)]
pub(crate) struct LocalNode {
    pub(crate) tasks: TaskGroup,
    pub(crate) router: Router,
    stage: watch::Sender<Stage>,
    pub(crate) raft: Arc<RaftHandle>,
    pub(crate) context: Arc<Context>,
    pub(crate) published: Arc<Published>,
    pub(crate) peers: Arc<Peers>,
    /// Locks and elections that a shutdown releases.
    pub(crate) guards: Guards,
    /// Made at its first use, because it refers to this node.
    pub(crate) requester: OnceLock<Requester>,
    pub(crate) token_uses: Arc<TokenUses>,
    pub(crate) keys: Arc<GossipKeys>,
    pub(crate) tokens: Arc<JoinTokens>,
    pub(crate) duties: Arc<DutySource>,
    pub(crate) shards: ShardHost,
    pub(crate) entities: EntityHosts,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) instruments: Arc<Instruments>,
    starter: Arc<bootstrap::RaftStarter>,
    /// Data plane, until the node has stopped: it may hold a handle of this node.
    plane: Mutex<Option<Arc<PlaneHost>>>,
    /// Names of the replicated states that the program runs.
    pub(crate) hosted_states: Arc<OnceLock<Vec<String>>>,
    /// Result of the first shutdown.
    report: tokio::sync::Mutex<Option<ShutdownReport>>,
    /// Directory of a cluster for development, which is removed with its last node. Dropped after all other fields.
    pub(crate) dev_dir: OnceLock<Arc<DevDir>>,
}

impl LocalNode {
    /// Opens the node, and starts its tasks.
    pub(crate) fn start(
        config: ClusterConfig,
        kind: DataPlaneKind,
        plane: Option<Arc<dyn AnyPlane>>,
        add_services: AddServices,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        async move {
            let (node, check) = Self::open(config, plane).await?;
            let node = Arc::new(node);
            let launched = match add_services(&node) {
                Ok(()) => {
                    node.router.set_starting(false);
                    node.launch(kind, check).await
                }
                refused => refused,
            };
            if let Err(error) = launched {
                node.kill().await;
                return Err(error);
            }
            node.tasks
                .spawn(Self::kill_at_failure(Arc::downgrade(&node), node.tasks.sibling()));
            Ok(node)
        }
        .boxed()
    }

    /// Stops the node once an essential task has failed. The stop aborts the node's tasks, so it runs `outside` of them.
    async fn kill_at_failure(node: Weak<Self>, outside: TaskGroup) {
        let failure = outside.supervisor().failed().await;
        let Some(node) = node.upgrade() else { return };
        outside.spawn_essential("stop", async move {
            tracing::error!(node_id = node.context.local.node, %failure, "the node has failed, and stops");
            node.kill().await;
        });
    }

    /// Opens the data directory and the ports, and connects the parts.
    async fn open(
        config: ClusterConfig,
        plane: Option<Arc<dyn AnyPlane>>,
    ) -> Result<(Self, Arc<PeerCheck>), StartError> {
        let config = CheckedConfig::of(&config)?;
        let (identity, issuer) = certificates::load(&config)?;
        let (dir, local) = open_dir(&config.data_dir, &identity)?;
        let machine: Option<Machine> = cfg_select! {
            feature = "simulation" => { crate::machines::machine(&config.data_dir) }
            _ => { None }
        };
        let router = Router::new();
        // The port opens before the services and the program have registered their methods.
        router.set_starting(true);
        let tasks = machine.as_ref().map_or_else(TaskGroup::current, Machine::tasks);
        let tasks = tasks.supervised_by(&router.lifecycle());
        tasks.supervisor().contain_logger();
        let starts = Starts::open(dir.path(), local.clone(), tasks.clone());
        let plane = PlaneHost::open(plane, dir.path(), &local, &tasks).await?;
        let first_key = gossip_keys::bootstrap(&config.tls_dir)?;
        let keys = GossipKeys::open(first_key.clone(), dir.path(), &tasks)?;
        router.run_abandoned_on(tasks.clone());
        let founders = Arc::new(Founders::open(
            local.clone(),
            dir.path(),
            &config.tls_dir,
            tasks.clone(),
        )?);
        let check = serve_founding(&router, &founders, &starts);
        let stage = watch::Sender::new(Stage::Up);
        let parts = OpenedParts {
            config,
            local,
            identity: IdentityWatch::from(identity),
            founders,
            starts,
            machine,
        };
        let connecting = parts.connect(&router, &check, &keys.keyring, dir.path(), stage.subscribe());
        let context = Arc::new(connecting.await?);
        observe::serve_probes(&router, &context.transport, &context.founders);
        let raft = Arc::new(RaftHandle::new(&context));
        let published = Arc::new(Published::new());
        let starter = bootstrap::RaftStarter::new(&raft, &context, &published, &router, dir);
        check.describe(&raft, &context, &published);
        rivven_cluster_runtime::quotas::calls::limit(router.admission(), &context, &published);
        client::serve(&router, Arc::clone(&published));
        let peers = Arc::new(Peers::new(&raft, &context, &published));
        let monitor = Arc::new(Monitor::new(&raft, &context, &published, &peers, &keys.keyring));
        let duties = DutySource::new(&raft, &context, &published, &peers, &tasks).guarding(&router);
        let node = Self {
            tokens: JoinTokens::serve(&router, (issuer, first_key), &raft, &context, &published),
            shards: ShardHost::new(&duties, &router, plane.is_none()),
            entities: EntityHosts::new(&duties, &router),
            duties,
            reporter: Reporter::serve(&router, &monitor),
            instruments: Instruments::serve(&router, &monitor, &tasks),
            monitor,
            tasks,
            router,
            stage,
            raft,
            context,
            published,
            peers,
            guards: Guards::default(),
            requester: OnceLock::new(),
            token_uses: Arc::default(),
            keys,
            starter: Arc::new(starter),
            plane: Mutex::new(plane),
            hosted_states: Arc::default(),
            report: tokio::sync::Mutex::default(),
            dev_dir: OnceLock::new(),
        };
        Ok((node, check))
    }

    /// Inner parts of this node, for a service that needs them.
    pub(crate) fn host_parts(&self) -> HostParts {
        HostParts {
            raft: Arc::clone(&self.raft),
            context: Arc::clone(&self.context),
            published: Arc::clone(&self.published),
            router: self.router.clone(),
            tasks: self.tasks.clone(),
        }
    }

    /// Starts the background tasks, and Raft at once if this disk holds an accepted founding; otherwise
    /// [`bootstrap::run`] starts it.
    async fn launch(&self, mut plane: DataPlaneKind, check: Arc<PeerCheck>) -> Result<(), StartError> {
        plane.restart = self.plane().map(|host| Arc::clone(&host.restart));
        let tasks = &self.tasks;
        let keys = &self.keys;
        let raft = &self.raft;
        let context = &self.context;
        let published = &self.published;
        if context.config.renewal == Renewal::Automatic {
            tasks.spawn_loop("certificate-renewal", self.tokens.renewer().run());
        }
        tasks.spawn_loop(
            "authority-key",
            Arc::clone(&self.tokens).follow_key(tasks.clone()),
        );
        tasks.spawn_essential("peer-addresses", context.resolve_peers());
        tasks.spawn_essential(
            "gossip-problems",
            watch_gossip(Arc::clone(raft), Arc::clone(context)),
        );
        gossip_keys::serve(&self.router, keys, raft, Arc::clone(published));
        authorities::serve(&self.router, &self.tokens, tasks);
        observe::serve(&self.router, &self.peers);
        cluster_health::serve_config(&self.router, &self.monitor);
        if let Some(host) = self.plane() {
            host.serve(&self.router);
            host.serve_usage(&self.router, context, published);
        }
        let keyring = Arc::clone(&keys.keyring);
        let published = Arc::clone(published);
        tasks.spawn_loop(
            "gossip-keys",
            gossip_keys::follow(keyring, Arc::clone(context), published),
        );
        if let Some(founding) = context.founders.accepted() {
            self.starter.start(&founding).await?;
        }
        tasks.spawn_loop("rival-clusters", check.follow_rivals(context.transport.clone()));
        tasks.spawn_essential("founding", bootstrap::run(Arc::clone(&self.starter)));
        tasks.spawn_loop(
            "own-health",
            observe::own_node(Arc::clone(&self.peers), tasks.clone()),
        );
        tasks.spawn_loop("disk-space", Arc::clone(&self.monitor.disk).run(tasks.clone()));
        let handlers = handlers::observe(self.router.clone(), Arc::clone(context));
        tasks.spawn_loop("handler-health", handlers);
        tasks.spawn_essential("member", self.take_part(plane));
        let status = self.monitor.backups.clone();
        let kv = raft.kv(&self.guards);
        tasks.spawn_loop(
            "backup-age",
            backup::run(Arc::clone(raft), Arc::clone(context), kv, status, tasks.clone()),
        );
        Ok(())
    }

    /// Runs the tasks of a node that takes part in Raft. Never returns.
    fn take_part(&self, plane: DataPlaneKind) -> impl Future<Output = ()> + use<> {
        let monitor = Arc::clone(&self.monitor);
        let peers = Arc::clone(&self.peers);
        let keys = Arc::clone(&self.keys);
        let token_uses = Arc::clone(&self.token_uses);
        let router = self.router.clone();
        let tasks = self.tasks.clone();
        let raft = Arc::clone(&self.raft);
        let context = Arc::clone(&self.context);
        let published = Arc::clone(&self.published);
        async move {
            let raft = &*raft;
            let context = &*context;
            let published = &*published;
            let node = raft.started().await;
            let drainer = Drainer::new(raft, context, published, &peers);
            let memory = monitor.memory.run(raft, context, published, router.admission());
            let registration = registration::run(raft, context, published, &peers, plane);
            let key_rotation = gossip_keys::lead(&keys, raft, context, published, &peers);
            let loops = [
                (
                    "controller",
                    controller::run(raft, context, published, &peers).boxed(),
                ),
                ("gossip-key-rotation", key_rotation.boxed()),
                (
                    "announcement",
                    bootstrap::announce(context, published, &node).boxed(),
                ),
                ("drain", drainer.follow_mark(&node, &router).boxed()),
                ("monitor", monitor.watch(&node).boxed()),
                ("registration", registration.boxed()),
                ("members", members::run(raft, context, published).boxed()),
                ("names", members::follow_names(&node, context, published).boxed()),
                ("memory", memory.boxed()),
                ("revocations", revocation::run(raft, context, published).boxed()),
                ("token-uses", api_tokens::run(raft, &token_uses).boxed()),
                ("foundings", compare_foundings(raft, context, published).boxed()),
            ];
            let loops = loops.map(|(name, task)| tasks.as_loop(name, task));
            // Unlike `join!`, polls only those that were woken.
            FuturesUnordered::from_iter(loops).count().await;
        }
    }

    /// Stops the node gracefully. Later callers get the report of the first call.
    pub(crate) fn shutdown(&self) -> BoxFuture<'_, ShutdownReport> {
        async move {
            let mut done = self.report.lock().await;
            if let Some(report) = &*done {
                return report.clone();
            }
            self.stage.send_replace(Stage::Stopping);
            let context = &self.context;
            context.lifecycle.stop();
            let node_id = context.local.node;
            tracing::info!(node_id, "shutting down");
            self.monitor.say_farewell().await;
            let plane = self.plane();
            let release_plane = async { plane.as_ref()?.release().await };
            let mut report = self.drainer().hand_over_all(&self.guards, release_plane).await;
            // Must precede the goodbye: nodes that receive it do not wait for this node's lease.
            self.duties.end_lease();
            // An unheard goodbye is harmless: the other nodes then detect a crash.
            if timeout(LEAVE_TIMEOUT, context.swim.leave()).await.is_err() {
                report
                    .warnings
                    .push("the members did not acknowledge in time that this node leaves".into());
            }
            let have_tasks_ended = self.stop(&mut report).await;
            if let Some(plane) = plane {
                // A duty that blocks its thread may still write.
                let is_intact = have_tasks_ended && !self.duties.has_failures();
                let map = self.published.read(|state| state.map().clone());
                report.warnings.extend(plane.stop(&map, is_intact).await);
            }
            lock(&self.plane).take();
            tracing::info!(node_id, ?report, "shut down");
            *done = Some(report.clone());
            report
        }
        .boxed()
    }

    /// Stops the node at once, like a crash: no goodbye, no transfer of leadership.
    pub(crate) fn kill(&self) -> BoxFuture<'_, ()> {
        async move {
            let mut done = self.report.lock().await;
            let mut report = ShutdownReport::default();
            self.stop(&mut report).await;
            lock(&self.plane).take();
            done.get_or_insert(report);
        }
        .boxed()
    }

    /// Waits until a shutdown or a kill is complete.
    pub(crate) async fn stopped(&self) {
        // The wait cannot fail, because `self` keeps the sender alive.
        let _ = self
            .stage
            .subscribe()
            .wait_for(|stage| *stage == Stage::Stopped)
            .await;
        drop(self.report.lock().await);
    }

    /// Ends every task at once, without waiting.
    pub(crate) fn abandon(&self) {
        self.duties.end_lease();
        self.context.lifecycle.stop();
        self.context.services.clear();
        if self.stage.send_replace(Stage::Stopped) == Stage::Stopped {
            return;
        }
        self.tasks.abort();
        // Everything else ends with the last reference, which the aborted tasks hold. Nothing here may need a runtime:
        // it may have ended already, or be dropping the handle together with a task.
        self.drop_handlers();
    }

    /// Drops the handlers and the shared values of the program, which may hold this node.
    fn drop_handlers(&self) {
        self.router.clear();
        if let Some(requester) = self.requester.get() {
            requester.drop_shared();
        }
    }

    pub(crate) fn drainer(&self) -> Drainer<'_> {
        Drainer::new(&self.raft, &self.context, &self.published, &self.peers)
    }

    pub(crate) fn plane(&self) -> Option<Arc<PlaneHost>> {
        lock(&self.plane).clone()
    }

    /// Stops Raft, gossip, tasks and transport, and releases the data directory. Returns whether all tasks have ended.
    async fn stop(&self, report: &mut ShutdownReport) -> bool {
        self.duties.end_lease();
        self.context.lifecycle.stop();
        self.tasks.abort();
        if let Some(raft) = self.raft.get() {
            raft.shutdown().await;
        }
        report.warnings.extend(self.context.services.close().await);
        self.context.swim.shutdown().await;
        self.context.transport.shutdown(TRANSPORT_GRACE).await;
        self.drop_handlers();
        let failure = self.tasks.supervisor().failure();
        report.warnings.extend(failure.map(|failure| failure.to_string()));
        let have_ended = self.tasks.join(TASK_GRACE).await;
        if !have_ended {
            report.warnings.push("some tasks did not end in time".into());
        }
        drop(self.starter.take_dir());
        self.context.audit.flush().await;
        self.stage.send_replace(Stage::Stopped);
        have_ended
    }
}

impl Drop for LocalNode {
    fn drop(&mut self) {
        if *self.stage.borrow() != Stage::Stopped {
            tracing::warn!(
                node_id = self.context.local.node,
                "the last handle was dropped without a shutdown"
            );
        }
        self.abandon();
    }
}

/// Opens the data directory for a new start of the node.
fn open_dir(path: &Path, identity: &NodeIdentity) -> Result<(NodeDir, LocalIdentity), StartError> {
    let dir = NodeDir::open(path, identity.cluster(), identity.node(), random_bytes()?)?;
    let local = offline::local(&dir);
    offline::prepare_founding(&dir)?;
    Ok((dir, local))
}

/// Registers the handlers that answer from the first packet on.
fn serve_founding(router: &Router, founders: &Arc<Founders>, starts: &Arc<Starts>) -> Arc<PeerCheck> {
    founders.serve(router);
    observe::serve_pings(router, founders);
    PeerCheck::serve(router, founders, starts)
}
