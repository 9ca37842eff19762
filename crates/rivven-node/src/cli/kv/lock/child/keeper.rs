//! The *keeper*: a second process of this program, between `lock` and its command.
//!
//! A process that is killed or suspended cannot end its command. So the keeper starts the command, adopts its orphans, and
//! ends them all when `lock` is gone or the lock's time is over. If the keeper is killed, its [`Sentinel`] kills the
//! command, and `lock` ends the rest.
//!
//! The keeper's standard input is a socket to `lock`. Each message is one number of eight bytes:
//!
//! | From | Messages, in this order |
//! |---|---|
//! | `lock` | the process group of the command, or 0 for a new one, with the command's standard input attached; then deadlines; [`LET_GO`] |
//! | the keeper | the id of the command, or the negative number of the error that kept it from starting; its exit code |

use std::{
    env,
    ffi::OsString,
    io::{self, IoSlice, IoSliceMut, Read as _, Write as _},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream as BlockingStream, process::CommandExt as _},
    },
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill, killpg},
    time::{ClockId, clock_gettime},
    unistd::{Pid, getpgrp},
};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use tokio::{net::UnixStream, time::sleep};

use super::{
    sentinel::Sentinel,
    signals,
    tree::{LEFTOVER_GRACE, POLL_INTERVAL, Tree},
};
use crate::signal::Stop;

/// First argument of the keeper. The command follows.
const KEEPER_FLAG: &str = "--keep-command";

/// Message that ends the keeper, and leaves the processes running.
const LET_GO: i64 = -1;

/// Time limit for the start of the command.
const START_TIME: Duration = Duration::from_secs(30);

/// Longest time for which the keeper sleeps without a look at the clock. On macOS, timers stop while the machine sleeps.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Handle of the keeper, in `lock`.
pub(super) struct Keeper {
    pub(super) pid: Pid,
    pub(super) line: Line,
}

impl Keeper {
    /// Starts the keeper and `command`, which may run for `time`. Also returns the id of the command.
    pub(super) fn start(command: &Command, shares_group: bool, time: Duration) -> io::Result<(Self, Pid)> {
        let (mut socket, keepers_end) = BlockingStream::pair()?;
        let group = if shares_group { getpgrp().as_raw() } else { 0 };
        send_input(&socket, group.into())?;
        socket.write_all(&deadline_after(time).to_be_bytes())?;

        let mut keeper = Command::new(own_program());
        keeper.arg0("rivven-keeper").arg(KEEPER_FLAG);
        keeper.arg(command.get_program()).args(command.get_args());
        keeper.envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        // A signal to the group of `lock`, as from `timeout`, must not reach the keeper.
        keeper.process_group(0).stdin(OwnedFd::from(keepers_end));
        let pid = Pid::from_raw(keeper.spawn()?.id().cast_signed());
        // It holds the keeper's end of the socket, which would hide the keeper's death.
        drop(keeper);

        socket.set_read_timeout(Some(START_TIME))?;
        let mut started = [0; 8];
        socket.read_exact(&mut started)?;
        let started = i32::try_from(i64::from_be_bytes(started)).map_err(io::Error::other)?;
        if started <= 0 {
            return Err(io::Error::from_raw_os_error(-started));
        }
        let line = Line::new(socket)?;
        Ok((Self { pid, line }, Pid::from_raw(started)))
    }

    /// Returns a function that lets the command run for a time from its call on.
    pub(super) fn postponer(&self) -> io::Result<impl Fn(Duration) + use<>> {
        let socket = self.line.socket.as_fd().try_clone_to_owned()?;
        Ok(move |time| send(&socket, deadline_after(time)))
    }

    pub(super) fn let_go(&self) {
        self.line.send(LET_GO);
    }
}

/// One end of the socket between `lock` and the keeper. It never blocks.
pub(super) struct Line {
    socket: UnixStream,
    /// Bytes of a message that has arrived in part.
    received: Vec<u8>,
}

/// State of a [`Line`].
pub(super) enum Received {
    Number(i64),
    Nothing,
    /// The other process has ended.
    Closed,
}

impl Line {
    fn new(socket: BlockingStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket: UnixStream::from_std(socket)?,
            received: Vec::new(),
        })
    }

    fn send(&self, number: i64) {
        send(&self.socket, number);
    }

    /// Waits until [`Self::receive`] may have something new. Cancel safe.
    pub(super) async fn readable(&self) {
        // `receive` finds an error too.
        let _ = self.socket.readable().await;
    }

    pub(super) fn receive(&mut self) -> Received {
        let mut byte = [0];
        loop {
            match self.socket.try_read(&mut byte) {
                Ok(1..) => self.received.extend(byte),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Received::Nothing,
                Ok(0) | Err(_) => return Received::Closed,
            }
            if let Ok(message) = <[u8; 8]>::try_from(self.received.as_slice()) {
                self.received.clear();
                return Received::Number(i64::from_be_bytes(message));
            }
        }
    }
}

/// Drops the message if the other process has ended, or has not read for long.
fn send(socket: impl AsFd, number: i64) {
    let _ = rustix::io::write(socket, &number.to_be_bytes());
}

/// Runs the keeper, if this process was started as one.
pub(crate) fn run_if_keeper() -> Option<ExitCode> {
    let mut words = env::args_os().skip(1);
    let program = words
        .next()
        .filter(|first| first == KEEPER_FLAG)
        .and(words.next())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let kept = runtime.and_then(|runtime| runtime.block_on(keep(program, words.collect())));
    // `lock` notices the end, and reports it.
    Some(kept.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

async fn keep(program: OsString, words: Vec<OsString>) -> io::Result<()> {
    let mut socket = BlockingStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (group, input) = receive_input(&socket)?;
    let mut deadline = [0; 8];
    socket.read_exact(&mut deadline)?;
    let line = Line::new(socket)?;
    // Signals are for `lock` to handle. They are caught and not ignored, because the command would inherit the latter.
    let mut stop = Stop::listen()?;
    stop.watch_terminal()?;
    let mut signals = signals::catch()?;
    let tree = Tree::watch();
    let mut sentinel = Sentinel::start().ok();
    let mut command = Command::new(program);
    let started = command.args(words).stdin(input).process_group(group).spawn();
    let started = started.inspect_err(|error| {
        line.send((-error.raw_os_error().unwrap_or(Errno::EINVAL as i32)).into());
    });
    let pid = Pid::from_raw(started?.id().cast_signed());
    if let Some(sentinel) = &mut sentinel {
        sentinel.guard(pid);
    }
    line.send(pid.as_raw().into());
    let mut kept = Kept {
        command: pid,
        leads_group: group == 0,
        has_ended: false,
        is_abandoned: false,
        deadline: i64::from_be_bytes(deadline),
        sentinel,
        tree,
        line,
    };
    while let Some(pause) = kept.step() {
        tokio::select! {
            biased;
            () = kept.line.readable(), if !kept.is_abandoned => {}
            Some(_) = signals.recv() => {}
            () = sleep(pause) => {}
        }
    }
    Ok(())
}

/// The command, as the keeper sees it.
struct Kept {
    command: Pid,
    leads_group: bool,
    /// Whether the command itself has ended.
    has_ended: bool,
    /// Whether `lock` has ended.
    is_abandoned: bool,
    /// Time of [`now_ms`] at which all processes are killed.
    deadline: i64,
    /// `None` once the command has ended, and on a system without a shell.
    sentinel: Option<Sentinel>,
    tree: Tree,
    line: Line,
}

impl Kept {
    /// Acts on all that has happened. Returns the longest pause before the next step, or `None` if the keeper is done.
    fn step(&mut self) -> Option<Duration> {
        while !self.is_abandoned {
            match self.line.receive() {
                Received::Number(LET_GO) => return None,
                Received::Number(deadline) => self.deadline = deadline,
                Received::Nothing => break,
                Received::Closed => {
                    self.is_abandoned = true;
                    self.deadline = self.deadline.min(deadline_after(LEFTOVER_GRACE));
                    self.send(Signal::SIGTERM);
                    self.send(Signal::SIGCONT);
                }
            }
        }
        if let Some(code) = self.tree.reap(self.command).filter(|_| !self.has_ended) {
            self.has_ended = true;
            if let Some(sentinel) = self.sentinel.take() {
                sentinel.dismiss();
            }
            self.line.send(code.into());
        }
        if self.has_ended && !self.tree.has_child() && self.tree.members(self.command).is_empty() {
            return None;
        }
        let Ok(left @ 1..) = u64::try_from(self.deadline.saturating_sub(now_ms())) else {
            if self.leads_group {
                let _ = killpg(self.command, Signal::SIGKILL);
            }
            self.send(Signal::SIGKILL);
            return Some(POLL_INTERVAL);
        };
        let longest = if self.has_ended { POLL_INTERVAL } else { MAX_SLEEP };
        Some(Duration::from_millis(left).min(longest))
    }

    fn send(&self, signal: Signal) {
        let mut members = self.tree.members(self.command);
        members.extend((!self.has_ended).then_some(self.command));
        for pid in members {
            // The process may have ended already.
            let _ = kill(pid, signal);
        }
    }
}

/// Time on a clock that both processes share, so that a message that waits in the socket extends no deadline.
fn now_ms() -> i64 {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from);
    now.map_or(i64::MAX, milliseconds)
}

fn deadline_after(time: Duration) -> i64 {
    now_ms().saturating_add(milliseconds(time))
}

fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Path of this program. On Linux it stays valid if an upgrade has replaced the file while `lock` was waiting.
fn own_program() -> PathBuf {
    let running = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
    let found = running.or_else(|| env::current_exe().ok());
    found.unwrap_or_else(|| env::args_os().next().unwrap_or_default().into())
}

fn send_input(socket: &BlockingStream, group: i64) -> io::Result<()> {
    let input = io::stdin();
    let files = [input.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut attached = SendAncillaryBuffer::new(&mut space);
    attached.push(SendAncillaryMessage::ScmRights(&files));
    let message = group.to_be_bytes();
    sendmsg(
        socket,
        &[IoSlice::new(&message)],
        &mut attached,
        SendFlags::empty(),
    )?;
    Ok(())
}

/// Receives the message of [`send_input`].
fn receive_input(socket: &BlockingStream) -> io::Result<(i32, OwnedFd)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut attached = RecvAncillaryBuffer::new(&mut space);
    let mut message = [0; 8];
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut message)],
        &mut attached,
        RecvFlags::empty(),
    )?;
    let input = attached.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    let group = i32::try_from(i64::from_be_bytes(message)).map_err(io::Error::other)?;
    // Unlike the received descriptor, its copy is not inherited.
    Ok((group, input.ok_or(io::ErrorKind::InvalidData)?.try_clone()?))
}
