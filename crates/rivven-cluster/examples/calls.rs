//! A typed call between nodes, over the cluster's mutual TLS.
//!
//! `cargo run --example calls`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use rivven_cluster::{Call, Cluster, Context, Error, Result};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Divide {
    number: u64,
    by: u64,
}

impl Call for Divide {
    const NAME: &str = "example.divide";
    type Answer = u64;
}

async fn divide(Divide { number, by }: Divide, cx: Context) -> Result<u64> {
    println!("dividing {number} by {by} for node {}", cx.caller().peer.node);
    Ok(number.checked_div(by).ok_or("cannot divide by zero")?)
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Error> {
    let [first, second] = Cluster::dev().await?;
    second.serve(divide)?;

    // The first node has no handler, so the call goes on to the second.
    let result = first.any_node().call(&Divide { number: 42, by: 6 }).await?;
    println!("the result is {result}");
    if let Err(error) = first.node(2).call(&Divide { number: 42, by: 0 }).await {
        println!("{error}; code: {}, outcome: {:?}", error.code(), error.outcome());
    }
    Ok(())
}
