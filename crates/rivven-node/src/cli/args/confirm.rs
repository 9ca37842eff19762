//! Confirmation of a deletion.

use std::io::{self, IsTerminal as _, Write as _};

/// Whether the user has confirmed by giving `word`. `flag` is the value of `--confirm`, and decides if it is present.
/// Otherwise, if standard input is a terminal, prints `question` and reads the answer.
pub(crate) fn is_confirmed(word: &str, flag: Option<&str>, question: &str) -> io::Result<bool> {
    if flag.is_some() || !io::stdin().is_terminal() {
        return Ok(flag == Some(word));
    }
    write!(io::stderr(), "{question}")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\n', '\r']) == word)
}

/// Whether a person has typed this command in an interactive shell. A command uses this to ask a person for
/// confirmation, while scripts can still run it without a flag.
///
/// Checking for a terminal is not enough, because a script that was started at a terminal inherits that terminal. So
/// this also checks that the process leads its process group, which only an interactive shell arranges for each
/// command.
pub(crate) fn is_typed() -> bool {
    #[cfg(unix)]
    if rustix::process::getpgrp() != rustix::process::getpid() {
        return false;
    }
    io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()
}
