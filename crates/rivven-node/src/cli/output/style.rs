//! Colours on a terminal. They only repeat what the text says.

use std::{env, fmt};

use rivven_cluster::HealthState;

/// Style of text for one output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Style {
    colours: bool,
}

impl Style {
    /// Colours for a terminal, unless the environment variable `NO_COLOR` is set (<https://no-color.org>).
    pub(crate) fn new(is_terminal: bool) -> Self {
        let refused = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self {
            colours: is_terminal && !refused,
        }
    }

    /// Text with its first word in the colour of `state`.
    pub(crate) fn state(self, text: &str, state: HealthState) -> String {
        let colour = match state {
            HealthState::Healthy => 32,
            HealthState::Degraded => 33,
            HealthState::Unhealthy => 31,
        };
        match text.split_once(' ') {
            Some((word, rest)) if self.colours => format!("{} {rest}", painted(word, colour)),
            _ => text.to_owned(),
        }
    }
}

fn painted(text: impl fmt::Display, colour: u8) -> String {
    format!("\x1b[1;{colour}m{text}\x1b[0m")
}
