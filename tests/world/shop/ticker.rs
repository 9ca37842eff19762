//! State whose timer ticks all the time, and queues an effect with each tick. In two releases.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use rivven_state::{BoxError, Context, EffectRun, Encoded, State};
use serde::{Deserialize, Serialize};

use super::{
    WORK,
    journal::{Journal, Part, Step},
};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ticker {
    /// `None` until the first order.
    last_tick: Option<SystemTime>,
    /// Time of each tick that is not announced yet, by its index.
    ticks: BTreeMap<u64, SystemTime>,
    orders: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Order,
    Tick,
    Announced(u64),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Orders(u64),
}

impl Ticker {
    #[expect(clippy::unnecessary_wraps, reason = "the signature that `effects` needs")]
    pub(super) fn pending(&self, most: usize) -> Result<Vec<(u64, SystemTime)>, BoxError> {
        Ok(self.ticks.iter().take(most).map(|(id, at)| (*id, *at)).collect())
    }
}

impl State for Ticker {
    type Command = Command;
    type Answer = Answer;
    type Query = ();
    type Reply = u64;
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> Answer {
        match command {
            Command::Order => {
                self.orders += 1;
                self.last_tick.get_or_insert(context.time());
            }
            Command::Tick => {
                self.last_tick = Some(context.time());
                self.ticks.insert(context.index(), context.time());
            }
            Command::Announced(id) => drop(self.ticks.remove(&id)),
        }
        Answer::Orders(self.orders)
    }

    /// Returns the version of the data.
    fn query(&self, (): ()) -> u64 {
        1
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        Some((self.last_tick? + WORK, Command::Tick))
    }
}

/// Effect of the tick at `at`.
pub(super) async fn announce(journal: Journal, at: SystemTime, run: EffectRun) -> Result<Command, BoxError> {
    let tick = Part::Timers.item(0, run.id);
    // By the clock of the state, which a simulation does not share with the journal. Only the distances count.
    let late = SystemTime::UNIX_EPOCH + Duration::from_millis(rivven_cluster::monitoring::unix_ms());
    let at = journal
        .now()
        .saturating_sub(late.duration_since(at).unwrap_or_default());
    if run.attempt == 1 {
        journal.note_at(tick, Step::Began, at);
        journal.note_at(tick, Step::Ended, at + WORK);
    }
    journal.work(Part::Effects.item(0, run.id), 2 * WORK).await;
    Ok(Command::Announced(run.id))
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct CountingTicker {
    ticker: Ticker,
    /// Number of orders at the upgrade.
    counted: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum NewCommand {
    Order,
    Tick,
    Announced(u64),
    Count,
}

impl From<Command> for NewCommand {
    fn from(command: Command) -> Self {
        match command {
            Command::Order => Self::Order,
            Command::Tick => Self::Tick,
            Command::Announced(id) => Self::Announced(id),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum NewAnswer {
    Orders(u64),
    Counted,
}

impl CountingTicker {
    pub(super) fn pending(&self, most: usize) -> Result<Vec<(u64, SystemTime)>, BoxError> {
        self.ticker.pending(most)
    }
}

impl State for CountingTicker {
    type Command = NewCommand;
    type Answer = NewAnswer;
    type Query = ();
    type Reply = u64;
    const VERSION: u32 = 2;
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: NewCommand) -> NewAnswer {
        let command = match command {
            NewCommand::Order => Command::Order,
            NewCommand::Tick => Command::Tick,
            NewCommand::Announced(id) => Command::Announced(id),
            NewCommand::Count => {
                self.counted = Some(self.ticker.orders);
                return NewAnswer::Counted;
            }
        };
        let Answer::Orders(orders) = self.ticker.apply_with(context, command);
        NewAnswer::Orders(orders)
    }

    fn query(&self, (): ()) -> u64 {
        1 + u64::from(self.counted.is_some())
    }

    fn next_timer(&self) -> Option<(SystemTime, NewCommand)> {
        self.ticker
            .next_timer()
            .map(|(due, command)| (due, command.into()))
    }

    fn version_of(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Count) {
            2
        } else {
            1
        }
    }

    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        let ticker = old.decode()?;
        Ok(Self {
            ticker,
            counted: None,
        })
    }

    fn migrations() -> Vec<(u32, NewCommand)> {
        vec![(2, NewCommand::Count)]
    }
}
