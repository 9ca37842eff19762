//! Command on Windows. Without signals it can only be killed, and its processes are found only while it runs.

use std::{
    io,
    process::{Command, Stdio},
    time::Duration,
};

/// Running command, killed on drop.
pub(crate) struct Child(tokio::process::Child);

impl Child {
    pub(crate) fn start(command: Command, _: Duration) -> io::Result<Self> {
        let mut command = tokio::process::Command::from(command);
        command.kill_on_drop(true).spawn().map(Self)
    }

    /// Waits for the end of the command, and returns its exit code. Cancel safe.
    pub(crate) async fn wait(&mut self) -> io::Result<u8> {
        let code = self.0.wait().await?.code();
        Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
    }

    /// No other process kills the command at a deadline.
    pub(crate) fn postponer(&self) -> io::Result<impl Fn(Duration) + use<>> {
        Ok(drop::<Duration>)
    }

    pub(crate) const fn let_go(&self) {}

    pub(crate) fn pass_on(&mut self, _: &str) {
        self.kill();
    }

    /// Ends the command and its processes.
    pub(crate) async fn end(&mut self, _: Duration) {
        self.kill();
        let _ = self.0.wait().await;
    }

    pub(crate) async fn end_leftovers(&mut self) {
        self.end(Duration::ZERO).await;
    }

    fn kill(&mut self) {
        if let Some(pid) = self.0.id() {
            let mut taskkill = Command::new("taskkill");
            taskkill.args(["/T", "/F", "/PID", &pid.to_string()]);
            let _ = taskkill.stdout(Stdio::null()).stderr(Stdio::null()).status();
            let _ = self.0.start_kill();
        }
    }
}
