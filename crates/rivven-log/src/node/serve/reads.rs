//! Handles reads from clients on the leader of a partition.

use std::{ops::Range, sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _,
    stream::{self, FuturesUnordered},
};
use rivven_cluster::{Lapsed, identity::Rights, transport::admission::idle};
use rivven_types::internal::lock;
use tokio::time::timeout;

use super::led::{Led, NEW_LEADER_TIMEOUT, Stop};
use crate::{
    Batch,
    error::Refusal,
    node::state::{Commit, Node},
    protocol::Storage,
    wire::{
        MAX_PIECES, MAX_READ_BYTES, READS_AT_ONCE, ReadManyRequest, ReadManyResponse, ReadRequest,
        ReadResponse, Target,
    },
};

/// `read_many` divides its byte limit among the partitions, but allows each partition at least this many bytes.
const MIN_SHARE_BYTES: usize = 32 << 10;

/// Timeout for reading one partition in `read_many`. After a timeout, the client reads that partition in a separate
/// call.
const SHARED_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads many partitions in one call. Waits until any of them has new records or another change to report, and answers
/// only for those partitions.
pub(super) async fn read_many(
    node: &Arc<Node>,
    rights: &Rights,
    request: ReadManyRequest,
) -> ReadManyResponse {
    let parts = request.parts.into_iter().take(MAX_PIECES);
    // If the caller may not read a partition, list that partition in the answer with no result. The client then reads
    // the partition in a separate call, which returns the reason for the refusal.
    let find = |target: &Target| {
        target.check_grant(rights, false).ok()?;
        Led::find(node, target).ok()
    };
    let mut parts: Vec<_> = parts
        .map(|(target, offset)| (find(&target), target, offset))
        .collect();
    let mut commits = Vec::new();
    if parts
        .iter()
        .all(|(led, _, offset)| is_at_end(led.as_ref(), *offset))
    {
        commits.extend(parts.iter().map(|(led, ..)| led.as_ref()?.await_commit()));
        let changes = parts
            .iter_mut()
            .filter_map(|(led, _, offset)| Some((led.as_mut()?, *offset)));
        let mut changes: FuturesUnordered<_> = changes.map(|(led, offset)| beyond(led, offset)).collect();
        let wait = Duration::from_millis(request.wait_ms.into());
        let _ = idle(timeout(wait, changes.next())).await;
    }
    let news = (0_u32..)
        .zip(parts)
        .filter(|(_, (led, _, offset))| !is_at_end(led.as_ref(), *offset));
    let news: Vec<_> = news.collect();
    let max_bytes =
        u32::try_from(MIN_SHARE_BYTES.max(MAX_READ_BYTES / news.len().max(1))).unwrap_or(u32::MAX);
    let reads = news.into_iter().map(|(index, (led, target, offset))| {
        let has_records = led.is_some_and(|led| offset < led.status.borrow().watermark.offset);
        let request = ReadRequest {
            target,
            offset: Some(offset),
            max_bytes,
            wait_ms: 0,
            takes_attributes: true,
            takes_placeholders: false,
        };
        let commit = commits.get_mut(index as usize).and_then(Option::take);
        read_part(Arc::clone(node), index, has_records.then_some(request), commit)
    });
    let mut reads = stream::iter(Vec::from_iter(reads)).buffered(READS_AT_ONCE);
    drop(commits);
    let mut answers = Vec::new();
    let mut bytes = 0;
    while bytes < MAX_READ_BYTES
        && let Some((index, response)) = reads.next().await
    {
        let batches = response.iter().flat_map(|response| &response.batches);
        bytes += batches.map(|batch| batch.bytes().len()).sum::<usize>();
        answers.push((index, response));
    }
    answers
}

fn is_at_end(led: Option<&Led>, offset: u64) -> bool {
    led.is_some_and(|led| {
        let watermark = led.status.borrow().watermark;
        let is_led = led.status.has_changed().is_ok() && led.lead.check().is_ok();
        is_led && watermark.is_current && watermark.offset == offset
    })
}

/// Waits until records are committed beyond `offset`, or the leadership ends.
async fn beyond(led: &mut Led, offset: u64) {
    let _ = led
        .status
        .wait_for(|status| offset < status.watermark.offset)
        .await;
}

async fn read_part(
    node: Arc<Node>,
    index: u32,
    request: Option<ReadRequest>,
    commit: Option<Arc<Commit>>,
) -> (u32, Option<ReadResponse>) {
    let response = async {
        timeout(SHARED_READ_TIMEOUT, Box::pin(read_with(&node, request?, commit)))
            .await
            .ok()?
            .ok()
    };
    (index, response.await)
}

pub(super) async fn read(node: &Arc<Node>, request: ReadRequest) -> Result<ReadResponse, Stop> {
    read_with(node, request, None).await
}

/// Serves a read. `commit` may have its batches, if the caller has waited for them.
async fn read_with(
    node: &Arc<Node>,
    request: ReadRequest,
    mut commit: Option<Arc<Commit>>,
) -> Result<ReadResponse, Stop> {
    let mut led = Led::find(node, &request.target)?;
    let offset = request.offset.unwrap_or(u64::MAX);
    let mut watermark = led.status.borrow().watermark;
    // Committed records never change, so even a deposed leader may serve them. Only a read at or beyond the end of the
    // log needs a confirmed leadership.
    if offset >= watermark.offset {
        led.confirm().await?;
        let current = timeout(
            NEW_LEADER_TIMEOUT,
            led.until(|known| known.is_current || offset < known.offset),
        );
        watermark = current.await.map_err(|_| Lapsed::Unconfirmed)??;
    }
    if offset == watermark.offset {
        commit = led.await_commit();
        let wait = Duration::from_millis(request.wait_ms.into());
        let more = async {
            let status = led
                .status
                .wait_for(|status| offset < status.watermark.offset)
                .await;
            status.map(|status| status.watermark)
        };
        if let Ok(more) = idle(timeout(wait, more)).await {
            watermark = more.map_err(|_| Lapsed::Superseded)?;
        }
    }
    let max_bytes = MAX_READ_BYTES.min(request.max_bytes as usize);
    let start = lock(&led.replica.state).start();
    let (start, batches) = match commit.and_then(|commit| committed(&commit, offset, max_bytes)) {
        _ if !(start..watermark.offset).contains(&offset) => (start, Vec::new()),
        Some(batches) => (start, batches),
        None => stored(node, &led, offset, max_bytes, request.takes_placeholders)
            .await
            .map(|(stored, batches)| (start.max(stored), batches))?,
    };
    let is_current = watermark.is_current && led.lead.check().is_ok();
    let end = watermark.offset.max(start);
    if batches.is_empty() && offset >= start && !is_current {
        return Err(Lapsed::Unconfirmed.into());
    }
    if request.offset.is_some() && !(start..=end).contains(&offset) {
        return Err(Refusal::OffsetOutOfRange {
            offset,
            available: start..end,
        }
        .into());
    }
    Ok(ReadResponse {
        start,
        end: is_current.then_some(end),
        batches: batches.into_iter().filter(|batch| batch.end() <= end).collect(),
    })
}

/// Batches of `commit`, if they begin at `offset`.
fn committed(commit: &Commit, offset: u64, max_bytes: usize) -> Option<Vec<Batch>> {
    let intact = commit.get()?.iter().take_while(|batch| !batch.is_placeholder());
    let batches = Batch::first_within(intact, max_bytes);
    (batches.first()?.offset() == offset).then_some(batches)
}

/// Reads stored batches from `offset` on. Returns the start offset of the log, and the batches.
async fn stored(
    node: &Arc<Node>,
    led: &Led,
    offset: u64,
    max_bytes: usize,
    takes_placeholders: bool,
) -> Result<(u64, Vec<Batch>), Stop> {
    let epoch = led.lead.epoch();
    let read = node.read(&led.replica, offset, move |storage| {
        let batches = storage.is_in(epoch).then(|| storage.read(offset, max_bytes));
        Ok(batches
            .transpose()?
            .map(|batches| (storage.summary().start, batches)))
    });
    let unreadable = |offsets: Range<u64>, cause: &str| Refusal::Unreadable {
        node: led.lead.me().node,
        cause: format!("offsets {} to {}: {cause}", offsets.start, offsets.end - 1),
    };
    let read = match read.await.ok_or(Lapsed::Failed)? {
        Ok(read) => read,
        Err(hole) if takes_placeholders && node.is_accepted(led.replica.key, &hole) => {
            let placeholder = move |storage: &Storage| {
                let batch = storage.placeholder(offset..hole.offsets.end)?;
                storage
                    .is_in(epoch)
                    .then(|| (storage.summary().start, vec![batch]))
            };
            node.inspect(&led.replica, placeholder).await.flatten()
        }
        Err(hole) => return Err(unreadable(hole.offsets, &hole.cause).into()),
    };
    let (start, mut batches) = read.ok_or(Lapsed::Superseded)?;
    if takes_placeholders {
        return Ok((start, batches));
    }
    if let Some(lost) = batches.first().filter(|batch| batch.is_placeholder()) {
        let cause = "they are lost, and an operator has accepted that";
        return Err(unreadable(lost.offset()..lost.end(), cause).into());
    }
    batches.truncate(batches.iter().take_while(|batch| !batch.is_placeholder()).count());
    Ok((start, batches))
}
