//! Command that runs while a lock is held.

use std::{
    ffi::{OsStr, OsString},
    io::{self, IsTerminal as _},
    process::ExitStatus,
    time::Duration,
};

use tokio::process::Command;

use crate::cli::failure::Failure;

/// Signal for the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Interrupt,
    Terminate,
    Kill,
}

/// Running command, killed on drop.
pub(super) struct Child {
    child: tokio::process::Child,
    /// True if the command has a process group of its own, so that signals reach its children too.
    has_group: bool,
}

impl Child {
    /// Starts `program` with `variable` in its environment.
    pub(super) fn start(
        program: &OsStr,
        words: &[OsString],
        (variable, value): (&str, u64),
    ) -> Result<Self, Failure> {
        let mut command = Command::new(program);
        command
            .args(words)
            .env(variable, value.to_string())
            .kill_on_drop(true);
        // In a terminal, another group could not read from it, and Ctrl-C reaches the command anyway.
        let has_group = cfg!(unix) && !io::stdin().is_terminal();
        #[cfg(unix)]
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| {
            let message = format!(
                "cannot run {}: {error}; check the name of the command",
                program.display()
            );
            Failure::usage("command-not-run", message)
        })?;
        Ok(Self { child, has_group })
    }

    /// Waits for the end, and returns the exit code as a shell would report it. Cancel safe.
    pub(super) async fn wait(&mut self) -> io::Result<u8> {
        Ok(exit_code(self.child.wait().await?))
    }

    /// Passes a signal to this process on to the command, unless the terminal has sent it to both.
    pub(super) fn pass_on(&mut self, name: &str) {
        match name {
            "SIGINT" if self.has_group => self.send(Request::Interrupt),
            "SIGINT" => {}
            _ => self.send(Request::Terminate),
        }
    }

    /// Ends the command, with force after `grace`.
    pub(super) async fn end(&mut self, grace: Duration) {
        self.send(Request::Terminate);
        if tokio::time::timeout(grace, self.child.wait()).await.is_err() {
            self.send(Request::Kill);
            let _ = self.child.wait().await;
        }
    }

    #[cfg(unix)]
    fn send(&mut self, request: Request) {
        use nix::{
            sys::signal::{Signal, kill, killpg},
            unistd::Pid,
        };
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok());
        let Some(pid) = pid.map(Pid::from_raw) else {
            return;
        };
        let signal = match request {
            Request::Interrupt => Signal::SIGINT,
            Request::Terminate => Signal::SIGTERM,
            Request::Kill => Signal::SIGKILL,
        };
        // The command may have ended already.
        let _ = if self.has_group {
            killpg(pid, signal)
        } else {
            kill(pid, signal)
        };
    }

    /// Without signals, a command can only be killed.
    #[cfg(not(unix))]
    fn send(&mut self, _: Request) {
        let _ = self.child.start_kill();
    }
}

/// Exit code, or 128 and the number of the signal that ended the command.
fn exit_code(status: ExitStatus) -> u8 {
    #[cfg(unix)]
    let signal = std::os::unix::process::ExitStatusExt::signal(&status);
    #[cfg(not(unix))]
    let signal = None::<i32>;
    let code = status.code().or_else(|| Some(128 + signal?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}
