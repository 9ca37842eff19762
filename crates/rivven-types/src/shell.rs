//! [`ShellCommand`]: a command that a message suggests, in a form that is safe to paste into a shell.

use alloc::{borrow::ToOwned, format, string::String, vec::Vec};
use core::fmt::{self, Display};

/// Command with values of a user in it. The shell reads each value as one word, and the program reads none as a flag.
#[derive(Clone, Debug)]
#[must_use]
pub struct ShellCommand {
    words: Vec<String>,
    /// Operands from the first one on that looks like a flag. They follow `--`, at the end.
    after_flags: Vec<String>,
}

impl ShellCommand {
    /// Begins with `words`, such as `rivven-node topic delete`.
    pub fn new(words: &'static str) -> Self {
        Self {
            words: Vec::from([words.to_owned()]),
            after_flags: Vec::new(),
        }
    }

    /// Adds an argument that is known by its position.
    pub fn operand(mut self, value: impl Display) -> Self {
        let value = format!("{value}");
        if value.starts_with('-') || !self.after_flags.is_empty() {
            self.after_flags.push(shell_quoted(&value));
        } else {
            self.words.push(shell_quoted(&value));
        }
        self
    }

    /// Adds the flag `name` with its value.
    pub fn option(mut self, name: &str, value: impl Display) -> Self {
        self.words.push(shell_option(name, value));
        self
    }

    /// Adds subcommands or flags that contain no value of a user.
    pub fn words(mut self, words: &'static str) -> Self {
        self.words.push(words.to_owned());
        self
    }
}

impl Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words.join(" "))?;
        if self.after_flags.is_empty() {
            return Ok(());
        }
        write!(f, " -- {}", self.after_flags.join(" "))
    }
}

/// The flag `name` with its value, as [`ShellCommand::option`] writes them.
#[must_use]
pub fn shell_option(name: &str, value: impl Display) -> String {
    let value = format!("{value}");
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", shell_quoted(&value))
}

/// Quotes `text` as one word for a shell.
#[must_use]
pub fn shell_quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:,@%=".contains(c);
    // zsh replaces a word that begins with `=` by the path of a program.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn a_value_stays_one_word_and_never_becomes_a_flag() {
        for (value, expected) in [
            ("a/b.c", "run a/b.c 7 --to a/b.c --now"),
            ("a b", "run 'a b' 7 --to 'a b' --now"),
            ("it's; $x", r"run 'it'\''s; $x' 7 --to 'it'\''s; $x' --now"),
            ("", "run '' 7 --to '' --now"),
            ("~/*", "run '~/*' 7 --to '~/*' --now"),
            ("--all", "run --to=--all --now -- --all 7"),
        ] {
            let command = ShellCommand::new("run").operand(value).operand(7);
            let command = command.option("--to", value).words("--now");
            assert_eq!(command.to_string(), expected);
        }
    }
}
