//! Random operations with a fault at each step in turn, compared with the model of the conformance suite.

use std::{
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rivven_cluster::disk::{self, SimulatedFiles};
use rivven_types::internal::SplitMix64;

use super::{REPLICA, with_journal_files};
use crate::{
    LogStore, SegmentStore, StoredLog,
    conformance::{model::Model, operation::Operation},
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    PowerCut,
    Kill,
    /// One call fails without effect.
    Error,
    /// The next sync fails.
    FailedSync,
    /// The next sync of a file fails for lack of space.
    FullAtSync,
    /// Nothing can grow until an operation has failed.
    Full,
    /// Nothing can be written until an operation has failed.
    NoWrites,
}

struct Run {
    disk: SimulatedFiles,
    random: SplitMix64,
    model: Model,
    store: Option<SegmentStore>,
    log: Option<Box<dyn StoredLog>>,
    name: String,
}

impl Run {
    fn new(seed: u64, disk_seed: u64, name: String) -> Self {
        Self {
            disk: SimulatedFiles::mount(disk_seed),
            random: SplitMix64(seed),
            model: Model::default(),
            store: None,
            log: None,
            name,
        }
    }

    /// Opens the replica until that succeeds, and checks it.
    fn recover(&mut self, interrupted: Option<&Operation>, mut after_error: impl FnMut(&mut Self)) {
        self.log = None;
        // An open syncs each file of the journal, and so can fail often.
        let mut attempts = 0..10_000;
        let log = loop {
            match self.open() {
                Ok(log) => break log,
                Err(error) if error.kind() != ErrorKind::InvalidData && attempts.next().is_some() => {}
                Err(error) => panic!("{}: {error}", self.name),
            }
            after_error(self);
        };
        let mark = self.disk.path().join("log/all.incomplete");
        assert!(!disk::exists(&mark).unwrap(), "{}: a false alarm", self.name);
        let verdict = self.model.reopened(&*log, interrupted);
        verdict.unwrap_or_else(|rule| panic!("{}, {interrupted:?}: {rule}", self.name));
        self.log = Some(log);
    }

    fn open(&mut self) -> io::Result<Box<dyn StoredLog>> {
        if self.store.is_none() {
            self.store = Some(
                with_journal_files(SegmentStore::open(self.disk.path().join("log"))?, 600)
                    .with_segment_bytes(1500),
            );
        }
        self.store.as_ref().unwrap().open(REPLICA)
    }

    /// Runs one operation, and returns it if the replica must be opened again.
    fn step(&mut self) -> Option<Operation> {
        let operation = self.model.random_operation(&mut self.random);
        let size = self.log.as_ref().unwrap().size();
        let result = operation.run(self.store.as_ref().unwrap(), REPLICA, &mut self.log);
        let verdict = match (result, &operation) {
            (Ok(()), _) => (self.model).apply(&operation, self.log.as_deref().unwrap(), size),
            (
                Err(error),
                Operation::Append(_) | Operation::AppendShared(_) | Operation::SaveCheckpoint(_),
            ) if error.kind() == ErrorKind::StorageFull => {
                self.heal();
                (self.model).check(self.log.as_deref().unwrap(), &mut self.random)
            }
            (Err(error), _) => {
                assert_ne!(error.kind(), ErrorKind::InvalidData, "{}: {error}", self.name);
                return Some(operation);
            }
        };
        verdict.unwrap_or_else(|rule| panic!("{}, {operation}: {rule}", self.name));
        None
    }

    fn heal(&mut self) {
        self.disk.fail_syncs(0);
        self.disk.make_room();
    }

    fn cut_power(&mut self) {
        self.disk.cut_power();
        (self.log, self.store) = (None, None);
    }
}

/// Returns whether the run has reached the change or sync number `step`, at which the fault happens.
fn run_with(seed: u64, fault: Fault, step: u64) -> bool {
    let mut run = Run::new(seed, step, format!("seed {seed}, {fault:?} at step {step}"));
    let steps = Arc::new(AtomicU64::new(0));
    let disk = run.disk.clone();
    let counted = Arc::clone(&steps);
    // A process that has died changes nothing, until the test starts the next.
    let is_fatal = matches!(fault, Fault::PowerCut | Fault::Kill);
    run.disk.guard_writes(move |_| {
        let number = counted.fetch_add(1, Relaxed);
        match fault {
            _ if is_fatal && number >= step => return Err(io::Error::other("dead")),
            _ if number != step => {}
            Fault::PowerCut | Fault::Kill | Fault::Error => return Err(io::Error::other("refused")),
            Fault::FailedSync => disk.fail_syncs(1),
            Fault::FullAtSync => disk.fail_all_syncs(Some(ErrorKind::StorageFull)),
            Fault::Full => disk.fill(true),
            Fault::NoWrites => disk.refuse_writes_after(Some(0)),
        }
        Ok(())
    });
    let end_fault = |run: &mut Run| {
        run.disk.guard_writes(|_| Ok(()));
        run.heal();
        if fault == Fault::PowerCut {
            run.cut_power();
        } else if fault == Fault::Kill || step.is_multiple_of(2) {
            run.disk.kill();
            (run.log, run.store) = (None, None);
        }
    };
    run.recover(None, end_fault);
    for _ in 0..40 {
        if let Some(operation) = run.step() {
            end_fault(&mut run);
            run.recover(Some(&operation), |run| panic!("{}: does not open", run.name));
            // All that an open has shown must be durable.
            if run.random.happens(0.5) {
                let offsets = run.model.offsets();
                run.cut_power();
                run.recover(None, |run| panic!("{}: does not open", run.name));
                assert_eq!(run.model.offsets(), offsets, "{}", run.name);
            }
        }
    }
    end_fault(&mut run);
    run.cut_power();
    run.recover(None, |run| panic!("{}: does not open", run.name));
    steps.load(Relaxed) > step
}

fn at_every_step(fault: Fault) {
    let seeds = if std::env::var_os("RIVVEN_SWEEPS").is_some() {
        10
    } else {
        1
    };
    for seed in (0..seeds).map(|seed| seed * 10 + fault as u64) {
        let steps = (0..).take_while(|step| run_with(seed, fault, *step)).count();
        assert!(steps > 50, "seed {seed} has only {steps} steps");
    }
}

#[test]
fn power_cut_or_kill_at_every_step_loses_nothing_synced() {
    at_every_step(Fault::PowerCut);
    at_every_step(Fault::Kill);
}

#[test]
fn failed_write_or_sync_at_every_step_loses_nothing_synced() {
    at_every_step(Fault::Error);
    at_every_step(Fault::FailedSync);
    at_every_step(Fault::FullAtSync);
}

#[test]
fn full_disk_at_every_step_loses_nothing() {
    at_every_step(Fault::Full);
    at_every_step(Fault::NoWrites);
}

#[test]
fn faults_during_recovery_lose_nothing_synced() {
    let seeds = if std::env::var_os("RIVVEN_SWEEPS").is_some() {
        1000
    } else {
        50
    };
    for seed in 0..seeds {
        let mut run = Run::new(seed, seed, format!("seed {seed}"));
        let crash = |run: &mut Run| match run.random.below(3) {
            0 => run.cut_power(),
            1 => {
                run.disk.kill();
                (run.log, run.store) = (None, None);
            }
            _ => {}
        };
        disk::create_dir(&run.disk.path().join("log/7-3")).unwrap();
        run.disk.fail_syncs(6);
        run.recover(None, crash);
        for _ in 0..100 {
            let interrupted = run.step();
            if interrupted.is_some() || run.random.happens(0.1) {
                crash(&mut run);
                run.recover(interrupted.as_ref(), crash);
            }
        }
        assert!(run.disk.failed_syncs() > 0);
    }
}
