//! Scenario `states`: the examples of `rivven-state` under the nemesis, and through an upgrade that changes a command and
//! derives fields.

mod examples;
pub(super) mod jobs;
mod queue_2;
pub mod releases;

use std::{process::Command, time::Duration};

use anyhow::{Result, ensure};
use rivven_cluster::{Client, ClusterHealth, Outcome};
use rivven_node::harness::until;
use rivven_state::{Replicated, StateError, prelude::*};

use self::releases::{Bank, Ledger, LedgerWithFee, MINT, Release, WithFee, transfer};
use super::{
    deploy,
    history::{Operation, Value},
};
use crate::cluster_test::{
    context::{Context, STEP_LIMIT},
    output::say,
};

/// Time in which the replicas of a busy state compare themselves.
const COMPARISON_TIME: Duration = Duration::from_secs(13);

/// Number of states: the bank, the ledger and the job queue.
pub(super) const STATES: usize = 3;

/// Handle of the first release, which its clients keep through the upgrade.
pub(super) enum Accounts {
    Bank(Replicated<Bank>),
    Ledger(Replicated<Ledger>),
}

impl Accounts {
    pub(super) fn both(client: &Client, limit: Duration) -> Result<[Self; 2], StateError> {
        let bank = client.state("bank")?;
        let ledger = client.state("ledger")?;
        Ok([
            Self::Bank(bank.with_timeout(limit)),
            Self::Ledger(ledger.with_timeout(limit)),
        ])
    }

    /// Pays to the account `to` of a pair, from the other one or from the mint. `None` if that certainly had no effect.
    pub(super) async fn pay(
        &self,
        pair: u64,
        to: usize,
        is_minted: bool,
        cents: Value,
    ) -> Option<(Operation, bool)> {
        let from = if is_minted {
            MINT.to_owned()
        } else {
            name(pair, 1 - to)
        };
        let account = name(pair, to);
        let receipt = match self {
            Self::Bank(bank) => bank.propose((from, account, cents)).await,
            Self::Ledger(ledger) => ledger.propose(transfer(&from, &account, cents)).await,
        };
        if receipt
            .as_ref()
            .is_err_and(|error| error.outcome() == Outcome::NotDone)
        {
            return None;
        }
        let paid = receipt.ok().map(|receipt| receipt.answer);
        Some((
            Operation::Pay {
                to,
                is_minted,
                cents,
                paid,
            },
            paid.is_some(),
        ))
    }

    pub(super) async fn balance(&self, pair: u64, key: usize) -> Result<Operation, StateError> {
        let found = match self {
            Self::Bank(bank) => bank.query(Linearizable, name(pair, key)).await?,
            Self::Ledger(ledger) => ledger.query(Linearizable, name(pair, key)).await?,
        };
        Ok(Operation::Get { key, found })
    }
}

fn name(pair: u64, key: usize) -> String {
    format!("{pair}/{key}")
}

/// Gives all nodes the first release.
pub(super) fn install(context: &mut Context<'_>) -> Result<()> {
    let program = Release::First.install(context.harness.dir())?;
    for node in context.harness.ids() {
        context.harness.node_mut(node)?.set_binary(&program);
    }
    Ok(())
}

/// Upgrades all nodes but one, goes back with one of them, and then upgrades all.
pub(super) async fn upgrade(context: &mut Context<'_>) -> Result<()> {
    let first = Release::First.program(context.harness.dir());
    let second = Release::Second.install(context.harness.dir())?;
    let ids = context.harness.ids();
    for node in ids.iter().skip(1) {
        deploy(context, *node, &second).await?;
    }
    await_version(context, 1).await?;
    let mut status = Command::new(&context.binary);
    let admin = context.harness.node(1)?.spec().admin.to_string();
    // Without the environment, no saved context of the user can name another cluster.
    status.env_clear().env("HOME", context.harness.dir());
    status.args(["status", "--admin", &admin]);
    let text = context.host(1)?.output(&mut status)?;
    ensure!(
        text.contains("serving, leader") && text.contains("2, 1 in use"),
        "`status` lacks the states:\n{text}"
    );
    say(text);
    deploy(context, 2, &first).await?;
    for node in [1, 2] {
        deploy(context, node, &second).await?;
    }
    await_version(context, 2).await?;
    await_equal_replicas(context).await
}

/// Checks the command of the second release.
pub(super) async fn charge_fees(client: &Client) -> Result<()> {
    let bank = client.state::<WithFee>("bank")?;
    let ledger = client.state::<LedgerWithFee>("ledger")?;
    bank.propose((MINT.into(), "ann".into(), 100, 7)).await?;
    ledger.propose((transfer(MINT, "ann", 100), 7)).await?;
    let fees = tokio::try_join!(
        bank.query(Linearizable, "fees".into()),
        ledger.query(Linearizable, "fees".into())
    )?;
    ensure!(fees == (7, 7), "the fees are {fees:?}");
    Ok(())
}

/// Waits for a comparison of the upgraded replicas, and checks that only the bank has needed a copy: it derives its field in
/// `upgrade`, and the queue in a migration.
async fn await_equal_replicas(context: &Context<'_>) -> Result<()> {
    tokio::time::sleep(COMPARISON_TIME).await;
    await_version(context, 2).await?;
    let mut aligned = Vec::new();
    for node in context.harness.ids() {
        let log = context.harness.node(node)?.log_text()?;
        let lines = log
            .lines()
            .filter(|line| line.contains("after the upgrade, its data differs"));
        aligned.extend(lines.map(str::to_owned));
    }
    ensure!(
        !aligned.is_empty() && aligned.iter().all(|line| line.contains("state=\"bank\"")),
        "these replicas were aligned: {aligned:#?}"
    );
    Ok(())
}

/// Waits until all replicas use `version`, and checks that none has ever differed.
async fn await_version(context: &Context<'_>, version: u32) -> Result<()> {
    let probes = super::probes(&context.harness, &[]);
    let verdict: ClusterHealth = until("the states have their version", STEP_LIMIT, || async {
        let verdict = probes.verdict(1).await?;
        let versions = Vec::from_iter(
            verdict
                .nodes
                .iter()
                .flat_map(|node| &node.states)
                .map(|state| state.cluster_version),
        );
        (versions == vec![version; STATES * probes.healthy.len()])
            .then_some(verdict)
            .ok_or(format!("{versions:?}"))
    })
    .await?;
    for node in verdict.nodes.iter().filter_map(|node| node.node_id) {
        let log = context.harness.node(node)?.log_text()?;
        ensure!(
            !log.contains("the replicas of a state differ"),
            "a replica of node {node} has differed"
        );
    }
    Ok(())
}
