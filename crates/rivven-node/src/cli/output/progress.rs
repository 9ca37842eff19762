//! Progress of long work, for people who watch it.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::Duration,
};

use tokio::time::Instant;

/// Minimum interval between two updates, and delay before the first one.
const INTERVAL: Duration = Duration::from_millis(500);

/// Line on standard error that shows how much is done. Written only to a terminal, and erased at the end.
#[derive(Debug)]
pub(crate) struct Progress {
    what: &'static str,
    total: u64,
    done: u64,
    updated: Option<Instant>,
    is_shown: bool,
}

impl Progress {
    /// Starts to show how much of `total` bytes is done.
    pub(crate) fn of_bytes(what: &'static str, total: u64) -> Self {
        Self {
            what,
            total,
            done: 0,
            updated: io::stderr().is_terminal().then(Instant::now),
            is_shown: false,
        }
    }

    /// Adds `bytes` that are done.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.done = self.done.saturating_add(bytes as u64);
        if self.updated.is_some_and(|updated| updated.elapsed() >= INTERVAL) {
            self.updated = Some(Instant::now());
            self.is_shown = true;
            // Progress is only a courtesy, so errors are ignored.
            let _ = write!(io::stderr(), "\r{}", self.text());
        }
    }

    fn text(&self) -> String {
        let percent = self.done.saturating_mul(100) / self.total.max(1);
        let megabytes = |bytes: u64| bytes / 1_000_000;
        let done = megabytes(self.done);
        let total = megabytes(self.total);
        format!("{}: {percent} % ({done} of {total} MB)", self.what)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let blank = " ".repeat(self.text().len());
            let _ = write!(io::stderr(), "\r{blank}\r");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_a_share_and_an_amount() {
        let mut progress = Progress::of_bytes("received", 400_000_000);
        progress.add(100_000_000);
        assert_eq!(progress.text(), "received: 25 % (100 of 400 MB)");
        assert_eq!(
            Progress::of_bytes("received", 0).text(),
            "received: 0 % (0 of 0 MB)"
        );
    }
}
