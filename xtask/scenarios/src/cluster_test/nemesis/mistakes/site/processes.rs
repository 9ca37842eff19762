//! [`Processes`]: the nodes of a trial, and their limits.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::PermissionsExt as _,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use operator_scenarios::{Standing, program::SMALL_MEMORY};
use rivven_cluster::{ClusterConfig, NodeId};
use rivven_node::harness::{Harness, HarnessOptions, NodeProcess, STOP_GRACE};

use crate::cluster_test::{
    hosts::Network,
    nemesis::node::{FOR_EXHAUSTION, STANDING},
};

/// A node takes half of its `RLIMIT_DATA` for its memory, since that limit counts unused addresses too.
const ADDRESSES_PER_BYTE: u64 = 2;

pub(super) struct Processes {
    /// Second process with the id of a member.
    clone: Option<NodeProcess>,
    pub(super) harness: Harness,
    /// Nodes that were started and not stopped since, with the length of their log before that start.
    started: BTreeMap<NodeId, usize>,
    without_descriptors: BTreeSet<NodeId>,
}

impl Processes {
    /// Creates hosts and configurations. For an exhaustion the nodes get little memory.
    pub(super) fn new(network: &Network, is_for_exhaustion: bool, keep: bool) -> Result<Self> {
        let program = std::env::current_exe()?;
        let mut options = HarnessOptions::new(&program);
        options.keep = keep;
        // Long timeouts, so that unoptimised nodes on a busy machine have no faults but those of the trial.
        options.election_timeout_ms = (1000, 1500);
        options.protocol_period_ms = 1000;
        options.suspect_timeout_ms = 5000;
        let mut harness = Harness::prepare_on(Box::new(network.clone()), options)?;
        if is_for_exhaustion {
            let script = harness.dir().join("small-node");
            let kib = (ADDRESSES_PER_BYTE * SMALL_MEMORY) >> 10;
            let program = program.display();
            fs::write(
                &script,
                format!("#!/bin/sh\nulimit -S -d {kib}\n{FOR_EXHAUSTION}=1 exec '{program}' \"$@\"\n"),
            )?;
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
            for node in harness.ids() {
                harness.node_mut(node)?.set_binary(&script);
            }
        }
        Ok(Self {
            clone: None,
            harness,
            started: BTreeMap::new(),
            without_descriptors: BTreeSet::new(),
        })
    }

    pub(super) fn start(&mut self, node: NodeId) -> Result<()> {
        if self.started.contains_key(&node) {
            return Ok(());
        }
        let process = self.harness.node_mut(node)?;
        self.started
            .insert(node, process.log_text().unwrap_or_default().len());
        process.start()
    }

    /// Stops those of `nodes` that run, at the same time: with SIGKILL if `is_crash`, otherwise with SIGTERM.
    pub(super) async fn stop(&mut self, nodes: &[NodeId], is_crash: bool) -> Result<()> {
        let mut running = Vec::new();
        for node in nodes {
            self.started.remove(node);
            self.without_descriptors.remove(node);
            let process = self.harness.node_mut(*node)?;
            if process.is_running() {
                match is_crash {
                    true => process.signal_kill().map(drop)?,
                    false => process.signal_stop()?,
                }
                running.push(*node);
            }
        }
        for node in running {
            self.harness.node_mut(node)?.wait_exit(STOP_GRACE).await?;
        }
        Ok(())
    }

    pub(super) fn suspend(&mut self, node: NodeId, is_suspended: bool) -> Result<()> {
        let process = self.harness.node_mut(node)?;
        match is_suspended {
            _ if !process.is_running() => Ok(()),
            true => process.pause(),
            false => process.resume(),
        }
    }

    /// Latest standing that the node has printed. A process that has ended without one has crashed.
    pub(super) fn standing(&mut self, node: NodeId) -> Result<Standing> {
        let Some(&start) = self.started.get(&node) else {
            return Ok(Standing::Off);
        };
        let process = self.harness.node_mut(node)?;
        let is_running = process.is_running();
        let log = process.log_text()?;
        let mut lines = log.get(start..).unwrap_or_default().lines().rev();
        let printed = lines.find_map(|line| serde_json::from_str(line.strip_prefix(STANDING)?).ok());
        let standing = printed.unwrap_or(Standing::Off);
        ensure!(
            is_running || matches!(standing, Standing::Ended(_)),
            "node {node} has ended without a reason"
        );
        Ok(standing)
    }

    /// Starts `clone` with the configuration of its original.
    pub(super) fn start_clone(&mut self, clone: NodeProcess) -> Result<()> {
        let mut config =
            ClusterConfig::from_yaml_file(&self.harness.node(clone.spec().node_id)?.spec().config)?;
        config.data_dir = Some(clone.spec().data_dir.clone());
        fs::write(&clone.spec().config, config.to_yaml())?;
        self.clone.insert(clone).start()
    }

    pub(super) fn stop_clone(&mut self) -> bool {
        self.clone.take().is_some()
    }

    pub(super) fn exhaust_descriptors(&mut self, node: NodeId, is_exhausted: bool) -> Result<()> {
        // A new descriptor must be below the limit, and the standard streams have the first three.
        self.set_limit(node, "nofile", if is_exhausted { 3 } else { 1_024 })?;
        match is_exhausted {
            true => self.without_descriptors.insert(node),
            false => self.without_descriptors.remove(&node),
        };
        Ok(())
    }

    pub(super) fn lacks_descriptors(&self, node: NodeId) -> bool {
        self.without_descriptors.contains(&node)
    }

    pub(super) fn set_memory(&self, node: NodeId, bytes: u64) -> Result<()> {
        self.set_limit(node, "data", ADDRESSES_PER_BYTE * bytes)
    }

    /// Peak of the resident memory, without the pages of the program's file.
    pub(super) fn peak_memory(&self, node: NodeId) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(node)?))?;
        let kib = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let number = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
            number.with_context(|| format!("node {node} has ended"))
        };
        Ok(kib("VmHWM:")?.saturating_sub(kib("RssFile:")?) << 10)
    }

    /// Sets a soft limit of the running process.
    fn set_limit(&self, node: NodeId, resource: &str, value: u64) -> Result<()> {
        let mut prlimit = Command::new("prlimit");
        prlimit
            .arg(format!("--pid={}", self.pid(node)?))
            .arg(format!("--{resource}={value}:"));
        ensure!(prlimit.status()?.success(), "cannot set a limit of node {node}");
        Ok(())
    }

    fn pid(&self, node: NodeId) -> Result<u32> {
        self.harness.node(node)?.pid().context("the node does not run")
    }
}
