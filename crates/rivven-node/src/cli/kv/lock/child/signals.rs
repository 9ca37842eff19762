//! Signals that would end or suspend this process while its command goes on.

use std::io;

use nix::sys::signal::Signal;
use signal_hook::iterator::{SignalsInfo, exfiltrator::WithRawSiginfo};
use tokio::sync::mpsc;

/// Number of signals that wait to be handled. The thread that receives them waits for a free place.
const MAX_PENDING: usize = 16;

/// Caught signals. `Stop` catches SIGTERM and SIGHUP. SIGSEGV, SIGBUS, SIGILL and SIGFPE report faults of this process,
/// from which a handler cannot return.
const CAUGHT: &[Signal] = &[
    Signal::SIGCHLD,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGTSTP,
    Signal::SIGTTIN,
    Signal::SIGTTOU,
    Signal::SIGABRT,
    Signal::SIGALRM,
    Signal::SIGPROF,
    Signal::SIGSYS,
    Signal::SIGTRAP,
    Signal::SIGVTALRM,
    Signal::SIGXCPU,
    Signal::SIGXFSZ,
];

/// Signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caught {
    /// `None` for a real-time signal.
    pub(super) signal: Option<Signal>,
    /// False if a process has certainly sent it, and not a terminal.
    pub(super) may_be_typed: bool,
}

/// Catches the signals until the process ends.
pub(super) fn catch() -> io::Result<mpsc::Receiver<Caught>> {
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(CAUGHT.iter().map(|signal| *signal as i32))?;
    #[cfg(target_os = "linux")]
    {
        let named = [Signal::SIGIO, Signal::SIGPWR, Signal::SIGSTKFLT].map(|signal| signal as i32);
        for signal in named
            .into_iter()
            .chain(nix::libc::SIGRTMIN()..=nix::libc::SIGRTMAX())
        {
            // Emulators reserve some for themselves.
            let _ = signals.add_signal(signal);
        }
    }
    let (sender, receiver) = mpsc::channel(MAX_PENDING);
    std::thread::Builder::new()
        .name("rivven-signals".into())
        .spawn(move || {
            for info in &mut signals {
                // Nobody receives it once the command has ended.
                let _ = sender.blocking_send(Caught {
                    signal: Signal::try_from(info.si_signo).ok(),
                    // Linux gives positive codes to the signals of the kernel only.
                    may_be_typed: !cfg!(target_os = "linux") || info.si_code > 0,
                });
            }
        })?;
    Ok(receiver)
}
