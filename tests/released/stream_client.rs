//! Client of the topic `orders`, written against release 0.1.2. `cargo xtask cluster-test upgrade-records` builds it
//! with that release.
//!
//! `stream-client TLS_DIR SERVER` appends each line `PARTITION TEXT` of its input to that partition, and prints all
//! records as the group `old`. It ends with its input, or with the first append that fails.

use anyhow::{Context as _, Result, bail};
use rivven_cluster::{Client, ClientConfig};
use rivven_group::{Claim, Groups, Subscription};
use rivven_log::{LogClient, PartitionLog};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    sync::mpsc,
    task::JoinSet,
};

const TOPIC: &str = "orders";

/// Most lines that wait for one partition.
const MAX_WAITING: usize = 1_000;

#[tokio::main]
async fn main() -> Result<()> {
    let [_, tls_dir, server] = &Vec::from_iter(std::env::args())[..] else {
        bail!("usage: stream-client TLS_DIR SERVER");
    };
    let client = Client::connect(ClientConfig::new(tls_dir, vec![server.parse()?])).await?;
    let logs = LogClient::from(&client);
    let group = Groups::from(&client).group("old")?;
    let mut worker = group.join(Subscription::topics([TOPIC])).await?;
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    let mut queues = Vec::new();
    let mut producers = JoinSet::new();
    loop {
        let line = tokio::select! {
            line = input.next_line() => line?,
            Some(failed) = producers.join_next() => return failed?,
            claim = worker.next() => {
                // After an error the claim is dropped, and comes again.
                tokio::spawn(consume(claim?, logs.clone()));
                continue;
            }
        };
        let Some(line) = line else { break };
        let partition: usize = line.split_once(' ').context("no partition")?.0.parse()?;
        while queues.len() <= partition {
            let (queue, queued) = mpsc::channel(MAX_WAITING);
            producers.spawn(produce(
                logs.partition(TOPIC, queues.len().try_into()?).await?,
                queued,
            ));
            queues.push(queue);
        }
        queues[partition].send(line).await?;
    }
    drop(queues);
    producers.join_all().await.into_iter().collect()
}

async fn produce(log: PartitionLog, mut lines: mpsc::Receiver<String>) -> Result<()> {
    while let Some(line) = lines.recv().await {
        log.append(line).await?;
    }
    Ok(())
}

async fn consume(claim: Claim, logs: LogClient) -> Result<()> {
    let log = logs.partition(TOPIC, claim.partition().number).await?;
    let mut next = claim.offset().await?.unwrap_or_default().position;
    loop {
        let fetched = tokio::select! {
            () = claim.revoked() => return Ok(()),
            fetched = log.read(next, 1 << 20, std::time::Duration::from_secs(60)) => fetched?,
        };
        for record in fetched.records {
            println!("{}", String::from_utf8_lossy(&record.value));
            next = record.offset + 1;
        }
        claim.commit(next).await?;
    }
}
