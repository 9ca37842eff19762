//! A service for production: chat rooms whose lines survive the loss of a node. It has every command of `rivven-node`.
//!
//! `cargo run --example service -- run --dev` starts one node of it.

use std::process::ExitCode;

use rivven_node::{Call, Context, Entity, Handle, Result};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Room {
    lines: Vec<String>,
}

impl Entity for Room {
    const NAME: &str = "rooms";
}

#[derive(Serialize, Deserialize)]
struct Say {
    text: String,
}

impl Call for Say {
    const NAME: &str = "rooms.say";
    type Answer = usize;
}

impl Handle<Say> for Room {
    async fn handle(&mut self, say: Say, _: Context) -> Result<usize> {
        self.lines.push(say.text);
        Ok(self.lines.len())
    }
}

fn main() -> ExitCode {
    rivven_node::main(|app| {
        app.entities::<Room>().on::<Say>();
        Ok(())
    })
}
