//! Fuzz targets of the replicated state of the cluster: its commands, and its snapshots.

use std::{io, sync::Arc};

use anyhow::{Context as _, Result};
use rivven_cluster_metadata::{
    machine::{ClusterCommand, ClusterState},
    op::Op,
    published::Published,
};
use rivven_raft::{ApplyCtx, StateMachine, features::RIVVEN_LEVEL, keys::KvCommand};

use super::{golden, interface::Target};

type Image = <ClusterState as StateMachine>::Snapshot;

/// Index and log time of the first command, which are later than those of the golden backup.
const FIRST_INDEX: u64 = 1_000;
const FIRST_TIME_MS: u64 = 1_900_000_000_000;

/// Commands that follow one another, for a cluster with keys, topics and states.
pub(super) struct Commands {
    start: Vec<u8>,
    valid: Vec<Vec<u8>>,
}

impl Commands {
    pub(super) fn new() -> Result<Self> {
        let encode = |command| {
            postcard::to_vec(&ClusterCommand {
                ops: vec![Op::Kv(command)],
            })
        };
        let commands = [
            KvCommand::put("key/0", "value"),
            KvCommand::GrantLease { ttl_ms: 5_000 },
            KvCommand::delete("key/1"),
        ];
        let mut valid = commands.into_iter().map(encode).collect::<Result<Vec<_>, _>>()?;
        valid.push(valid.concat());
        Ok(Self {
            start: golden_snapshot()?,
            valid,
        })
    }
}

impl Target for Commands {
    fn corpus(&self) -> Vec<Vec<u8>> {
        self.valid.clone()
    }

    fn feed(&mut self, mut input: &[u8]) -> bool {
        let Ok(mut state) = restore(&self.start) else {
            return false;
        };
        let mut context = ApplyCtx::new(FIRST_INDEX, 9);
        context.log_time_ms = FIRST_TIME_MS;
        context.rivven_level = RIVVEN_LEVEL;
        while let Ok((command, rest)) = postcard::take_from_bytes::<ClusterCommand>(input) {
            // The leader appends only a command that passes this check.
            if ClusterState::check(&command).is_ok() {
                state.apply(&context, command);
                state.tick(&context);
                state.batch_applied(context.log_index);
            }
            context.log_index += 1;
            context.log_time_ms += 1_000;
            input = rest;
        }
        survives_a_restart(&state)
    }
}

/// Encoded snapshot, without the checksums of its file.
pub(super) struct Snapshot {
    valid: Vec<u8>,
}

impl Snapshot {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            valid: golden_snapshot()?,
        })
    }
}

impl Target for Snapshot {
    fn corpus(&self) -> Vec<Vec<u8>> {
        vec![self.valid.clone()]
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        restore(input).ok().is_none_or(|state| survives_a_restart(&state))
    }
}

/// Whether the snapshot of `state` can be read, and gives a state with the same snapshot.
fn survives_a_restart(state: &ClusterState) -> bool {
    let Ok(saved) = encode(&state.snapshot()) else {
        return false;
    };
    let again = restore(&saved).and_then(|restored| encode(&restored.snapshot()));
    again.is_ok_and(|again| again == saved)
}

fn restore(mut snapshot: &[u8]) -> io::Result<ClusterState> {
    let mut state = ClusterState::new(Arc::new(Published::new()));
    state.restore(ClusterState::decode_snapshot(&mut snapshot)?);
    Ok(state)
}

fn encode(image: &Image) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(image, &mut bytes)?;
    Ok(bytes)
}

fn golden_snapshot() -> Result<Vec<u8>> {
    let mut files = golden::files(golden::BACKUPS, |path| path == "cluster.backup")?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, files.pop().context("the listing has no backup")?.bytes)?;
    let (_, image) = rivven_raft::internal::read_backup::<ClusterState>(file.path())?;
    Ok(encode(&image)?)
}
