//! Faults that stay in place until they are healed.

use std::{fs, path::PathBuf};

use anyhow::Context as _;
use rivven_cluster::NodeId;

use crate::cluster_test::{
    context::Context,
    hosts::{DelayLine, Lasting},
    members,
};

/// Size of the page that [`Damage::ZeroedPage`] overwrites.
const PAGE: usize = 4096;

/// Fault of one node, or of its links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL.
    Killed,
    /// SIGSTOP.
    Suspended,
    /// Every write to the disk blocks.
    HungDisk,
    /// The host loses power, and starts again with one damaged file. The number selects file and position.
    Damaged(Damage, u64),
    /// The node starts again with an empty disk. Healing replaces the member.
    LostDisk,
    /// Packets to the nodes `to` and from the nodes `from` are dropped.
    Cut { to: Vec<NodeId>, from: Vec<NodeId> },
    /// A firewall rejects all packets to the node.
    Rejected,
    /// Each direction has a delay, and a jitter that reorders packets.
    Delayed { delay_ms: u32, jitter_ms: u32 },
    /// Each direction has this bandwidth.
    Thin { kbit: u32 },
    /// Each direction loses packets.
    Lossy { percent: u32 },
    /// Only the direction to the node loses packets.
    LossyInbound { percent: u32 },
    /// Only the direction to the node has this bandwidth.
    ThinInbound { kbit: u32 },
    /// Packets to the node beyond this rate are dropped, without a queue.
    Policed { kbit: u32 },
    /// The link is away for this time, and then works for as long.
    Flapping { outage_ms: u16 },
    /// The node's interface and the routes to it carry 1,220 bytes.
    SmallMtu,
    /// Writes to the disk return only every 0.6 s.
    SlowDisk,
    /// The file system refuses writes. Healing restarts the host.
    ReadOnlyDisk,
    /// The process runs for 20 ms of every 200 ms.
    Starved,
}

/// Damage of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    FlippedBit,
    ZeroedPage,
    CutShort,
    Deleted,
}

/// Fault that is in place.
#[derive(Debug)]
pub(super) struct Injected {
    pub(super) node: NodeId,
    pub(super) fault: Fault,
    /// File that was damaged.
    file: Option<PathBuf>,
    /// Shell that keeps the fault in place.
    shell: Option<Lasting>,
    delay_line: Option<DelayLine>,
}

impl Fault {
    /// Link whose outages are a little too long for the default profile.
    pub(super) const FLAPPING: Self = Self::Flapping { outage_ms: 700 };

    /// This fault for nodes whose timeouts are `time_factor` times as long, and which would ride out a shorter outage.
    pub(super) fn stretched(&self, time_factor: u16) -> Self {
        match self {
            Self::Flapping { outage_ms } => Self::Flapping {
                outage_ms: outage_ms * time_factor,
            },
            other => other.clone(),
        }
    }

    /// Codes of the findings that name the cause correctly. Empty if the cluster may stay healthy, because the node
    /// still serves or heals by itself.
    pub(super) const fn causes(&self) -> &'static [&'static str] {
        match self {
            Self::Killed | Self::Suspended | Self::Cut { .. } | Self::Rejected => &["member-unreachable"],
            Self::HungDisk => &["disk-hung"],
            Self::LostDisk => &["instance-differs"],
            Self::SlowDisk => &["disk-slow"],
            Self::ReadOnlyDisk => &["disk-hung", "stopped", "member-unreachable"],
            // Half of the longest round trip that the default profile allows.
            Self::Delayed { delay_ms, .. } if *delay_ms > 150 => &["link-too-slow", "member-unreachable"],
            _ => &[],
        }
    }

    /// Returns `true` if the node cannot store a record, whatever its lease.
    pub(super) const fn prevents_writes(&self) -> bool {
        matches!(
            self,
            Self::Killed | Self::Suspended | Self::HungDisk | Self::ReadOnlyDisk
        )
    }

    pub(super) async fn inject(self, context: &mut Context<'_>, node: NodeId) -> anyhow::Result<Injected> {
        let pid = context.harness.node(node)?.pid();
        self.inject_at(context, node, pid).await
    }

    /// Injects the fault on the host of `node`, where `pid` is the process that may be starved.
    pub(super) async fn inject_at(
        self,
        context: &mut Context<'_>,
        node: NodeId,
        pid: Option<u32>,
    ) -> anyhow::Result<Injected> {
        let network = context.network()?.clone();
        let host = context.host(node)?;
        let mut file = None;
        let mut shell = None;
        let mut delay_line = None;
        match &self {
            Self::Killed => drop(context.harness.node_mut(node)?.kill()?),
            Self::Suspended => context.harness.node(node)?.pause()?,
            Self::HungDisk => shell = Some(host.disk.hang()?),
            Self::Damaged(damage, chance) => {
                let process = context.harness.node_mut(node)?;
                process.kill()?;
                host.disk.lose_unsynced()?;
                file = Some(damage.apply(process.spec().data_dir.clone(), *chance)?);
                process.start()?;
            }
            Self::LostDisk => {
                context.harness.node_mut(node)?.kill()?;
                context.harness.wipe(node)?;
                context.harness.node_mut(node)?.start()?;
            }
            Self::Cut { to, from } => {
                for (sender, receiver) in links(node, to, from) {
                    network.cut(&*context.host(sender)?, &*context.host(receiver)?)?;
                }
            }
            Self::Rejected => host.reject_all()?,
            Self::Delayed { delay_ms, jitter_ms } => {
                delay_line = Some(network.delay_line(host, *delay_ms, *jitter_ms).await?);
            }
            Self::Thin { kbit } => network.throttle(&host, *kbit)?,
            Self::Lossy { percent } => network.lose(&host, *percent)?,
            Self::LossyInbound { percent } => network.lose_inbound(&host, *percent)?,
            Self::ThinInbound { kbit } => network.throttle_inbound(&host, *kbit)?,
            Self::Policed { kbit } => network.police(&host, *kbit)?,
            Self::Flapping { outage_ms } => shell = Some(network.flap(&host, f32::from(*outage_ms) / 1e3)?),
            Self::SmallMtu => network.set_mtu(&host, Some(1_220))?,
            Self::SlowDisk => shell = Some(host.disk.slow_down()?),
            Self::ReadOnlyDisk => host.disk.refuse_writes()?,
            Self::Starved => shell = Some(Lasting::starve(pid.context("the node does not run")?)?),
        }
        Ok(Injected {
            node,
            fault: self,
            file,
            shell,
            delay_line,
        })
    }
}

impl Injected {
    /// Ends the fault, as an operator would.
    pub(super) async fn heal(self, context: &mut Context<'_>) -> anyhow::Result<()> {
        let node = self.node;
        match &self.fault {
            Fault::Killed => context.harness.node_mut(node)?.start()?,
            Fault::Suspended => context.harness.node(node)?.resume()?,
            Fault::ReadOnlyDisk => {
                if context.harness.node_mut(node)?.is_running() {
                    context.harness.node_mut(node)?.kill()?;
                }
                self.heal_host(context)?;
                context.harness.node_mut(node)?.start()?;
            }
            // One damaged file must heal without a command.
            Fault::Damaged(..) => anyhow::ensure!(
                context.harness.node_mut(node)?.is_running(),
                "node {node} has ended because of {:?}",
                self.file
            ),
            Fault::LostDisk => {
                context.problem(node, "instance-differs").await?;
                members::replace(context, node).await?;
            }
            _ => self.heal_host(context)?,
        }
        Ok(())
    }

    /// Ends a fault of the host or of its links.
    pub(super) fn heal_host(self, context: &Context<'_>) -> anyhow::Result<()> {
        let node = self.node;
        let network = context.network()?;
        let host = context.host(node)?;
        match &self.fault {
            Fault::Cut { to, from } => {
                for (sender, receiver) in links(node, to, from) {
                    network.mend(&*context.host(sender)?, &*context.host(receiver)?)?;
                }
            }
            Fault::Rejected => host.accept_all()?,
            Fault::Thin { .. } | Fault::ThinInbound { .. } | Fault::Policed { .. } => {
                network.unthrottle(&host)?
            }
            Fault::Lossy { .. } | Fault::LossyInbound { .. } => network.stop_losing(&host)?,
            Fault::SmallMtu => network.set_mtu(&host, None)?,
            Fault::ReadOnlyDisk => host.disk.mount_again()?,
            _ => drop((self.shell, self.delay_line)),
        }
        Ok(())
    }
}

/// Sender and receiver of each cut link of `node`.
fn links(node: NodeId, to: &[NodeId], from: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let outgoing = to.iter().map(|other| (node, *other));
    outgoing.chain(from.iter().map(|other| (*other, node))).collect()
}

impl Damage {
    /// Damages a file below `data_dir`, and returns its path. Half of all damages hit the log.
    fn apply(self, data_dir: PathBuf, chance: u64) -> anyhow::Result<PathBuf> {
        let chance = usize::try_from(chance)?;
        let mut files = files_below(data_dir)?;
        if chance % 2 == 0 {
            files.retain(|file| file.file_stem().is_some_and(|stem| stem == "log"));
        }
        let file = files.get(chance / 2 % files.len().max(1));
        let file = file.context("the data directory has no such file")?;
        let mut bytes = fs::read(file)?;
        // The journal is preallocated, so most of its bytes are unused.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
        let at = (chance >> 16) % used;
        match self {
            Self::FlippedBit => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1),
            Self::ZeroedPage => {
                let page = bytes.iter_mut().skip(at / PAGE * PAGE).take(PAGE);
                page.for_each(|byte| *byte = 0);
            }
            Self::CutShort => bytes.truncate(at),
            Self::Deleted => {
                fs::remove_file(file)?;
                return Ok(file.clone());
            }
        }
        fs::write(file, bytes)?;
        Ok(file.clone())
    }
}

/// Files with content below `dir`, sorted.
fn files_below(dir: PathBuf) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(path)?);
        } else if path.metadata()?.len() > 0 {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
