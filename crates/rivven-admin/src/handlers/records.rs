//! Endpoints that append, read and delete the records of `rivven-log`. This node forwards each request to the leaders
//! of the partitions.

pub(crate) mod append;
mod producer;

use std::time::Duration;

use hyper::StatusCode;
use rivven_cluster::{LeaderEpoch, Position, transport::admission::idle};
use rivven_log::{Fetched, LogClient, LogError, Producer, Record};
use rivven_types::codes;

use super::{
    Api, Call,
    long_poll::Wait,
    operation::operation,
    record_json::{page, size},
};
use crate::{
    api::{DeletedRecordsBody, RecordsBody},
    error::{Answer, ApiError, JSON, plain},
    query::{
        bad_parameter,
        date::{checked_ms, date_ms},
        field::parameters,
    },
};

/// Timeout for retrying a request while no partition leader serves it.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Default and maximum number of records in one read. The limit bounds the size of the JSON response.
const MAX_RECORDS: usize = 10_000;

/// Size of a read. A page has the whole batches that the read returns, which may be one of 1 MiB: the rest of a batch
/// would be read and sent between the nodes again.
const PAGE_BYTES: usize = 256 << 10;

/// Memory of the records that a long poll may hold without a reservation.
const UNRESERVED_BYTES: usize = 16 << 10;

pub(super) fn client(api: &Api) -> LogClient {
    LogClient::from(&api.cluster).with_timeout(TIMEOUT)
}

/// Handles to the partitions of `topic`, which all requests share.
async fn handles(api: &Api, topic: &str) -> Result<Producer, LogError> {
    let partitions = api.cluster.partitions();
    let id = partitions.assignments().topic(topic).map(|topic| topic.id);
    if let Some(known) = id.and_then(|id| api.producers.get(id)) {
        return Ok(known);
    }
    let producer = client(api).producer(topic).await?;
    let id = producer.partition(0).await?.topic_id();
    let exists = move |id| partitions.assignments().topic_of(id).is_some();
    Ok(api.producers.insert(id, producer, &api.cluster.tasks(), exists))
}

/// Prefix of the keys for which a caller needs permission to read or append the records of `topic`.
fn keys_of(topic: &str) -> String {
    format!("rivven/topics/{topic}/")
}

parameters! {
    /// Point in time that a request names in one of two ways.
    Moment {
        /// Time in milliseconds since 1970.
        time_ms: Option<u64>,
        /// Time as a date, such as `2026-12-24T18:00Z`.
        time: Option<String>,
    }
}

impl Moment {
    /// Milliseconds since 1970; `None` if the request has no time.
    pub(super) fn time_ms(&self) -> Result<Option<u64>, ApiError> {
        let refusal = |cause, remedy| ApiError::new(codes::BAD_PARAMETER, cause, remedy);
        let time_ms = match (self.time_ms, &self.time) {
            (None, None) => return Ok(None),
            (Some(number), None) => checked_ms("time_ms=", number)?,
            (None, Some(date)) => date_ms(date).ok_or_else(|| {
                refusal(
                    "`time` is no date",
                    "write 2026-12-24, 2026-12-24T18:00Z, or a zone as in 2026-12-24T18:00%2B01:00",
                )
            })?,
            (Some(_), Some(_)) => return Err(refusal("`time` and `time_ms` exclude each other", "give one")),
        };
        Ok(Some(time_ms))
    }
}

operation! {
    /// Read records of a partition from an offset or a time on, or wait for some (long poll).
    ReadRecords {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: u32,
        /// Offset of the first record. Default: the start of the partition.
        offset: Option<u64>,
        /// Time of the first record.
        moment: Moment,
        /// Field `next_epoch` of the previous answer.
        epoch: Option<u64>,
        /// Maximum number of records. Default and maximum: 10,000.
        limit: Option<u32>,
        /// Longest wait for a record. Default: 0; at most 60,000.
        wait_ms: Option<u64>,
    }
    GET "/v1/records/{*topic}" -> RecordsBody;
    tag: Records, needs: ReadKeys, cost: RECORD_READ, audit: "key.read";
    respond: read, rules: |request, rules| rules.polls(keys_of(&request.topic), request.wait_ms)
}

async fn read(request: ReadRecords, call: Call) -> Answer {
    let epoch = LeaderEpoch(request.epoch.unwrap_or(0));
    let limit = request
        .limit
        .map_or(MAX_RECORDS, |limit| MAX_RECORDS.min(limit as usize));
    let wait = Wait::of(request.wait_ms);
    let handles = handles(&call, &request.topic).await?;
    let log = handles.partition(request.partition).await?;
    let from = match (request.offset, request.moment.time_ms()?) {
        (Some(offset), None) => Position::new(epoch, offset),
        (None, Some(time_ms)) => Position::new(Position::EMPTY.epoch, log.offset_at_time(time_ms).await?),
        (None, None) => Position::new(Position::EMPTY.epoch, log.offsets().await?.start),
        (Some(_), Some(_)) => return Err(bad_parameter("`offset` and a time exclude each other")),
    };
    let mut fetched = log.read_after(from, PAGE_BYTES, Duration::ZERO).await?;
    if fetched.records.is_empty() && !wait.is_zero() {
        // Thousands of long polls may wake at once, so a poll must reserve memory for its records. `idle` releases this
        // request's reservation during the wait, and restores it afterwards. The wait keeps only a few small records.
        // Others are read again.
        let news = async {
            let read = log.read_after(from, UNRESERVED_BYTES / 4, Duration::MAX).await;
            Ok(read.map(|fetched| Some(fetched).filter(is_small)))
        };
        fetched = match idle(wait.until(&call, Box::pin(news))).await?.transpose()? {
            Some(Some(small)) => small,
            Some(None) => log.read_after(from, PAGE_BYTES, Duration::ZERO).await?,
            None => fetched,
        };
    }
    fetched.records.truncate(limit);
    let bytes = fetched.records.iter().map(size).sum();
    let encode = move || {
        Ok(plain(
            StatusCode::OK,
            JSON,
            page(request.partition, from, &fetched),
        ))
    };
    call.workers.run(bytes, encode).await
}

fn is_small(fetched: &Fetched) -> bool {
    let memory =
        |record: &Record| size_of::<Record>() + size_of_val(record.headers.as_slice()) + size(record);
    fetched.records.iter().map(memory).sum::<usize>() <= UNRESERVED_BYTES
}

operation! {
    /// Delete the records of a partition below an offset.
    DeleteRecords {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: u32,
        /// Offset of the oldest record to keep.
        before: u64,
    }
    DELETE "/v1/records/{*topic}" -> DeletedRecordsBody;
    tag: Records, needs: ChangeKeys, cost: SERVICE_WRITE, audit: "records.delete";
    answer: delete, rules: |request, rules| rules.keys = format!("rivven/deleted-records/{}/", request.topic)
}

async fn delete(request: DeleteRecords, call: Call) -> Result<DeletedRecordsBody, ApiError> {
    let log = client(&call).partition(&request.topic, request.partition).await?;
    Ok(DeletedRecordsBody {
        start: log.delete_before(request.before).await?,
    })
}
