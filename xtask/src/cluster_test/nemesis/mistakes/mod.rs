//! Mistakes of an operator: wrong directories, repeated restores and wrong clocks.
//!
//! Each [`Mistake`] gets a new cluster under load. The [`operator`] repairs it by following [`advice`], and [`rules`]
//! compares what the clients were told with what they can read afterwards.

mod advice;
mod clients;
mod mistake;
mod operator;
mod rules;
mod site;
mod trial;
mod volumes;

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, stream};

use self::{mistake::Mistake, site::Site, trial::Trial};
use crate::cluster_test::{context::Context, say};

/// Number of clusters that run at the same time, if there is a core for each.
const MAX_CLUSTERS: usize = 4;

/// Mistakes of the short run.
const SHORT: [&str; 2] = ["store-empty-all-stopped-found", "both-empty-all-stopped-gone"];

/// Makes two fixed mistakes, or those of `--mistake`.
pub(in crate::cluster_test) async fn some(context: &mut Context<'_>) -> Result<()> {
    let patterns = match context.mistakes.as_slice() {
        [] => SHORT.map(str::to_owned).to_vec(),
        named => named.to_vec(),
    };
    let mut chosen = Vec::new();
    for pattern in patterns {
        let all = Mistake::kinds().into_iter().flatten();
        let before = chosen.len();
        chosen.extend(all.filter(|mistake| mistake.to_string().contains(&pattern)));
        ensure!(
            chosen.len() > before,
            "no mistake has `{pattern}` in its name; see docs/design/faults.md"
        );
    }
    run(context, &chosen).await
}

/// Makes one mistake of every kind.
pub(in crate::cluster_test) async fn all(context: &mut Context<'_>) -> Result<()> {
    let mut chosen = Vec::new();
    for variants in Mistake::kinds() {
        chosen.extend(variants.get(usize::try_from(context.choose(variants.len() as u64))?));
    }
    run(context, &chosen).await
}

async fn run(context: &mut Context<'_>, mistakes: &[Mistake]) -> Result<()> {
    ensure!(
        context.harness.ids() == site::NODES,
        "this scenario has three nodes"
    );
    say(
        "| Mistake | Refused or set aside | Acknowledged data lost | First line of `status` |\n|---|---|---|---|",
    );
    let binary = &context.binary.clone();
    let seed = context.seed;
    let keep = context.keeps_files;
    let trials = stream::iter(mistakes).map(|mistake| async move {
        let mut trial = Trial::new(Site::new(binary, keep)?, *mistake, seed);
        let outcome = Box::pin(trial.run()).await;
        anyhow::Ok((mistake, trial, outcome))
    });
    let mut trials = trials.buffer_unordered(std::thread::available_parallelism()?.get().min(MAX_CLUSTERS));
    let mut failed = Vec::new();
    let mut acknowledged = 0;
    let mut remedies = 0;
    while let Some(ended) = trials.next().await {
        let (mistake, trial, outcome) = ended?;
        let Trial { site, operator, .. } = trial;
        let refused = Vec::from_iter(operator.refusals.iter().map(|code| format!("`{code}`")));
        let refused = if refused.is_empty() {
            "nothing".to_owned()
        } else {
            refused.join(", ")
        };
        let lost = outcome.as_ref().map_or("FAILED", String::as_str);
        let missing = if outcome.is_ok() { "no node answers" } else { "-" };
        let headline = operator.headline.as_deref().unwrap_or(missing);
        say(format_args!("| `{mistake}` | {refused} | {lost} | {headline} |"));
        acknowledged += site.clients.history().acknowledged.len();
        remedies += operator.remedies;
        if keep {
            std::fs::write(site.harness.dir().join("report.txt"), site.report())?;
            eprintln!("{mistake}: files are in {}", site.harness.dir().display());
        }
        if let Err(error) = outcome {
            eprintln!("{}{mistake}: {error:#}", site.report());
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
