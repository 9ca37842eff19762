//! [`Greedy`]: the client that takes all that it can get of one service.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::join_all;
use rivven_cluster::Client;
use rivven_group::{Groups, Subscription};
use rivven_log::{LogClient, NewRecord, PartitionLog};
use rivven_state::{Freshness, StateAccess as _};
use tokio::time::timeout;

use crate::program::{Pile, STATE};

/// Topic of this client.
pub(crate) const BULK_TOPIC: &str = "bulk";

/// Number of calls that it makes at the same time.
const CALLERS: usize = 500;

/// Size of a record, a value and a reply. Those of all callers together are twice the memory budget of a small node.
const LARGE_BYTES: usize = 256 << 10;

/// Size of a command of the state.
const PIECE_BYTES: usize = 16 << 10;

/// Time limit of a call.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Answer of a call that has succeeded.
pub(crate) const SERVED: &str = "served";

/// Client that counts its answers by their code. Clones share the counts.
#[derive(Clone)]
pub(crate) struct Greedy {
    client: Client,
    answers: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Greedy {
    pub(crate) fn new(client: Client) -> Self {
        let answers = Arc::default();
        Self { client, answers }
    }

    pub(crate) fn answers(&self) -> BTreeMap<String, usize> {
        self.answers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) async fn shutdown(&self) {
        self.client.shutdown().await;
    }

    /// Appends `count` large records at the same time.
    pub(crate) async fn append(self, count: usize) -> Result<()> {
        let log = self.log().await?;
        let appends = (0..count).map(|_| log.append(NewRecord::new(vec![0; LARGE_BYTES])));
        for appended in join_all(appends).await {
            self.count(appended.as_ref().err().map(|error| error.code()));
        }
        Ok(())
    }

    /// Reads the first record with all callers.
    pub(crate) async fn read(self) -> Result<()> {
        let log = self.log().await?;
        let read = async || {
            let read = log.read(0, LARGE_BYTES, Duration::ZERO).await;
            self.count(read.as_ref().err().map(|error| error.code()));
        };
        join_all((0..CALLERS).map(|_| read())).await;
        Ok(())
    }

    /// Makes the state grow by `bytes`, with commands that are all sent at the same time.
    pub(crate) async fn propose(self, bytes: usize) -> Result<()> {
        let state = self.client.state::<Pile>(STATE)?.with_timeout(TIMEOUT);
        let piece = Bytes::from(vec![0; PIECE_BYTES]);
        for proposed in join_all((0..bytes / PIECE_BYTES).map(|_| state.propose(piece.clone()))).await {
            self.count(proposed.as_ref().err().map(|error| error.code()));
        }
        Ok(())
    }

    /// Asks the state for a large reply with all callers.
    pub(crate) async fn query(self) -> Result<()> {
        let state = self.client.state::<Pile>(STATE)?.with_timeout(TIMEOUT);
        let query = async || {
            let reply = state
                .query(Freshness::Linearizable, LARGE_BYTES / PIECE_BYTES)
                .await;
            self.count(reply.as_ref().err().map(|error| error.code()));
        };
        join_all((0..CALLERS).map(|_| query())).await;
        Ok(())
    }

    /// Lets every caller join one of 50 groups, and commit without a pause.
    pub(crate) async fn work(self) -> Result<()> {
        join_all((0..CALLERS).map(|number| self.work_in(format!("greedy-{}", number % 50)))).await;
        Ok(())
    }

    /// Puts a large value under each of these keys, at the same time.
    pub(crate) async fn put(self, keys: Vec<String>) -> Result<()> {
        let kv = self.client.kv().with_timeout(TIMEOUT);
        let value = Bytes::from(vec![0; LARGE_BYTES]);
        for put in join_all(keys.into_iter().map(|key| kv.put(key, value.clone()))).await {
            self.count(put.as_ref().err().map(|error| error.code()));
        }
        Ok(())
    }

    async fn work_in(&self, group: String) {
        let work = async {
            let group = Groups::from(&self.client).group(group)?;
            let mut worker = group.join(Subscription::shards(10)).await?;
            let claim = worker.next().await?;
            for position in 0..4 {
                claim.commit(position).await?;
            }
            drop(claim);
            worker.leave().await
        };
        match timeout(TIMEOUT, Box::pin(work)).await {
            Ok(worked) => self.count(worked.as_ref().err().map(|error| error.code())),
            Err(_) => self.count(Some("no claim in time")),
        }
    }

    async fn log(&self) -> Result<PartitionLog> {
        let records = LogClient::from(&self.client).with_timeout(TIMEOUT);
        Ok(records.partition(BULK_TOPIC, 0).await?)
    }

    fn count(&self, error: Option<&str>) {
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        *answers.entry(error.unwrap_or(SERVED).to_owned()).or_default() += 1;
    }
}
