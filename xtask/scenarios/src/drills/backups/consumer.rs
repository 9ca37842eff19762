//! A consumer that postpones a record, which no command of `rivven-node` does.
//!
//! It runs in a process of its own, because certificates are valid only under the clock of the site.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rivven_cluster::{Client, ClientConfig};
use rivven_consumer::{BatchConsumer, ConsumerOptions, Event};
use tokio::time::timeout;

use super::site::{OPERATOR, SERVERS};

const GROUP: &str = "mailer";
pub(super) const TOPIC: &str = "letters";

/// Value of the record that the consumer postpones.
pub(super) const UNDELIVERABLE: &str = "undeliverable";

const TIMEOUT: Duration = Duration::from_secs(90);

/// Reads the topic up to the offset `end`, and commits. Prints the value of each record that it acknowledges.
pub(super) fn run(end: u64) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let consumed = runtime.block_on(async { timeout(TIMEOUT, Box::pin(consume(end))).await });
    consumed.with_context(|| format!("the group does not get the record before offset {end}"))?
}

async fn consume(end: u64) -> Result<()> {
    let mut nodes = Vec::new();
    for address in SERVERS.split(',') {
        nodes.push(address.parse()?);
    }
    let client = Client::connect(ClientConfig::new(OPERATOR, nodes)).await?;
    let mut consumer = BatchConsumer::join(&client, GROUP, [TOPIC], ConsumerOptions::default()).await?;
    let mut reached = 0;
    while reached < end {
        let Event::Records(deliveries) = consumer.next(100).await? else {
            continue;
        };
        for delivery in deliveries {
            reached = reached.max(delivery.record.offset + 1);
            if delivery.record.value == UNDELIVERABLE {
                delivery.postpone();
            } else {
                println!("{}", str::from_utf8(&delivery.record.value)?);
                delivery.ack();
            }
        }
    }
    consumer.close().await?;
    client.shutdown().await;
    Ok(())
}
