//! Chat rooms with numbered lines and listeners, on three nodes of which one is killed: `cargo run --example chat`.
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::{collections::VecDeque, time::Duration};

use futures_util::future::try_join_all;
use rivven_node::{App, Call, Client, Cluster, Context, Entity, Handle, Result, errors::ErrorClass};
use serde::{Deserialize, Serialize};

/// Number of lines that a room keeps. Each call stores the whole room, so a longer history belongs in a topic.
const HISTORY: usize = 100;

#[derive(Default, Serialize, Deserialize)]
struct Room {
    last_number: u64,
    lines: VecDeque<(u64, Say)>,
}

impl Entity for Room {
    const NAME: &str = "rooms";
}

#[derive(Serialize, Deserialize)]
struct Say {
    author: String,
    text: String,
    /// Added in release 2. Release 1 ignores it, and its calls and stored lines are read with `None`.
    reply_to: Option<u64>,
}

impl Call for Say {
    const NAME: &str = "rooms.say";
    /// Number of the line.
    type Answer = u64;
}

impl Handle<Say> for Room {
    async fn handle(&mut self, say: Say, _: Context) -> Result<u64> {
        if self.lines.len() == HISTORY {
            self.lines.pop_front();
        }
        self.last_number += 1;
        self.lines.push_back((self.last_number, say));
        Ok(self.last_number)
    }
}

/// A program for production passes this to `rivven_node::main`.
fn setup(app: &mut App) -> Result<()> {
    app.entities::<Room>().on::<Say>();
    Ok(())
}

// The rest of the file tries the chat.

const ROOMS: [&str; 4] = ["lobby", "kitchen", "garden", "attic"];
const LINES: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Types of a client that was built with release 1.
mod release_1 {
    use super::{Call, Context, Deserialize, Entity, Handle, Result, Serialize};

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Room {}

    impl Entity for Room {
        const NAME: &str = "rooms";
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Say {
        pub(crate) author: String,
        pub(crate) text: String,
    }

    impl Call for Say {
        const NAME: &str = "rooms.say";
        type Answer = u64;
    }

    impl Handle<Say> for Room {
        async fn handle(&mut self, _: Say, _: Context) -> Result<u64> {
            Err("no node runs release 1 any more".into())
        }
    }
}

/// Ann, whose client has release 1, asks a question. Bob replies to it.
async fn converse(client: &Client, name: &str) -> Result<()> {
    let old_room = client.entity::<release_1::Room>(name).with_timeout(TIMEOUT);
    let room = client.entity::<Room>(name).with_timeout(TIMEOUT);
    let question = release_1::Say {
        author: "ann".into(),
        text: "still there?".into(),
    };
    let asked = old_room.call(&question).await?;
    let reply = Say {
        author: "bob".into(),
        text: "yes".into(),
        reply_to: Some(asked),
    };
    room.call(&reply).await?;
    Ok(())
}

async fn talk(client: &Client, doomed: &Cluster) -> Result<()> {
    for round in 0..LINES / 2 {
        if round == 1 {
            println!("killing node {}", doomed.node_id());
            doomed.kill().await;
        }
        try_join_all(ROOMS.map(|room| converse(client, room))).await?;
    }
    Ok(())
}

/// Prints each line of the room `name` once. Fails if a line is missing.
async fn listen(client: &Client, name: &str) -> Result<()> {
    let mut changes = client.entity::<Room>(name).with_timeout(TIMEOUT).watch();
    let mut heard = 0;
    while heard < LINES {
        let mut lines = match changes.next().await {
            Ok(room) => room.unwrap_or_default().lines,
            // The watch goes on once the cluster answers again.
            Err(error) if error.kind() == ErrorClass::Unavailable => continue,
            Err(error) => return Err(error.into()),
        };
        lines.retain(|(number, _)| *number > heard);
        for (number, say) in lines {
            heard += 1;
            if number != heard {
                return Err(format!("line {heard} of the {name} is missing").into());
            }
            let reply = say.reply_to.map(|line| format!(" (to line {line})"));
            println!(
                "{name} {number}. {}{}: {}",
                say.author,
                reply.unwrap_or_default(),
                say.text
            );
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let [first, _, _] = rivven_node::dev(setup).await?;
    let client = first.dev_client().await?;
    let listeners = try_join_all(ROOMS.map(|room| listen(&client, room)));
    tokio::try_join!(talk(&client, &first), listeners)?;
    Ok(())
}
