//! Tests of running groups, each with its own network and usually its own disks. One binary for all of them,
//! because every binary links the whole stack.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

/// Methods for the snapshots of a state machine whose state is the number `self.0`.
macro_rules! snapshot_of_number {
    () => {
        type Snapshot = u64;
        fn snapshot(&self) -> u64 {
            self.0
        }
        fn encode_snapshot(snapshot: &u64, out: &mut dyn std::io::Write) -> std::io::Result<()> {
            out.write_all(&snapshot.to_le_bytes())
        }
        fn decode_snapshot(input: &mut dyn std::io::Read) -> std::io::Result<u64> {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes)?;
            Ok(u64::from_le_bytes(bytes))
        }
        fn restore(&mut self, snapshot: u64) {
            self.0 = snapshot;
        }
    };
}

#[path = "../common/mod.rs"]
mod common;

mod backup;
mod bounds;
mod defragment;
mod durable;
mod elections;
mod failures;
mod founding;
mod full_disk;
mod leases;
mod life;
mod links;
mod machine;
mod membership;
mod priorities;
mod proposals;
mod quiet;
mod quorum;
mod recover;
mod stages;
mod stalls;
mod system;
mod transport;
mod upgrades;
