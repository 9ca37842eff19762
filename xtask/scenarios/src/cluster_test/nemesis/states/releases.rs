//! Programs with the states of the examples. In the second release transfers have a fee, and two states have a new field.

use std::{
    io::{Read, Write},
    path::{Path, PathBuf},
};

use rivven_cluster::{Cluster, ClusterConfig, StartError};
use rivven_state::{BoxError, DiskState, Encoded, Messages, StateBuilder, prelude::*};
use serde::{Deserialize, Serialize};

pub(crate) use super::examples::{
    bank::Bank,
    ledger::{Ledger, Transfer},
};
use super::{
    examples::queue::{self, Job, Queue, dead_letters},
    jobs::DEAD_LETTER,
    queue_2::{self, CountingQueue},
};

/// Account that can always pay.
pub const MINT: &str = "mint";

/// Program with the states `bank`, `ledger` and `jobs`. The harness passes fixed arguments, so its file name selects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    First,
    Second,
}

impl Release {
    /// Release that this process was started as.
    pub fn of_process() -> Option<Self> {
        let program = PathBuf::from(std::env::args_os().next()?);
        [Self::First, Self::Second]
            .into_iter()
            .find(|release| program.ends_with(release.name()))
    }

    /// Creates the program in `dir`, as a link to this one.
    pub fn install(self, dir: &Path) -> std::io::Result<PathBuf> {
        let link = self.program(dir);
        std::os::unix::fs::symlink(std::env::current_exe()?, &link).map(|()| link)
    }

    /// Path of the program that was installed in `dir`.
    pub fn program(self, dir: &Path) -> PathBuf {
        dir.join(self.name())
    }

    pub async fn start(self, config: ClusterConfig) -> Result<Cluster, StartError> {
        self.builder(config).start().await
    }

    /// Builder of a node with the states of this release.
    pub fn builder(self, config: ClusterConfig) -> StateBuilder {
        let builder = Cluster::builder(config);
        let bank = Bank([(MINT.into(), u64::MAX / 2)].into());
        match self {
            Self::First => builder
                .state("bank", bank)
                .disk_state("ledger", Ledger::open)
                .state("jobs", Queue::default())
                .effects("jobs", dead_letters, async |job, run| {
                    report(&job).map(|()| queue::Command::Reported(run.id))
                }),
            Self::Second => builder
                .state("bank", WithFee { bank, accounts: 0 })
                .disk_state("ledger", |dir| Ledger::open(dir).map(LedgerWithFee))
                .state("jobs", CountingQueue::default())
                .effects(
                    "jobs",
                    |state: &CountingQueue, most| dead_letters(&state.queue, most),
                    async |job, run| report(&job).map(|()| queue_2::Command::Reported(run.id)),
                ),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::First => "states-1",
            Self::Second => "states-2",
        }
    }
}

/// Prints a dead letter with one write, so that no line of the log comes between its parts.
fn report(job: &Job) -> Result<(), BoxError> {
    let line = format!("{DEAD_LETTER}{}\n", job.body);
    Ok(std::io::stdout().write_all(line.as_bytes())?)
}

/// Bank whose command has a further field: a fee that the mint pays to the account `fees`.
#[derive(Serialize, Deserialize)]
pub(super) struct WithFee {
    bank: Bank,
    /// Number of accounts at the upgrade, which each node finds at another command.
    accounts: usize,
}

impl State for WithFee {
    type Command = (String, String, u64, u64);
    type Answer = bool;
    type Query = String;
    type Reply = u64;

    const VERSION: u32 = 2;

    fn apply(&mut self, (from, to, cents, fee): Self::Command) -> bool {
        self.bank.apply((from, to, cents)) && (fee == 0 || self.bank.apply((MINT.into(), "fees".into(), fee)))
    }

    fn query(&self, account: String) -> u64 {
        self.bank.query(account)
    }

    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        let bank: Bank = old.decode()?;
        let accounts = bank.0.len();
        Ok(Self { bank, accounts })
    }

    fn upgrade_command(old: Encoded<'_>) -> Result<Self::Command, BoxError> {
        old.decode().map(|(from, to, cents)| (from, to, cents, 0))
    }
}

/// The same for the ledger.
pub(super) struct LedgerWithFee(Ledger);

impl Messages for LedgerWithFee {
    type Command = (Transfer, u64);
    type Answer = bool;
    type Query = String;
    type Reply = u64;

    const VERSION: u32 = 2;

    fn upgrade_command(old: Encoded<'_>) -> Result<Self::Command, BoxError> {
        Ok((old.decode()?, 0))
    }
}

impl DiskState for LedgerWithFee {
    type Image = <Ledger as DiskState>::Image;

    fn mark(&self) -> Result<Option<Vec<u8>>, BoxError> {
        self.0.mark()
    }

    fn apply(&mut self, commands: Vec<Self::Command>, mark: &[u8]) -> Result<Vec<bool>, BoxError> {
        let mut transfers = Vec::new();
        let mut places = Vec::new();
        for (payment, fee) in commands {
            places.push(transfers.len());
            transfers.push(payment);
            transfers.extend((fee > 0).then(|| transfer(MINT, "fees", fee)));
        }
        let answers = self.0.apply(transfers, mark)?;
        Ok(places
            .into_iter()
            .filter_map(|place| answers.get(place).copied())
            .collect())
    }

    fn sync(&self) -> Result<(), BoxError> {
        self.0.sync()
    }

    fn query(&self, account: String) -> Result<u64, BoxError> {
        self.0.query(account)
    }

    fn image(&self) -> Result<Self::Image, BoxError> {
        self.0.image()
    }

    fn write_image(image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError> {
        Ledger::write_image(image, out)
    }

    fn read_image(&mut self, version: u32, input: &mut dyn Read) -> Result<(), BoxError> {
        self.0.read_image(version, input)
    }
}

pub(crate) fn transfer(from: &str, to: &str, cents: u64) -> Transfer {
    Transfer {
        from: from.into(),
        to: to.into(),
        cents,
        memo: String::new(),
    }
}
