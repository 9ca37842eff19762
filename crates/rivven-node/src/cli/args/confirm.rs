//! Confirmation of a deletion.

use std::io::{self, IsTerminal as _, Write as _};

use crate::cli::output::printable_lines;

/// Whether the user has confirmed an action by giving `word`.
///
/// `flag` is the value of `--confirm`. If the flag is present, it must equal `word`. If it is absent and standard input
/// is a terminal, prints `question` and reads the answer.
pub(crate) fn is_confirmed(word: &str, flag: Option<&str>, question: &str) -> io::Result<bool> {
    if flag.is_some() || !io::stdin().is_terminal() {
        return Ok(flag == Some(word));
    }
    write!(io::stderr(), "{}", printable_lines(question))?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\n', '\r']) == word)
}

/// Whether a person has typed this command in an interactive shell, as opposed to a script running it. This lets a
/// command prompt people for confirmation, while scripts run it without a prompt or an extra flag.
///
/// Checking for a terminal is not enough, because a script that was started at a terminal inherits that terminal. So
/// this function also checks that the process is the leader of its process group. An interactive shell starts each
/// command in a process group of its own, whereas a script does not.
///
/// The group is 0 if its leader is outside the PID namespace, as under `nsenter`. `rustix` cannot return that.
pub(crate) fn is_typed() -> bool {
    #[cfg(unix)]
    if nix::unistd::getpgrp() != nix::unistd::getpid() {
        return false;
    }
    io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()
}
