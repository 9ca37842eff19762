//! Runs the commands of a page, between the faults and checks of a test.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::machine::Machine;

/// Step of a test.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// The next block of the page, with a name and the texts that it must print.
    Page(&'static str, &'static [&'static str]),
    /// The next block of the page, with a name. The reader may repeat it, so it must succeed twice.
    PageTwice(&'static str),
    /// Commands that the page shows in its text, separated as there.
    Inline(&'static str),
    /// Script of the test, with a name.
    Script(&'static str, &'static str),
}

/// Runs `steps`, which must use all `blocks` of `page`. Each is a shell of its own, which begins with `prelude`.
pub(super) fn run<'a>(
    machine: &Machine,
    (page, mut blocks): (&str, impl Iterator<Item = &'a str>),
    prelude: &str,
    steps: &[Step],
) -> Result<()> {
    let run = |name: &str, script: &str| timed(name, || machine.run(&format!("{prelude}\n{script}"), &[]));
    for step in steps {
        match *step {
            Step::Page(name, texts) => {
                let said = run(
                    name,
                    blocks.next().with_context(|| format!("the page lacks: {name}"))?,
                )?;
                for text in texts {
                    ensure!(said.contains(text), "{name} does not print `{text}`:\n{said}");
                }
            }
            Step::PageTwice(name) => {
                let block = blocks.next().with_context(|| format!("the page lacks: {name}"))?;
                run(name, block)?;
                run(name, block)?;
            }
            Step::Inline(commands) => {
                ensure!(page.contains(commands), "the page has no `{commands}`");
                run(commands, &commands.replace("`, `", "\n"))?;
            }
            Step::Script(name, script) => drop(run(name, script)?),
        }
    }
    let left = blocks.next().unwrap_or_default();
    ensure!(left.is_empty(), "no step runs this block:\n{left}");
    Ok(())
}

/// Code blocks of a page that are marked as `language`.
pub(crate) fn blocks<'a>(page: &'a str, language: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let starts: Vec<&str> = page.split(&format!("```{language}\n")).skip(1).collect();
    starts.into_iter().filter_map(|rest| rest.split("```").next())
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long a step takes is wall-clock time"
)]
pub(super) fn timed<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let done = work()?;
    println!("{:>6.1} s  {name}", start.elapsed().as_secs_f64());
    Ok(done)
}
