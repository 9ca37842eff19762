//! Times of the steps that have passed, as lines `STEP SECONDS COMMIT`.

use std::{collections::BTreeMap, fs, io, path::Path};

/// Growth in seconds that is never reported, because short steps vary with downloads.
const SLACK: u64 = 20;

/// Last pass of each step.
#[derive(Debug, Default)]
pub(super) struct Times(BTreeMap<String, Pass>);

#[derive(Debug)]
struct Pass {
    seconds: u64,
    /// `None` if files differed from the commit.
    commit: Option<String>,
}

impl Times {
    /// Reads a file. Ignores a missing file and damaged lines, whose steps then run again.
    pub(super) fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap_or_default();
        let passes = text.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            let step = words.next()?;
            let seconds = words.next()?.parse().ok()?;
            let commit = words.next().map(str::to_owned);
            Some((step.to_owned(), Pass { seconds, commit }))
        });
        Self(passes.collect())
    }

    pub(super) fn insert(&mut self, step: &str, seconds: u64, commit: Option<String>) {
        self.0.insert(step.to_owned(), Pass { seconds, commit });
    }

    pub(super) fn remove(&mut self, step: &str) {
        self.0.remove(step);
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let lines = self
            .0
            .iter()
            .map(|(step, Pass { seconds, commit })| match commit {
                Some(commit) => format!("{step} {seconds} {commit}\n"),
                None => format!("{step} {seconds}\n"),
            });
        fs::write(path, lines.collect::<String>())
    }

    /// Seconds that `step` took, if it has passed on `commit`.
    pub(super) fn passed_on(&self, step: &str, commit: &str) -> Option<u64> {
        let pass = self.0.get(step)?;
        (pass.commit.as_deref() == Some(commit)).then_some(pass.seconds)
    }

    /// Remark on a step that took `seconds`, if these are the usual times. A busy machine explains a third more.
    pub(super) fn remark(&self, step: &str, seconds: u64) -> String {
        match self.0.get(step).map(|pass| pass.seconds) {
            None => "  no usual time".to_owned(),
            Some(usual) if seconds.saturating_sub(usual) > SLACK.max(usual / 3) => {
                format!("  GROWN from {usual} s")
            }
            Some(_) => String::new(),
        }
    }
}

/// Sum of the times that the shell's `times` prints, each like `1m2.50s`, in whole seconds.
pub(super) fn processor_seconds(text: &str) -> u64 {
    let seconds = |time: &str| {
        let (minutes, seconds) = time.split_once('m')?;
        let whole = seconds.split(['.', ',', 's']).next()?;
        Some(minutes.parse::<u64>().ok()? * 60 + whole.parse::<u64>().ok()?)
    };
    text.split_whitespace().filter_map(seconds).sum()
}
