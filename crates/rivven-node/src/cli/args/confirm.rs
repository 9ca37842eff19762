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
