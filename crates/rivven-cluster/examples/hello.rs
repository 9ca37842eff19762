//! First program of the README: three nodes and a key.
#![allow(clippy::print_stdout, reason = "an example shows what happens")]
use rivven_cluster::{Cluster, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let [first, _, third] = Cluster::dev().await?;
    // Any node takes a write, and answers once a majority has it on disk.
    first.key("greeting").put("hello").await?;
    let greeting: Option<String> = third.key("greeting").get().await?;
    println!("node 3 reads {greeting:?}");
    Ok(())
}
