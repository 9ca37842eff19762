//! Measurements of one node, and the call that asks for them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::{OptionFuture, join_all};
use rivven_cluster_config::validate::CheckedConfig;
use rivven_cluster_peers::contacts::Clock;
use rivven_transport::{
    CallCtx, CallError, Rejection, Router, TaskGroup, Transport, UdpBuffers, internal::AuthorityRecord,
    methods,
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{Explanation, NodeId, PeerAddr, codes};
use serde::{Deserialize, Serialize};
use tokio::{
    net::lookup_host,
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use super::{
    backup_dir::{BackupDir, Trial},
    exposure::{Exposure, ExposureProbe},
    file_system::Volume,
};
use crate::{
    cluster_health::{CertificateReport, known},
    monitor::Monitor,
};

/// Number of synced writes to the data directory, their size, and the time after which no further one begins.
const SYNCS: usize = 20;
const SYNC_BYTES: usize = 4 << 10;
const SYNC_TIME: Duration = Duration::from_secs(1);

/// Time limit for all of these writes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

// Otherwise a disk that is only slow would be reported as hung.
const _: () = assert!(SYNC_TIMEOUT.as_millis() > SYNC_TIME.as_millis());

/// File for these writes. It is deleted afterwards.
const SYNC_FILE: &str = "doctor.tmp";

/// Number of calls to each node, the pause between them, the time limit of one without the round trips, and the time
/// after which no further one begins.
const CALLS: u64 = 10;
const CALL_PAUSE: Duration = Duration::from_millis(50);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const CALL_TIME: Duration = Duration::from_secs(2);

/// Maximum number of nodes that one node calls: those whose ids follow its own.
const MAX_PEERS: usize = 16;

/// Time limit for examining the volumes.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit of a name lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

methods! {
    /// Call that returns [`Measurements`] as JSON. The request is a JSON object without fields: later releases may add
    /// fields to both.
    pub(super) AskMeasurements = 0x020a, "cluster.measure", Control, 4 << 10 => 256 << 10, String => String;
}

/// Request without conditions.
pub(super) const REQUEST: &str = "{}";

/// Measurements of a node. Missing fields have their defaults, and unknown ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Measurements {
    pub(super) disk: DiskSyncs,
    /// Volumes of the data directory and of `records.dir`. Empty if the disk does not answer.
    pub(super) volumes: Vec<Volume>,
    /// `None` on a node without scheduled backups.
    pub(super) backup_dir: Option<BackupDir>,
    pub(super) peers: BTreeMap<NodeId, PeerPath>,
    /// Longest round trip that the election timeout allows; `None` from a release that needs it below the heartbeat
    /// interval.
    pub(super) max_round_trip_ms: Option<u64>,
    /// Addresses in `raft.peers` at which no node has answered a node that is no member yet, with the causes.
    pub(super) unreached: BTreeMap<String, String>,
    /// Wanted size of the socket buffers, and the granted sizes for receiving and sending.
    pub(super) buffers: (u64, u64, u64),
    pub(super) certificate: CertificateReport,
    pub(super) exposure: Exposure,
    pub(super) authorities: Vec<AuthorityRecord>,
    /// Names in the configuration, and their addresses or the reason why there are none.
    pub(super) names: BTreeMap<String, Result<Vec<String>, String>>,
    /// Settings that should be equal on all nodes.
    pub(super) settings: BTreeMap<String, String>,
}

/// Duration of synced writes to the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DiskSyncs {
    pub(super) median_us: u64,
    pub(super) max_us: u64,
    pub(super) election_timeout_ms: u64,
    pub(super) heartbeat_ms: u64,
    pub(super) failure: Option<String>,
    /// Whether the failure is that the disk does not answer.
    pub(super) hangs: bool,
}

/// Calls from one node to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerPath {
    pub(super) calls: u64,
    pub(super) unanswered: u64,
    pub(super) median_us: u64,
    pub(super) max_us: u64,
    /// Difference of this node's clock to that of the peer; `None` if no call was answered.
    pub(super) ahead_ms: Option<i64>,
    /// Packets on the connection since it was made.
    pub(super) sent_packets: u64,
    pub(super) lost_packets: u64,
}

/// Measures this node, once at a time.
#[derive(Debug)]
pub struct Instruments {
    /// Weak, since the monitor owns the router that holds the handler.
    monitor: Weak<Monitor>,
    tasks: TaskGroup,
    in_use: Mutex<()>,
    backup_trial: Trial,
    volume_permit: Arc<Mutex<()>>,
    exposure: ExposureProbe,
}

impl Instruments {
    /// Creates the instruments of the node that `monitor` observes, and answers the calls of other nodes.
    pub fn serve(router: &Router, monitor: &Arc<Monitor>, tasks: &TaskGroup) -> Arc<Self> {
        let instruments = Arc::new(Self {
            monitor: Arc::downgrade(monitor),
            tasks: tasks.clone(),
            in_use: Mutex::default(),
            backup_trial: Trial::default(),
            volume_permit: Arc::default(),
            exposure: ExposureProbe::default(),
        });
        let weak = Arc::downgrade(&instruments);
        router.register::<AskMeasurements, _, _>(move |_caller, _request: String| {
            let instruments = weak.upgrade();
            async move {
                let stopped = || {
                    Rejection::from(
                        Explanation::new(codes::STOPPED, "this node has stopped")
                            .with_remedy("ask another one"),
                    )
                };
                let instruments = instruments.ok_or_else(stopped)?;
                let monitor = instruments.monitor.upgrade().ok_or_else(stopped)?;
                let measured = instruments.measure(&monitor).await?;
                let text = serde_json::to_string(&measured);
                text.map_err(|error| Rejection::new(codes::REPORT_NOT_ENCODABLE, error.to_string()))
            }
        });
        instruments
    }

    /// Measures this node, for about a second.
    pub(super) async fn measure(&self, monitor: &Monitor) -> Result<Measurements, Rejection> {
        let busy = || {
            let cause = "another diagnosis measures this node";
            let remedy = "repeat the command in a few seconds";
            Rejection::from(Explanation::new(codes::DIAGNOSIS_UNDER_WAY, cause).with_remedy(remedy))
        };
        let _alone = self.in_use.try_lock().map_err(|_| busy())?;
        let context = &monitor.context;
        let config = &context.config;
        let local = context.local.node;
        // The disk is measured first, since busy connections would distort the result on a small machine.
        let syncs = self.sync_times(monitor).await;
        let hangs = matches!(&syncs, Err(error) if error.kind() == io::ErrorKind::TimedOut);
        let volumes = OptionFuture::from((!hangs).then(|| self.volumes(config)));
        let all: Vec<NodeId> = known(monitor).into_iter().filter(|node| *node != local).collect();
        let (before, after): (Vec<_>, Vec<_>) = all.into_iter().partition(|node| *node < local);
        let peers = after.into_iter().chain(before).take(MAX_PEERS);
        let peers = peers.map(|node| async move { (node, path(&context.transport, node).await) });
        let names = config.peers.iter().chain(&config.known_peers);
        let names = names.filter(|addr| addr.as_socket_addr().is_none()).map(resolve);
        let trial = config
            .backup
            .as_ref()
            .map(|backup| self.backup_trial.run(&backup.dir, local, &self.tasks));
        let (peers, names, backup_dir, volumes) = tokio::join!(
            join_all(peers),
            join_all(names),
            OptionFuture::from(trial),
            volumes
        );
        let buffers = UdpBuffers::measure().map(|sizes| (sizes.wanted, sizes.receive, sizes.send));
        let (wanted, receive, send) = buffers.unwrap_or_default();
        let unreached = monitor
            .context
            .unanswered()
            .into_iter()
            .filter(|_| monitor.raft.get().is_none());
        Ok(Measurements {
            max_round_trip_ms: Some(config.max_round_trip_ms()),
            unreached: unreached.map(|(addr, cause)| (addr.to_string(), cause)).collect(),
            disk: disk(config, syncs),
            volumes: volumes.flatten().unwrap_or_default(),
            backup_dir,
            peers: peers.into_iter().collect(),
            buffers: (wanted as u64, receive as u64, send as u64),
            certificate: CertificateReport::of(context),
            exposure: self.exposure.run(config, &self.tasks).await,
            authorities: context.identity.current().authority_records(),
            names: names.into_iter().collect(),
            settings: config.compared_values(),
        })
    }

    /// Examines the volumes. `None` if one of them does not answer.
    async fn volumes(&self, config: &CheckedConfig) -> Option<Vec<Volume>> {
        // A volume that hangs keeps the permit, so that it blocks only one thread.
        let permit = Arc::clone(&self.volume_permit).try_lock_owned().ok()?;
        let data_dir = config.data_dir.clone();
        let records_dir = config.records_dir.clone();
        let work = move || {
            let _permit = permit;
            let dirs = [Some(data_dir), records_dir].into_iter().flatten();
            dirs.map(|dir| Volume::of(&dir)).collect()
        };
        timeout(VOLUME_TIMEOUT, self.tasks.blocking(work))
            .await
            .ok()?
            .ok()
    }

    /// Durations of small synced writes. A disk that is known to hang is left alone: it would block one more thread.
    async fn sync_times(&self, monitor: &Monitor) -> io::Result<Vec<Duration>> {
        let dir = monitor.context.config.data_dir.clone();
        let hangs = format!("a write to {} does not return", dir.display());
        if (monitor.peers.hung_disk().is_none() || monitor.peers.disk_refuses_writes())
            && let Ok(times) = timeout(SYNC_TIMEOUT, self.tasks.blocking(move || sync_times(&dir))).await
        {
            return times.map_err(io::Error::other)?;
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, hangs))
    }
}

/// Durations of small synced writes, as the log makes them.
fn sync_times(dir: &Path) -> io::Result<Vec<Duration>> {
    let path = dir.join(SYNC_FILE);
    let result = time_syncs(&path);
    let removed = fs::remove_file(&path);
    let times = result?;
    removed.map(|()| times)
}

fn time_syncs(path: &Path) -> io::Result<Vec<Duration>> {
    let mut file = File::create(path)?;
    let begun = Instant::now();
    let mut times = Vec::with_capacity(SYNCS);
    while times.len() < SYNCS && begun.elapsed() < SYNC_TIME {
        let start = Instant::now();
        file.write_all(&[0; SYNC_BYTES])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    Ok(times)
}

fn disk(config: &CheckedConfig, syncs: io::Result<Vec<Duration>>) -> DiskSyncs {
    let hangs = matches!(&syncs, Err(error) if error.kind() == io::ErrorKind::TimedOut);
    let (times, failure) = match syncs {
        Ok(times) => (times, None),
        Err(error) => (Vec::new(), Some(error.to_string())),
    };
    let (median_us, max_us) = median_and_max(times);
    DiskSyncs {
        median_us,
        max_us,
        election_timeout_ms: config.election_timeout_ms.start,
        heartbeat_ms: config.heartbeat_interval_ms,
        failure,
        hangs,
    }
}

/// Median and maximum in microseconds; 0 without values.
fn median_and_max(mut times: Vec<Duration>) -> (u64, u64) {
    times.sort_unstable();
    let micros = |time: Option<&Duration>| {
        let micros = time.copied().unwrap_or_default().as_micros();
        u64::try_from(micros).unwrap_or(u64::MAX)
    };
    (micros(times.get(times.len() / 2)), micros(times.last()))
}

/// Calls `node` several times.
async fn path(transport: &Transport, node: NodeId) -> PeerPath {
    let mut times = Vec::new();
    let mut unanswered = 0;
    let mut ahead_ms = None;
    let begun = Instant::now();
    for _ in 0..CALLS {
        let start = Instant::now();
        let asked = unix_ms();
        let answer = transport
            .call::<Clock>(
                node,
                &(),
                CallCtx::timeout(transport.answer_timeout(node, CALL_TIMEOUT)),
            )
            .await;
        let elapsed = start.elapsed();
        match answer {
            Ok(theirs) => {
                // The quickest answer has the most exact clock.
                if times.iter().all(|time| elapsed < *time) {
                    let ours = asked.midpoint(unix_ms());
                    ahead_ms = Some(ours.cast_signed().saturating_sub(theirs.cast_signed()));
                }
                times.push(elapsed);
            }
            Err(CallError::Rejected(_)) => times.push(elapsed),
            Err(_) => unanswered += 1,
        }
        // A node that is down would only prolong the diagnosis.
        if (times.is_empty() && unanswered > 1) || begun.elapsed() >= CALL_TIME {
            break;
        }
        sleep(CALL_PAUSE).await;
    }
    let calls = times.len() as u64 + unanswered;
    let (median_us, max_us) = median_and_max(times);
    let packets = transport.path(node).unwrap_or_default();
    PeerPath {
        calls,
        unanswered,
        median_us,
        max_us,
        ahead_ms,
        sent_packets: packets.sent_packets,
        lost_packets: packets.lost_packets,
    }
}

/// Addresses of a configured name.
async fn resolve(addr: &PeerAddr) -> (String, Result<Vec<String>, String>) {
    let name = addr.to_string();
    let found = match timeout(LOOKUP_TIMEOUT, lookup_host(name.as_str())).await {
        Ok(Ok(found)) => Ok(found.map(|addr| addr.ip().to_string()).collect()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {LOOKUP_TIMEOUT:?}")),
    };
    (name, found)
}
