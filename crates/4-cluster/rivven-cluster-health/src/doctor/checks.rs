//! Judges the measurements of all nodes. A pure function of them and the time.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster_runtime::{HealthState, ProblemKind, shell_quoted};
use rivven_types::{
    Code, NodeId, codes,
    internal::{ShellCommand, millis},
};

use super::measure::Measurements;
use crate::{
    ClusterHealth, HealthFinding,
    cluster_health::{Credentials, Difference, Users, certificate_finding, differences, nodes, remaining},
};

/// Clock difference from which on a clock counts as wrong, in milliseconds.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// Number of packets from which on their loss says something.
const MIN_PACKETS: u64 = 200;

type Answers = BTreeMap<NodeId, Result<Measurements, String>>;

/// Results of all checks: the faults of each, or what was measured if there are none.
pub(super) fn of(answers: &Answers, users: &Users, now_s: u64) -> Vec<HealthFinding> {
    let measured: BTreeMap<NodeId, &Measurements> = answers
        .iter()
        .filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)))
        .collect();
    let measured = Measured(measured);
    let mut checks = unmeasured(answers);
    checks.extend(measured.unreached());
    checks.extend(measured.disks());
    checks.extend(measured.file_systems());
    checks.extend(measured.backup_dirs());
    checks.extend(measured.round_trips());
    checks.extend(measured.packet_loss());
    checks.extend(measured.clocks());
    checks.extend(measured.buffers());
    checks.extend(measured.certificates(users, now_s));
    let exposures = measured.each(|node, measured| (node, measured.exposure.clone()));
    checks.extend(super::exposure::notes(&exposures));
    checks.extend(measured.names());
    checks.extend(measured.settings());
    checks
}

/// Fault if gossip is blocked. Gossip probes its port all the time, so the verdict already has that measurement.
pub(super) fn gossip(health: ClusterHealth) -> Option<HealthFinding> {
    let mut findings = health.findings.into_iter();
    let blocked = findings.find(|found| found.kind() == Some(ProblemKind::GossipBlocked))?;
    let fault = fault(
        codes::GOSSIP,
        HealthState::Degraded,
        &blocked.nodes,
        blocked.title,
    );
    let machines = nodes(&blocked.nodes);
    Some(
        fault
            .message(blocked.message)
            .command("nft list ruleset")
            .run_on(machines),
    )
}

fn unmeasured(answers: &Answers) -> Vec<HealthFinding> {
    let silent = answers
        .iter()
        .filter_map(|(node, answer)| Some((*node, answer.as_ref().err()?)));
    let findings = silent.map(|(node, cause)| {
        let title = format!("node {node} was not measured: {cause}");
        fault(codes::MEASUREMENTS, HealthState::Degraded, &[node], title)
            .message("It is down, or another diagnosis is under way.")
            .command("rivven-node status")
    });
    findings.collect()
}

fn fault(code: Code, state: HealthState, nodes: &[NodeId], title: String) -> HealthFinding {
    HealthFinding::new(code.as_str(), state, nodes, title)
}

/// Passed check with its measured values.
fn passed(code: Code, title: String) -> HealthFinding {
    HealthFinding::new(code.as_str(), HealthState::Healthy, &[], title)
}

/// The faults of a check, or its passed result.
fn or_passed(faults: Vec<HealthFinding>, code: Code, title: String) -> Vec<HealthFinding> {
    if faults.is_empty() {
        vec![passed(code, title)]
    } else {
        faults
    }
}

struct Measured<'a>(BTreeMap<NodeId, &'a Measurements>);

impl Measured<'_> {
    fn each<T>(&self, text: impl Fn(NodeId, &Measurements) -> T) -> Vec<T> {
        self.0
            .iter()
            .map(|(node, measured)| text(*node, measured))
            .collect()
    }

    /// Synced writes against the election timeout: votes and entries are synced before they are acknowledged.
    fn disks(&self) -> Vec<HealthFinding> {
        let slow = self.each(|node, measured| {
            let disk = &measured.disk;
            let fault = |title| fault(codes::DISK_SYNC, HealthState::Degraded, &[node], title);
            if let Some(failure) = disk.failure.as_ref().filter(|_| disk.hangs) {
                let title = format!("the disk of node {node} does not answer: {failure}");
                let message = "Repair or replace the disk. The kernel's log on that machine may tell the cause.";
                return Some(fault(title).message(message).command("dmesg"));
            }
            if let Some(failure) = &disk.failure {
                let title = format!("node {node} cannot write to its data directory: {failure}");
                let message = "Check that the data directory exists, belongs to the user of the node, and has space, inodes and quota left.";
                return Some(fault(title).message(message).command("df -h"));
            }
            let is_slow =
                disk.median_us / 250 > disk.election_timeout_ms || disk.max_us / 1_000 > disk.election_timeout_ms;
            is_slow.then(|| {
                let median = millis(disk.median_us);
                let max = millis(disk.max_us);
                let title = format!("the disk of node {node} needs {median} for a sync, and up to {max}");
                fault(title)
                    .message(format!(
                        "With an election timeout of {} ms, a busy disk causes elections. Use a faster disk, or raise \
                         `raft.election_timeout_min_ms` and `raft.election_timeout_max_ms` on all nodes.",
                        disk.election_timeout_ms
                    ))
                    .command("rivven-node config check FILE")
            })
        });
        let times = self.each(|node, measured| {
            let median = millis(measured.disk.median_us);
            let max = millis(measured.disk.max_us);
            format!("node {node} {median} (at most {max})")
        });
        let timeouts = self.each(|_, measured| measured.disk.election_timeout_ms);
        let timeout = timeouts.into_iter().min().unwrap_or_default();
        let title = format!("disk sync: {}; election timeout {timeout} ms", times.join(", "));
        or_passed(slow.into_iter().flatten().collect(), codes::DISK_SYNC, title)
    }

    /// One line for all nodes whose volumes are alike.
    fn file_systems(&self) -> Vec<HealthFinding> {
        let mut alike = BTreeMap::<(String, bool), Vec<NodeId>>::new();
        for (node, measured) in &self.0 {
            for (volume, subject) in measured.volumes.iter().zip(["data directory", "records"]) {
                let text = format!("{subject} on {}", volume.describe());
                alike
                    .entry((text, volume.lacks_inodes()))
                    .or_default()
                    .push(*node);
            }
        }
        let mut checks = Vec::new();
        for ((text, lacks_inodes), ids) in alike {
            let title = format!("{}: {text}", nodes(&ids));
            checks.push(match lacks_inodes {
                true => fault(codes::FILE_SYSTEM, HealthState::Degraded, &ids, title)
                    .message("The node can create no further files. Remove other files from the volume, or enlarge it.")
                    .command("df -i")
                    .run_on(nodes(&ids)),
                false => passed(codes::FILE_SYSTEM, title),
            });
        }
        checks
    }

    fn backup_dirs(&self) -> Vec<HealthFinding> {
        let checks = self.each(|node, measured| {
            let dir = measured.backup_dir.as_ref()?;
            let subject = format!("backup directory {} of node {node}", dir.path);
            let Some(failure) = &dir.failure else {
                let room = dir.free_bytes.map_or_else(
                    || "its size is unknown, so nothing warns before it is full".to_owned(),
                    |free| format!("{} MiB are free for backups", free >> 20),
                );
                return Some(passed(codes::BACKUP_DIRECTORY, format!("{subject}: writes, locks and renames work; {room}")));
            };
            let title = format!("the {subject} is unusable: {failure}");
            let message = "Mount or repair the volume, and let the user of the node write there. A mounted bucket cannot \
                           append or lock: save to a disk, and copy from there with `backup.copy_program`.";
            let fault = fault(codes::BACKUP_DIRECTORY, HealthState::Degraded, &[node], title).message(message);
            Some(fault.command(format!("ls -ld {}", shell_quoted(&dir.path))).run_on(nodes(&[node])))
        });
        checks.into_iter().flatten().collect()
    }

    /// Peers that a node needs to found or join a cluster.
    fn unreached(&self) -> Vec<HealthFinding> {
        let faults = self.0.iter().flat_map(|(node, measured)| {
            measured.unreached.iter().map(move |(addr, cause)| {
                let title = format!("node {node} is in no cluster yet, and does not reach {addr}: {cause}");
                fault(codes::PEERS, HealthState::Degraded, &[*node], title)
                    .message("Start the node there. If it runs, let UDP pass to this port in both directions: TCP is not enough.")
                    .command("ss -lunp")
                    .run_on(addr.clone())
            })
        });
        faults.collect()
    }

    fn round_trips(&self) -> Vec<HealthFinding> {
        let mut faults = Vec::new();
        let mut pairs = Vec::new();
        for (node, measured) in &self.0 {
            let limit_ms = measured.max_round_trip_ms.unwrap_or(measured.disk.heartbeat_ms);
            for (peer, path) in &measured.peers {
                let median = millis(path.median_us);
                let max = millis(path.max_us);
                // Each pair is measured from both sides.
                if node < peer || !self.0.contains_key(peer) {
                    pairs.push(format!("{node}-{peer} {median}"));
                }
                let title = if path.unanswered > 0 {
                    let unanswered = path.unanswered;
                    let calls = path.calls;
                    format!("node {peer} left {unanswered} of {calls} calls of node {node} unanswered")
                } else if path.median_us / 1_000 > limit_ms {
                    format!("a call from node {node} to node {peer} takes {median}, and up to {max}")
                } else {
                    continue;
                };
                let fault = fault(codes::ROUND_TRIPS, HealthState::Degraded, &[*node, *peer], title);
                faults.push(
                    fault
                        .message(format!(
                            "The election timeout allows round trips of up to {limit_ms} ms. Repair the network between the \
                             two nodes, which must pass UDP, or set `profile: wan` on all nodes if they are far apart."
                        ))
                        .command("rivven-node config check FILE"),
                );
            }
        }
        let title = match pairs.is_empty() {
            true => "round trips: there is one node".to_owned(),
            false => format!("round trips: {}", pairs.join(", ")),
        };
        or_passed(faults, codes::ROUND_TRIPS, title)
    }

    fn packet_loss(&self) -> Vec<HealthFinding> {
        let mut faults = Vec::new();
        let mut all_sent = 0_u64;
        let mut all_lost = 0_u64;
        for (node, measured) in &self.0 {
            for (peer, path) in &measured.peers {
                let sent = path.sent_packets;
                let lost = path.lost_packets;
                all_sent = sent.saturating_add(all_sent);
                all_lost = lost.saturating_add(all_lost);
                if sent < MIN_PACKETS || lost <= sent / 100 {
                    continue;
                }
                let title = format!("{lost} of {sent} packets from node {node} to node {peer} were lost");
                let fault = fault(codes::PACKET_LOSS, HealthState::Degraded, &[*node, *peer], title);
                let message = "Look for an overloaded link or machine, and for small socket buffers.";
                faults.push(fault.message(message).command(RAISE_BUFFERS));
            }
        }
        let title = format!("packet loss: {all_lost} of {all_sent} packets");
        or_passed(faults, codes::PACKET_LOSS, title)
    }

    fn clocks(&self) -> Vec<HealthFinding> {
        let mut largest = 0;
        let mut off: BTreeMap<NodeId, (usize, i64)> = BTreeMap::new();
        for (node, measured) in &self.0 {
            for (peer, path) in &measured.peers {
                let Some(ahead) = path.ahead_ms else { continue };
                largest = largest.max(ahead.unsigned_abs());
                if ahead.unsigned_abs() > MAX_CLOCK_DIFFERENCE_MS {
                    off.entry(*node).or_insert((0, ahead)).0 += 1;
                    off.entry(*peer).or_insert((0, ahead.saturating_neg())).0 += 1;
                }
            }
        }
        // The node that most pairs have in common has the wrong clock.
        let most = off.values().map(|(pairs, _)| *pairs).max();
        let wrong = off.into_iter().filter(|(_, (pairs, _))| Some(*pairs) == most);
        let faults = wrong.map(|(node, (_, ahead))| {
            let direction = if ahead > 0 { "ahead of" } else { "behind" };
            let title = format!(
                "the clock of node {node} is {} ms {direction} others",
                ahead.unsigned_abs()
            );
            fault(codes::CLOCK_OFFSETS, HealthState::Degraded, &[node], title)
                .message(
                    "Certificates and join tokens are checked against the clock. Keep it correct with NTP.",
                )
                .command("timedatectl set-ntp true")
                .run_on(format!("node {node}"))
        });
        let title = format!("clock offsets: at most {largest} ms");
        or_passed(faults.collect(), codes::CLOCK_OFFSETS, title)
    }

    /// Small buffers are common and matter under load only, so they are worth a note.
    fn buffers(&self) -> Vec<HealthFinding> {
        let small = self.0.iter().filter(|(_, measured)| {
            let (wanted, receive, send) = measured.buffers;
            receive.min(send) < wanted
        });
        let small: Vec<NodeId> = small.map(|(node, _)| *node).collect();
        let smallest = self.each(|_, measured| measured.buffers.1.min(measured.buffers.2) >> 10);
        let smallest = smallest.into_iter().min().unwrap_or_default();
        let title = format!("UDP buffers: {smallest} KiB");
        if small.is_empty() {
            return vec![passed(codes::UDP_BUFFERS, title)];
        }
        let title = format!("{title} on {}, 4096 KiB are wanted", nodes(&small));
        vec![
            fault(codes::UDP_BUFFERS, HealthState::Healthy, &small, title)
                .message("Under load, packets are lost while the program is not scheduled.")
                .command(RAISE_BUFFERS)
                .run_on(nodes(&small)),
        ]
    }

    fn certificates(&self, users: &Users, now_s: u64) -> Vec<HealthFinding> {
        let has_issuer = self.0.values().any(|measured| measured.certificate.issues);
        let of_nodes =
            self.each(|node, measured| certificate_finding(node, measured.certificate, now_s, has_issuer));
        let authorities = self
            .0
            .iter()
            .map(|(node, measured)| (*node, &measured.authorities[..]));
        let others = Credentials::new(authorities, users);
        let faults = of_nodes.into_iter().flatten().chain(others.findings(now_s));
        let faults = faults.map(|found| HealthFinding {
            code: "certificates".to_owned(),
            ..found
        });
        let ends = self.each(|node, measured| (measured.certificate.until_s, nodes(&[node])));
        let first = ends
            .into_iter()
            .chain(others.ends(now_s))
            .min_by_key(|(until_s, _)| *until_s);
        let title = first.map(|(until_s, holder)| {
            let left = remaining(until_s.saturating_sub(now_s));
            format!("certificates: the first expires in {left} ({holder})")
        });
        or_passed(faults.collect(), codes::CERTIFICATES, title.unwrap_or_default())
    }

    fn names(&self) -> Vec<HealthFinding> {
        let mut faults = Vec::new();
        let mut names = BTreeSet::new();
        for (node, measured) in &self.0 {
            for (name, found) in &measured.names {
                names.insert(name);
                let Err(cause) = found else { continue };
                let title = format!("{name} does not resolve on node {node}: {cause}");
                let host = name.rsplit_once(':').map_or(name.as_str(), |(host, _)| host);
                faults.push(
                    fault(codes::NAME_RESOLUTION, HealthState::Degraded, &[*node], title)
                        .message("The node finds no peer there after a restart. Correct the name or the name server.")
                        .command(ShellCommand::new("getent hosts").operand(host).to_string())
                        .run_on(format!("node {node}")),
                );
            }
        }
        let title = match names.len() {
            0 => "name resolution: only IP addresses are configured".to_owned(),
            count => format!("name resolution: {count} of {count} names"),
        };
        or_passed(faults, codes::NAME_RESOLUTION, title)
    }

    fn settings(&self) -> Vec<HealthFinding> {
        let all = self.0.iter().map(|(node, measured)| (*node, &measured.settings));
        let compared = all.clone().map(|(_, settings)| settings.len()).max();
        let title = format!(
            "settings: {} are equal on all nodes",
            compared.unwrap_or_default()
        );
        let faults = differences(all)
            .into_iter()
            .map(|Difference { text, fewest, .. }| {
                fault(codes::SETTINGS, HealthState::Degraded, &fewest, text)
                    .message("Configure the same value on all nodes, and restart those that change.")
                    .command("rivven-node config check FILE")
                    .run_on(nodes(&fewest))
            });
        or_passed(faults.collect(), codes::SETTINGS, title)
    }
}

/// Command that allows larger socket buffers.
const RAISE_BUFFERS: &str = "sysctl -w net.core.rmem_max=4194304 net.core.wmem_max=4194304";
