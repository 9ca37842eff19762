//! The scenarios of `operator_scenarios` on real nodes. Each [`Mistake`] gets a new cluster.

mod shell;
mod site;
mod volumes;

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, stream};
use operator_scenarios::{Content, Mistake, Outcome, Trial};

use self::site::Hosts;
use crate::cluster_test::{context::Context, output::say};

/// Number of clusters that run at the same time, if there is a core for each.
const MAX_CLUSTERS: usize = 4;

/// Mistakes of the short run.
const SHORT: [&str; 2] = ["store-empty-all-stopped-found", "both-empty-all-stopped-gone"];

const MISTAKES_HEADING: &str =
    "| Mistake | Refused or set aside | Acknowledged data lost | First line of `status` |\n|---|---|---|---|";

const EXHAUSTIONS_HEADING: &str = "| Exhaustion | Answers to the greedy client | Longest pause before | Longest pause | \
    Peak memory | Ended by |\n|---|---|---|---|---|---|";

/// Makes two fixed mistakes, or those of `--mistake`.
pub(in crate::cluster_test) async fn some(context: &mut Context<'_>) -> Result<()> {
    let patterns = match context.mistakes.as_slice() {
        [] => SHORT.map(str::to_owned).to_vec(),
        named => named.to_vec(),
    };
    let mut chosen = Vec::new();
    for pattern in patterns {
        let named = Mistake::named(&pattern);
        ensure!(
            !named.is_empty(),
            "no mistake has `{pattern}` in its name; see tests/support/operator/README.md"
        );
        chosen.extend(named);
    }
    run(context, &chosen).await
}

/// Makes one mistake of every kind. Most mistakes with both directories are left to the simulation, which is faster.
pub(in crate::cluster_test) async fn all(context: &mut Context<'_>) -> Result<()> {
    let mut chosen = Vec::new();
    for variants in Mistake::kinds() {
        chosen.extend(variants.get(usize::try_from(context.choose(variants.len() as u64))?));
    }
    chosen.retain(|mistake: &Mistake| {
        !mistake.concerns_both_volumes() || matches!(mistake.content(), Some(Content::Empty | Content::Older))
    });
    run(context, &chosen).await
}

/// Exhausts every resource, or those of `--fault`.
pub(in crate::cluster_test) async fn exhaustion(context: &mut Context<'_>) -> Result<()> {
    let patterns = &context.mistakes;
    let mut chosen = Mistake::exhaustions();
    chosen
        .retain(|fault| patterns.is_empty() || patterns.iter().any(|text| fault.to_string().contains(text)));
    ensure!(
        !chosen.is_empty(),
        "no exhaustion has such a name; see tests/support/operator/README.md"
    );
    run(context, &chosen).await
}

async fn run(context: &mut Context<'_>, mistakes: &[Mistake]) -> Result<()> {
    ensure!(
        context.harness.ids() == site::NODES,
        "this scenario has three nodes"
    );
    // An exhaustion measures pauses, and takes all the CPU time that it gets.
    let (heading, at_once) = match mistakes.iter().any(|mistake| mistake.is_exhaustion()) {
        true => (EXHAUSTIONS_HEADING, 1),
        false => (
            MISTAKES_HEADING,
            std::thread::available_parallelism()?.get().min(MAX_CLUSTERS),
        ),
    };
    say(heading);
    let binary = &context.binary.clone();
    let seed = context.seed;
    let keep = context.keeps_files;
    let trials = stream::iter(mistakes).map(|mistake| async move {
        // The choices depend only on the seed and on the mistake, so that it can be repeated alone.
        let seed = seed ^ mistake.to_string().bytes().map(u64::from).sum::<u64>();
        let mut trial = Trial::new(Box::pin(Hosts::start(binary, *mistake, seed, keep)).await?, seed);
        let result = Box::pin(trial.run(&[*mistake])).await;
        anyhow::Ok((mistake, trial, result))
    });
    let mut trials = trials.buffer_unordered(at_once);
    let mut failed = Vec::new();
    let mut acknowledged = 0;
    let mut remedies = 0;
    while let Some(ended) = trials.next().await {
        let (mistake, trial, result) = ended?;
        let outcome = trial.outcome();
        say(match mistake.is_exhaustion() {
            true => exhaustion_row(*mistake, &outcome, result.is_ok()),
            false => mistake_row(*mistake, &outcome, result.is_ok()),
        });
        acknowledged += outcome.acknowledged;
        remedies += outcome.actions.len();
        let site = trial.site();
        if keep {
            std::fs::write(site.home().join("report.txt"), site.report())?;
            eprintln!("{mistake}: files are in {}", site.home().display());
        }
        if let Err(error) = result {
            eprintln!("{}{error:#}", site.report());
            eprintln!("again: cargo xtask cluster-test mistakes --mistake {mistake} --seed {seed}");
            failed.push(mistake.to_string());
        }
    }
    context.facts.count("mistakes", mistakes.len());
    context.facts.count("acknowledged", acknowledged);
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    // Some mistakes heal unaided, and `--mistake` may name only such.
    let floor = if context.mistakes.is_empty() {
        mistakes.len()
    } else {
        0
    };
    context.floor("remedies", remedies, floor)
}

fn mistake_row(mistake: Mistake, outcome: &Outcome, has_passed: bool) -> String {
    let followed = listed(outcome.followed.iter().map(|code| format!("`{code}`")), "nothing");
    let losses = outcome.accepted_losses.iter();
    let lost = match has_passed {
        true => listed(
            losses.map(|(kind, count)| format!("{count} {kind}, accepted")),
            "none",
        ),
        false => "FAILED".to_owned(),
    };
    let headline = outcome.headline.as_deref().unwrap_or("no node answers");
    format!("| `{mistake}` | {followed} | {lost} | {headline} |")
}

fn exhaustion_row(mistake: Mistake, outcome: &Outcome, has_passed: bool) -> String {
    let Some(exhausted) = outcome.exhausted.as_ref().filter(|_| has_passed) else {
        return format!("| `{mistake}` | FAILED | | | | |");
    };
    let answers = exhausted.answers.iter();
    let answers = listed(answers.map(|(code, count)| format!("{count} {code}")), "none");
    let seconds = |pause: Duration| format!("{:.2} s", pause.as_secs_f64());
    let before = seconds(exhausted.idle_pause);
    let pause = seconds(exhausted.pause);
    let memory = exhausted.peak_memory.unwrap_or_default() >> 20;
    let steps = outcome.actions.iter();
    let mut steps =
        Vec::from_iter(steps.map(|action| action.command().unwrap_or_else(|| format!("{:?}", action.kind))));
    steps.dedup();
    let steps = listed(steps.into_iter(), "its callers");
    format!("| `{mistake}` | {answers} | {before} | {pause} | {memory} MiB | {steps} |")
}

fn listed(items: impl Iterator<Item = String>, otherwise: &str) -> String {
    let items = Vec::from_iter(items);
    if items.is_empty() {
        otherwise.to_owned()
    } else {
        items.join(", ")
    }
}
