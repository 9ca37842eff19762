//! Confirmation of a deletion.

use std::io::{self, IsTerminal as _, Write as _};

/// Whether the user has given `word`: as the `flag` `--confirm`, or else on a terminal after the `question`.
pub(crate) fn is_confirmed(word: &str, flag: Option<&str>, question: &str) -> io::Result<bool> {
    if flag.is_some() || !io::stdin().is_terminal() {
        return Ok(flag == Some(word));
    }
    write!(io::stderr(), "{question}")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\n', '\r']) == word)
}

/// Whether a person has typed this command, so that one which scripts run without a flag may ask.
///
/// A script that was started at a terminal has that terminal too. But only an interactive shell makes each command the
/// leader of a process group.
pub(crate) fn is_typed() -> bool {
    #[cfg(unix)]
    if rustix::process::getpgrp() != rustix::process::getpid() {
        return false;
    }
    io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()
}
