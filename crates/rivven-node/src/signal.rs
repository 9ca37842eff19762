//! Requests to stop: signals, and the end of standard input.

#[cfg(unix)]
#[path = "signal/unix.rs"]
mod system;
#[cfg(windows)]
#[path = "signal/windows.rs"]
mod system;

use std::{
    io::{self, Read as _},
    time::Duration,
};

use tokio::{runtime::Handle, sync::oneshot, time::sleep};

pub(crate) use self::system::Hangup;
use self::system::Signals;

/// Buffer size for reading standard input, whose content is discarded.
const DISCARD_BYTES: usize = 64;

/// Time that a command of [`Stop::listen_with_deadline`] has to end in order.
const STOP_TIME: Duration = Duration::from_secs(5);

/// Listener for requests to stop this process.
#[derive(Debug)]
pub(crate) struct Stop {
    signals: Signals,
    hangup: Option<Hangup>,
    stdin_closed: Option<oneshot::Receiver<()>>,
}

impl Stop {
    /// Creates a listener for SIGTERM and SIGINT, or the console events of Windows.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            signals: Signals::listen()?,
            hangup: None,
            stdin_closed: None,
        })
    }

    /// Like [`Self::listen`], and ends the process [`STOP_TIME`] after a signal, with the exit code that a shell shows
    /// for that signal. For commands that may be blocked, as by a pipe that nobody reads, and need no clean-up.
    pub(crate) fn listen_with_deadline() -> io::Result<Self> {
        let mut signals = Signals::listen()?;
        // The command runs on the main thread, and this task on another, until the runtime of the command ends.
        Handle::current().spawn(async move {
            let signal = signals.next().await;
            sleep(STOP_TIME).await;
            // Standard error may be the same blocked pipe, so nothing is printed.
            std::process::exit(if signal == "SIGINT" { 130 } else { 143 });
        });
        Self::listen()
    }

    /// Also stops on SIGHUP, when the terminal is closed. Not for a service, which may run under `nohup`. On Linux, a
    /// SIGHUP that `nohup` has ignored stays so.
    pub(crate) fn watch_terminal(&mut self) -> io::Result<()> {
        self.hangup = (!ignores_hangup()).then(Hangup::listen).transpose()?;
        Ok(())
    }

    /// Also stops at the end of standard input, which comes when the parent process ends.
    pub(crate) fn watch_stdin(&mut self) -> io::Result<()> {
        let (closed, stdin_closed) = oneshot::channel();
        // A thread of its own, because a read of standard input cannot be interrupted. It ends with the process.
        std::thread::Builder::new()
            .name("rivven-stdin".into())
            .spawn(move || {
                let mut discarded = [0; DISCARD_BYTES];
                while io::stdin().read(&mut discarded).is_ok_and(|read| read > 0) {}
                // The receiver is gone if the node is already stopping.
                let _ = closed.send(());
            })?;
        self.stdin_closed = Some(stdin_closed);
        Ok(())
    }

    /// Waits for the next request to stop, and returns its name.
    pub(crate) async fn requested(&mut self) -> &'static str {
        let stdin_closed = async {
            match &mut self.stdin_closed {
                Some(closed) => drop(closed.await),
                None => std::future::pending().await,
            }
        };
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            cause = self.signals.next() => return cause,
            () = hangup => return "SIGHUP",
            () = stdin_closed => {}
        }
        self.stdin_closed = None;
        "end of standard input"
    }
}

/// Whether this process ignores SIGHUP. Only Linux tells.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // The lowest bit stands for signal 1.
    mask.is_some_and(|mask| u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 == 1))
}
