//! Members find one another through one of them, and notice when one dies or leaves.
//!
//! `cargo run --example membership`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::error::Error;

use rivven_swim::{MemberEvent, SwimConfig, SwimNode};

async fn start(known: &[&SwimNode]) -> Result<SwimNode, Box<dyn Error>> {
    let config = SwimConfig {
        bind_addr: "127.0.0.1:0".parse()?,
        known_peers: known.iter().map(|node| node.local_addr().into()).collect(),
        protocol_period_ms: 100,
        suspect_timeout_ms: 500,
    };
    Ok(SwimNode::new(config).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let observer = start(&[]).await?;
    let mut events = observer.events();
    let mut dies = Some(start(&[&observer]).await?);
    let mut leaves = Some(start(&[&observer]).await?);
    let mut alive = 0;
    while let Some(event) = events.next().await {
        match event {
            MemberEvent::Alive(member) => {
                println!("{} is alive", member.addr);
                alive += 1;
                if alive == 2 {
                    // Dropped without a goodbye, like a process that is killed.
                    drop(dies.take());
                }
            }
            MemberEvent::Suspect(member) => println!("{} does not answer", member.addr),
            MemberEvent::Dead(member) => {
                println!("{} is dead", member.addr);
                if let Some(node) = leaves.take() {
                    node.leave().await;
                }
            }
            MemberEvent::Left(member) => {
                println!("{} has left", member.addr);
                break;
            }
            _ => {}
        }
    }
    Ok(())
}
