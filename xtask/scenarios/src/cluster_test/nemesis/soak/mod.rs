//! Scenario `soak`: one cluster lives through all that an operator and the nemesis do, in phases.
//!
//! The previous release founds the cluster. [`SHIPPED`] then runs `rivven-node`, which may still be rolled back. That
//! program has no states and no shards. So the feature level is finalised, and [`EMBEDDED`] deploys a program that
//! embeds the cluster with every service. At the end all disks are lost, and a scheduled backup is restored.
//!
//! Each phase has a workload of its own, which the checkers judge when the phase ends. Its keys, records and consumer
//! group are then deleted, so that whatever remains is growth.
//!
//! For a short run without optimisation, pass `--duration 120 --binary target/debug/rivven-node`.

mod backups;
mod holdings;
mod operator;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep};
use xtask_support::program;

use self::operator::Operator;
use super::{
    balancer::{Balancer, Spread},
    checker::Checker,
    client_host::ClientHost,
    deploy, every_service, healed,
    random::Nemesis,
    records, restart_as,
    workload::{Extra, Workload},
};
use crate::{
    cluster_test::{
        context::{Context, STEP_LIMIT},
        facts::Facts,
        output::say,
        upgrade::finalize,
    },
    growth::verdict::Census,
};

/// Duration of the load without `--duration`.
const DEFAULT_DURATION: Duration = Duration::from_hours(2);

/// Shortest phase. The workload needs a job for each second of its life, and takes up to 15 s to finish the last ones.
const MIN_PHASE: Duration = Duration::from_secs(15);

/// Time under load between the restarts of two nodes.
const DEPLOY_PAUSE: Duration = Duration::from_secs(2);

/// Activity beside the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// The nodes change to the program of the stage, one by one.
    Upgrade,
    /// No node restarts. The count afterwards is the base of the census.
    Warm,
    Nemesis,
    /// The nodes change to the previous release and back, one by one.
    Rollbacks,
    /// The nodes restart one by one.
    Deploys,
    /// No node restarts, because a restart would hide what a process leaks. The census follows.
    Age,
    /// No node restarts. Afterwards all disks are lost, and a scheduled backup must bring back all that was written.
    Restore,
    /// The restored cluster serves.
    Serve,
}

/// Activity, and its share of the duration in percent.
type Phase = (Activity, u32);

/// Phases with `rivven-node`, at the feature level of the previous release.
const SHIPPED: [Phase; 6] = [
    (Activity::Upgrade, 1),
    (Activity::Warm, 5),
    (Activity::Nemesis, 20),
    (Activity::Rollbacks, 8),
    (Activity::Deploys, 3),
    (Activity::Age, 15),
];

/// Phases with the program that has every service.
const EMBEDDED: [Phase; 7] = [
    (Activity::Upgrade, 1),
    (Activity::Warm, 5),
    (Activity::Nemesis, 20),
    (Activity::Deploys, 4),
    (Activity::Age, 15),
    (Activity::Restore, 2),
    (Activity::Serve, 1),
];

/// Program of the nodes during some phases.
struct Stage {
    program: PathBuf,
    extra: Extra,
    /// Count after [`Activity::Warm`].
    base: Option<Census>,
}

struct Soak {
    clients: Arc<ClientHost>,
    operator: Operator,
    checker: Checker,
    nemesis: Nemesis,
    duration: Duration,
    began: Instant,
    finished_phases: u64,
}

pub(in crate::cluster_test) async fn run(context: &mut Context<'_>) -> Result<()> {
    let embedding = install_embedding_program(context)?;
    let mut soak = Soak::found(context).await?;
    let shipped = context.binary.clone();
    soak.stage(context, shipped, Extra::RecordsAndLocks, &SHIPPED)
        .await?;
    finalize(context).await?;
    soak.stage(context, embedding, Extra::Everything, &EMBEDDED)
        .await?;
    backups::count(context, soak.began.elapsed())?;
    let faults = soak.nemesis.finish(context);
    say(tables(context.facts, &faults));
    context.harness.stop_all().await
}

impl Soak {
    /// Starts the cluster with the previous release.
    async fn found(context: &mut Context<'_>) -> Result<Self> {
        let checker = Checker::build(context.root)?;
        records::enable(context)?;
        backups::schedule(context)?;
        let balancer = Balancer::start(context, Spread::InTurn)?;
        let lease_reads = context.choose(2) == 0;
        super::start(context, lease_reads).await?;
        records::require_majority(context).await?;
        let clients = Arc::new(ClientHost::add(context, Some(balancer.address())).await?);
        healed(context).await?;
        Ok(Self {
            operator: Operator::new(context, &clients)?,
            clients,
            checker,
            nemesis: Nemesis::new(context, balancer),
            duration: context.duration.unwrap_or(DEFAULT_DURATION),
            began: Instant::now(),
            finished_phases: 0,
        })
    }

    async fn stage(
        &mut self,
        context: &mut Context<'_>,
        program: PathBuf,
        extra: Extra,
        phases: &[Phase],
    ) -> Result<()> {
        let name = program.file_name().unwrap_or_default().display().to_string();
        let mut stage = Stage {
            program,
            extra,
            base: None,
        };
        for &(activity, percent) in phases {
            let title = format!("phase {}, {activity:?} of {name}", self.finished_phases + 1);
            say(format_args!(
                "== {title}, after {} s",
                self.began.elapsed().as_secs()
            ));
            let duration = (self.duration * percent / 100).max(MIN_PHASE);
            let earlier_facts = std::mem::take(context.facts);
            let passed = Box::pin(self.phase(context, &mut stage, activity, duration)).await;
            let own_facts = std::mem::replace(context.facts, earlier_facts);
            say(format_args!("   {}", own_facts.to_text()));
            context.facts.merge(own_facts);
            passed.context(title)?;
            self.finished_phases += 1;
        }
        Ok(())
    }

    async fn phase(
        &mut self,
        context: &mut Context<'_>,
        stage: &mut Stage,
        activity: Activity,
        duration: Duration,
    ) -> Result<()> {
        // States and shards serve only once the nodes have their program.
        let extra = match activity {
            Activity::Upgrade => Extra::RecordsAndLocks,
            _ => stage.extra,
        };
        let commands_before = holdings::applied_commands(context).await?;
        let mut workload = Workload::start(context, &self.clients, extra, self.finished_phases).await?;
        let end = Instant::now() + duration;
        match activity {
            Activity::Upgrade => upgrade(context, &stage.program).await?,
            Activity::Deploys => roll_out_until(context, &[&stage.program], end).await?,
            Activity::Rollbacks => {
                let previous = context.harness.binary().to_owned();
                roll_out_until(context, &[&previous, &stage.program], end).await?;
            }
            Activity::Nemesis => self.nemesis.run(context, &workload, duration).await?,
            Activity::Warm | Activity::Age | Activity::Restore | Activity::Serve => {}
        }
        tokio::time::sleep_until(end).await;
        healed(context).await?;
        workload.finish(context, &self.checker)?;
        if activity == Activity::Restore {
            backups::lose_disks_and_restore(context, &self.operator).await?;
            let read = workload.read_again(&self.checker);
            read.context("after the restore")?;
        }
        self.operator.delete_workload(extra).await?;
        match activity {
            Activity::Warm => stage.base = Some(holdings::base(context).await?),
            Activity::Age => {
                let base = stage.base.as_ref().context("the census has no base")?;
                let commands = holdings::applied_commands(context)
                    .await?
                    .saturating_sub(commands_before);
                holdings::check(context, base, commands).await?;
                backups::check(context, &self.operator).await?;
            }
            Activity::Serve => backups::check(context, &self.operator).await?,
            Activity::Upgrade
            | Activity::Nemesis
            | Activity::Rollbacks
            | Activity::Deploys
            | Activity::Restore => {}
        }
        Ok(())
    }
}

/// Restarts all nodes one by one with a new program.
///
/// Waits only until each node is ready, as an orchestrator does. The cluster is not healthy while some nodes lack a state.
async fn upgrade(context: &mut Context<'_>, program: &Path) -> Result<()> {
    let ids = context.harness.ids();
    for node in &ids {
        restart_as(context, *node, program).await?;
        context.harness.wait_ready(&[*node], STEP_LIMIT).await?;
        sleep(DEPLOY_PAUSE).await;
    }
    context.facts.count("planned restarts", ids.len());
    Ok(())
}

/// Restarts all nodes one by one with each of `programs`, and repeats that until `end`.
async fn roll_out_until(context: &mut Context<'_>, programs: &[&Path], end: Instant) -> Result<()> {
    let mut restarts = 0;
    let mut rollbacks = 0;
    while restarts == 0 || Instant::now() < end {
        for program in programs {
            if *program == context.harness.binary() {
                say("rollback to the previous release");
                rollbacks += 1;
            }
            for node in context.harness.ids() {
                deploy(context, node, program).await?;
                restarts += 1;
                sleep(DEPLOY_PAUSE).await;
            }
        }
    }
    context.facts.count("planned restarts", restarts);
    context.facts.count("rollbacks of all nodes", rollbacks);
    Ok(())
}

/// Installs this program under the name that gives it every service. It is built in the profile of `rivven-node`.
fn install_embedding_program(context: &Context<'_>) -> Result<PathBuf> {
    let built = match context.profile {
        Some(profile) => program::build(context.root, "xtask-scenarios", Some(profile))?,
        None => std::env::current_exe()?,
    };
    // A copy, because another build may replace the original within two hours.
    let installed = context.harness.dir().join(every_service::PROGRAM);
    std::fs::copy(built, &installed)?;
    Ok(installed)
}

/// Counts of the whole run, in Markdown.
fn tables(facts: &Facts, faults: &BTreeMap<String, usize>) -> String {
    let mut text = "\n| Measured | Value |\n|---|--:|\n".to_owned();
    text.extend(
        facts
            .rows()
            .map(|(name, value)| format!("| {name} | {value} |\n")),
    );
    text.push_str("\n| Fault | Injected |\n|---|--:|\n");
    text.extend(
        faults
            .iter()
            .map(|(kind, count)| format!("| {kind} | {count} |\n")),
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_phases_share_the_whole_duration() {
        let shares = SHIPPED.iter().chain(&EMBEDDED).map(|(_, percent)| percent);
        assert_eq!(shares.sum::<u32>(), 100);
    }
}
