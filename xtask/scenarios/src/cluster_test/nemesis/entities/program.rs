//! Releases of a program that is built on `rivven_node::main`. Each has the entity `tallies`, and the shards `prices`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use rivven_node::{App, Call, Context, Result};
use serde::{Deserialize, Serialize};

/// Name and size of the set of shards, whose `gain` fails in the broken release.
pub(super) const PRICES: &str = "prices";
const PRICE_SHARDS: u32 = 12;

/// Most time that a handler takes. Faults then hit calls that have begun, but are not stored yet.
const MAX_WORK_MS: u64 = 40;

/// Release of the program. The harness passes fixed arguments, so the file name of the program selects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    First,
    /// The entity, its call and the answer have a further field.
    Second,
    /// Like the second, but it can serve no shard of `prices`.
    Broken,
}

impl Release {
    pub(super) const ALL: [Self; 3] = [Self::First, Self::Second, Self::Broken];

    /// Release that this process was started as.
    pub fn of_process() -> Option<Self> {
        let program = PathBuf::from(std::env::args_os().next()?);
        Self::ALL
            .into_iter()
            .find(|release| program.ends_with(release.name()))
    }

    /// Runs the command of this process, as `rivven-node` would.
    pub fn main(self) -> ExitCode {
        rivven_node::main(move |app| self.set_up(app))
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::First => "entities-1",
            Self::Second => "entities-2",
            Self::Broken => "entities-broken",
        }
    }

    fn set_up(self, app: &mut App) -> Result<()> {
        if self == Self::First {
            app.entities::<first::Tally>().on::<first::Add>();
        } else {
            app.entities::<second::Tally>().on::<second::Add>();
        }
        app.on_start(move |cluster| {
            let prices =
                cluster.shards(PRICES, PRICE_SHARDS, move |_| async move { self.open_database() })?;
            prices.on(async |_, _: Quote, _: Context| Ok(()))?;
            Ok(())
        });
        Ok(())
    }

    fn open_database(self) -> Result<()> {
        match self {
            Self::First | Self::Second => Ok(()),
            Self::Broken => Err("the database refuses the password".into()),
        }
    }
}

/// Call to the owner of a key of [`PRICES`].
#[derive(Serialize, Deserialize)]
pub(super) struct Quote {}

impl Call for Quote {
    const NAME: &str = "prices.quote";
    type Answer = ();
}

async fn work(amount: u64) {
    tokio::time::sleep(Duration::from_millis(amount % MAX_WORK_MS)).await;
}

/// Types of [`Release::First`].
pub(super) mod first {
    use rivven_node::{Call, Context, Entity, Handle, Result};
    use serde::{Deserialize, Serialize};

    use crate::cluster_test::nemesis::entities::program::work;

    #[derive(Clone, Debug, Default, Serialize, Deserialize)]
    pub(crate) struct Tally {
        pub(crate) calls: u64,
        pub(crate) sum: u64,
    }

    impl Tally {
        pub(crate) const fn add(&mut self, amount: u64) {
            self.calls += 1;
            self.sum += amount;
        }
    }

    impl Entity for Tally {
        const NAME: &str = "tallies";
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Add {
        pub(crate) amount: u64,
    }

    impl Call for Add {
        const NAME: &str = "tallies.add";
        type Answer = Tally;
    }

    impl Handle<Add> for Tally {
        async fn handle(&mut self, add: Add, _: Context) -> Result<Self> {
            work(add.amount).await;
            self.add(add.amount);
            Ok(self.clone())
        }
    }
}

/// Types of [`Release::Second`].
pub(super) mod second {
    use rivven_node::{Call, Context, Entity, Handle, Result};
    use serde::{Deserialize, Serialize};

    use crate::cluster_test::nemesis::entities::program::work;

    #[derive(Clone, Debug, Default, Serialize, Deserialize)]
    pub(crate) struct Tally {
        pub(crate) calls: u64,
        pub(crate) sum: u64,
        /// Label of the last call that had one.
        pub(crate) label: Option<String>,
    }

    impl Entity for Tally {
        const NAME: &str = "tallies";
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Add {
        pub(crate) amount: u64,
        pub(crate) label: Option<String>,
    }

    impl Call for Add {
        const NAME: &str = "tallies.add";
        type Answer = Tally;
    }

    impl Handle<Add> for Tally {
        async fn handle(&mut self, add: Add, _: Context) -> Result<Self> {
            work(add.amount).await;
            self.calls += 1;
            self.sum += add.amount;
            if add.label.is_some() {
                self.label = add.label;
            }
            Ok(self.clone())
        }
    }
}
