//! Command on Unix: passes signals on, and ends all its processes.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    os::fd::AsFd as _,
    process::Command,
    sync::mpsc::{SyncSender, sync_channel},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill, killpg},
    unistd::Pid,
};
use rivven_types::internal::Backoff;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    keeper::{Keeper, Received},
    signals::{self, Caught},
    tree::{LEFTOVER_GRACE, POLL_INTERVAL, Tree},
};

/// Time for processes to follow the command by themselves, as the readers of its output do.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// Time after SIGKILL at which the processes that are left are reported.
const KILL_TIME: Duration = Duration::from_secs(2);

/// Time after which suspended processes are continued. They may handle the signal before they stop.
const CONTINUE_AFTER: Duration = Duration::from_millis(250);

/// Maximum number of notices that wait for standard error. Further ones are dropped.
const MAX_NOTICES: usize = 4;

/// Exit code of a command whose keeper was killed, as if it had got SIGKILL itself.
const KILLED: u8 = 137;

/// Running command.
pub(crate) struct Child {
    pid: Pid,
    /// Exit code as a shell would report it, once the command is reaped.
    exit_code: Option<u8>,
    /// True if the command is in the process group of this process, so that it can read from the terminal. Otherwise
    /// it leads a group.
    shares_terminal: bool,
    keeper: Keeper,
    tree: Tree,
    signals: mpsc::Receiver<Caught>,
    /// Processes that have got SIGTERM. Many programs take a second one as a request to skip their cleanup.
    terminated: BTreeSet<Pid>,
    continue_at: Option<Instant>,
    notices: SyncSender<String>,
}

impl Child {
    /// Starts `command`, which is killed after `time`. From then on, no signal that can be caught ends or suspends this process.
    pub(crate) fn start(command: Command, time: Duration) -> io::Result<Self> {
        // A command may ask for a password although its input is a pipe. Only Linux finds its processes without a group.
        let has_terminal = || cfg!(target_os = "linux") && File::open("/dev/tty").is_ok();
        let shares_terminal = io::stdin().is_terminal() || has_terminal();
        let mut tree = Tree::watch();
        let signals = signals::catch()?;
        let notices = print_notices()?;
        let (keeper, pid) = Keeper::start(&command, shares_terminal, time)?;
        tree.keeper = Some(keeper.pid);
        Ok(Self {
            pid,
            keeper,
            exit_code: None,
            shares_terminal,
            tree,
            signals,
            terminated: BTreeSet::new(),
            continue_at: None,
            notices,
        })
    }

    /// Handles signals until the command itself has ended, and returns its exit code. Cancel safe.
    pub(crate) async fn wait(&mut self) -> io::Result<u8> {
        loop {
            self.reap();
            if let Some(code) = self.exit_code {
                return Ok(code);
            }
            tokio::select! {
                biased;
                caught = self.signals.recv() => {
                    self.handle(caught.ok_or_else(|| io::Error::other("the thread for signals has ended"))?);
                }
                () = self.keeper.line.readable() => {}
                () = sleep_until(self.continue_at.unwrap_or_else(Instant::now)), if self.continue_at.is_some() => {
                    self.continue_at = None;
                    self.send(Signal::SIGCONT);
                }
            }
        }
    }

    /// Returns a function that moves the kill of the command to a time from its call on.
    pub(crate) fn postponer(&self) -> io::Result<impl Fn(Duration) + use<>> {
        self.keeper.postponer()
    }

    /// Leaves the processes running that have outlived the command.
    pub(crate) fn let_go(&self) {
        self.keeper.let_go();
    }

    /// Passes a request to stop on to all processes.
    pub(crate) fn pass_on(&mut self, name: &str) {
        // SIGINT also arrives in `handle`, with its sender.
        if name != "SIGINT" {
            self.terminated.clear();
            self.terminate();
        }
    }

    /// Ends all processes, with force after `grace`. Returns once none is left.
    pub(crate) async fn end(&mut self, grace: Duration) {
        self.terminate();
        if timeout(grace, self.ended(None)).await.is_ok()
            || timeout(KILL_TIME, self.ended(Some(Signal::SIGKILL)))
                .await
                .is_ok()
        {
            return;
        }
        let left: Vec<String> = self.members().iter().map(Pid::to_string).collect();
        let left = match left.is_empty() {
            true => "/proc hides them".to_owned(),
            false => left.join(", "),
        };
        self.tell(format!(
            "waiting for processes of the command that SIGKILL has not ended: {left}; end them as their user"
        ));
        self.ended(Some(Signal::SIGKILL)).await;
    }

    /// Ends the processes that have outlived the command.
    pub(crate) async fn end_leftovers(&mut self) {
        if timeout(SETTLE_TIME, self.ended(None)).await.is_err() {
            self.tell("ending the processes that the command has left running; --keep-background keeps them");
            self.end(LEFTOVER_GRACE).await;
        }
    }

    fn tell(&self, notice: impl Into<String>) {
        let _ = self.notices.try_send(notice.into());
    }

    fn handle(&mut self, Caught { signal, may_be_typed }: Caught) {
        match signal {
            Some(Signal::SIGCHLD) => {}
            // The terminal has sent it to the command too.
            Some(Signal::SIGINT | Signal::SIGQUIT) if self.shares_terminal && may_be_typed => {}
            Some(signal @ (Signal::SIGINT | Signal::SIGQUIT)) => self.send(signal),
            // These mean something to the command, and would end its workers.
            Some(signal @ (Signal::SIGUSR1 | Signal::SIGUSR2)) => drop(kill(self.pid, signal)),
            // A suspended command would lose the lock, and run beside the next holder once it is continued. One that
            // waits for the terminal tries again, until it is in the foreground.
            Some(signal @ (Signal::SIGTSTP | Signal::SIGTTIN | Signal::SIGTTOU)) => {
                if signal == Signal::SIGTSTP {
                    self.tell("a command cannot be suspended while it holds a lock; Ctrl-C ends it");
                }
                self.continue_at
                    .get_or_insert_with(|| Instant::now() + CONTINUE_AFTER);
            }
            _ => self.pass_on("another signal"),
        }
    }

    /// Sends SIGTERM to the processes that have not got it yet. Suspended ones are continued, so that they can act.
    fn terminate(&mut self) {
        for pid in self.members() {
            if self.terminated.insert(pid) {
                let _ = kill(pid, Signal::SIGTERM);
            }
            let _ = kill(pid, Signal::SIGCONT);
        }
    }

    /// Waits until no process is left, and keeps sending them `signal`.
    async fn ended(&mut self, signal: Option<Signal>) {
        // The keeper ends just after the command, and no event reports the end of a grandchild.
        let mut pauses = Backoff::new(Duration::from_millis(1), POLL_INTERVAL);
        while self.has_processes() {
            if let Some(signal) = signal {
                // Reaches a whole group at once, also if the process table cannot be read.
                if !self.shares_terminal {
                    let _ = killpg(self.pid, signal);
                }
                self.send(signal);
            }
            sleep(pauses.advance()).await;
        }
    }

    /// Reads the process table only if no child is left.
    fn has_processes(&mut self) -> bool {
        self.reap();
        self.tree.has_child() || !self.members().is_empty()
    }

    fn send(&mut self, signal: Signal) {
        for pid in self.members() {
            // The process may have ended already.
            let _ = kill(pid, signal);
        }
    }

    fn members(&mut self) -> BTreeSet<Pid> {
        self.reap();
        let mut members = self.tree.members(self.pid);
        members.extend(self.exit_code.is_none().then_some(self.pid));
        members
    }

    /// Collects the children that have ended, and the keeper's report of the command's end.
    fn reap(&mut self) {
        // The command is a child of this process only after the death of the keeper.
        let adopted = self.tree.reap(self.pid);
        let reported = match self.keeper.line.receive() {
            Received::Number(code) => Some(u8::try_from(code).unwrap_or(u8::MAX)),
            Received::Nothing => None,
            Received::Closed => Some(KILLED),
        };
        self.exit_code = self.exit_code.or(adopted).or(reported);
    }
}

/// Starts a thread that prints notices. A full pipe or a stopped terminal blocks it, and must not delay a kill.
fn print_notices() -> io::Result<SyncSender<String>> {
    let (notices, queued) = sync_channel::<String>(MAX_NOTICES);
    // Not `io::stderr()`, whose lock a blocked write would keep.
    let mut stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    std::thread::Builder::new()
        .name("notices".into())
        .spawn(move || {
            for notice in queued {
                let _ = stderr.write_all((notice + "\n").as_bytes());
            }
        })?;
    Ok(notices)
}
