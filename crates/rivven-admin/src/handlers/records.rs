//! Endpoints that append, read and delete the records of `rivven-log`. This node forwards each request to the leaders
//! of the partitions.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use hyper::StatusCode;
use rivven_cluster::{LeaderEpoch, Outcome, Position, topics::LeaderError, transport::admission::idle};
use rivven_log::{LogClient, LogError, NewRecord, PartitionLog, Producer};

use super::{
    Api, Params, Prepared, answer,
    long_poll::Wait,
    record_json::{Addressed, Append, PAGE_BYTES, Page, size},
    respond,
};
use crate::{
    api::{AppendBody, AppendedBody, DeletedRecordsBody, PlaceBody, RecordsBody},
    error::{ApiError, ok},
    query::{
        Query, bad_parameter,
        date::{checked_ms, date_ms},
    },
};

/// Timeout for retrying a request while no partition leader serves it.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Default and maximum number of records in one read. The limit bounds the size of the JSON response.
const MAX_RECORDS: usize = 10_000;

pub(super) fn client(api: &Api) -> LogClient {
    LogClient::from(&api.cluster).with_timeout(TIMEOUT)
}

/// Takes the name of the topic from the path. The caller must have permission for the key prefix `{prefix}{topic}/`.
fn topic(params: &mut Params<'_>, prefix: &str) -> Result<String, ApiError> {
    let topic = params.name()?;
    params.rules.keys = format!("{prefix}{topic}/");
    Ok(topic)
}

/// Point in time that a request names, either as a number in the parameter `time_ms` or as a date in the parameter
/// `time`.
pub(super) struct Moment {
    number: Option<u64>,
    date: Option<String>,
}

impl Moment {
    pub(super) fn take(query: &mut Query) -> Result<Self, ApiError> {
        Ok(Self {
            number: query.take_number("time_ms")?,
            date: query.take("time"),
        })
    }

    /// Milliseconds since 1970; `None` if the request has no time.
    pub(super) fn time_ms(self) -> Result<Option<u64>, ApiError> {
        let no_date = "`time` is no date; write 2026-12-24, 2026-12-24T18:00Z, or a zone as in 2026-12-24T18:00%2B01:00";
        let time_ms = match (self.number, self.date) {
            (None, None) => return Ok(None),
            (Some(number), None) => checked_ms("time_ms=", number).map_err(|text| text + " as `time`"),
            (None, Some(date)) => date_ms(&date).ok_or_else(|| no_date.to_owned()),
            (Some(_), Some(_)) => Err("`time` and `time_ms` exclude each other".to_owned()),
        };
        let refusal =
            |text: String| ApiError::explained(StatusCode::BAD_REQUEST, "bad-parameter", &text, "give one");
        time_ms.map(Some).map_err(refusal)
    }
}

pub(crate) fn append(params: &mut Params<'_>) -> Prepared<AppendedBody, AppendBody> {
    let topic = topic(params, "rivven/topics/")?;
    respond(async move |api, input| {
        let bytes = input.body.len();
        let decode = move || input.json::<Append>();
        let records = api.workers.run(bytes, decode).await?.records;
        let records = records
            .map_err(|cause| ApiError::bad_request("bad-record", cause, "correct it; none is stored"))?;
        if records.is_empty() {
            let code = LogError::InvalidAppend.code();
            let remedy = "send at least one record";
            return Err(ApiError::bad_request(code, "`records` is empty", remedy));
        }
        let producer = producer(&api, &topic).await?;
        let mut places = vec![PlaceBody::default(); records.len()];
        let mut by_partition = BTreeMap::<u32, (PartitionLog, Vec<usize>, Vec<NewRecord>)>::new();
        for (index, Addressed { partition, record }) in records.into_iter().enumerate() {
            let log = match partition {
                Some(partition) => producer.partition(partition).await?,
                None => producer.partition_for(&record).await?,
            };
            let (_, indexes, records) =
                by_partition
                    .entry(log.partition())
                    .or_insert((log, Vec::new(), Vec::new()));
            indexes.push(index);
            records.push(record);
        }
        let appends = by_partition
            .into_values()
            .map(|(log, indexes, records)| append_to(log, indexes, records));
        let results = join_all(appends).await;
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            let is_void = |result: &Result<_, LogError>| {
                result.as_ref().is_err_and(|of| of.outcome() == Outcome::NotDone)
            };
            let cause = format!("only some of the partitions may have got theirs, since {error}");
            return Err(if results.iter().all(is_void) {
                error.clone()
            } else {
                LogError::Unknown { cause }
            }
            .into());
        }
        for (index, place) in results.into_iter().flatten().flatten() {
            places.get_mut(index).into_iter().for_each(|slot| *slot = place);
        }
        ok(&AppendedBody { records: places })
    })
}

async fn append_to(
    log: PartitionLog,
    indexes: Vec<usize>,
    records: Vec<NewRecord>,
) -> Result<Vec<(usize, PlaceBody)>, LogError> {
    let first = log.append_all(records).await?;
    let partition = log.partition();
    Ok(indexes
        .into_iter()
        .zip((first..).map(|offset| PlaceBody { partition, offset }))
        .collect())
}

async fn producer(api: &Api, topic: &str) -> Result<Producer, LogError> {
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

pub(crate) fn read(params: &mut Params<'_>) -> Prepared<RecordsBody> {
    let topic = topic(params, "rivven/topics/")?;
    let query = &mut params.query;
    let partition = query.require_number("partition")?;
    let offset = query.take_number("offset")?;
    let moment = Moment::take(query)?;
    let epoch = LeaderEpoch(query.take_number("epoch")?.unwrap_or(0));
    let limit = query
        .take_number("limit")?
        .map_or(MAX_RECORDS, |limit: u32| MAX_RECORDS.min(limit as usize));
    let wait = Wait::of(params)?;
    respond(async move |api, _| {
        let log = client(&api).partition(&topic, partition).await?;
        let from = match (offset, moment.time_ms()?) {
            (Some(offset), None) => Position::new(epoch, offset),
            (None, Some(time_ms)) => Position::new(Position::EMPTY.epoch, log.offset_at_time(time_ms).await?),
            (None, None) => Position::new(Position::EMPTY.epoch, log.offsets().await?.start),
            (Some(_), Some(_)) => return Err(bad_parameter("`offset` and a time exclude each other")),
        };
        let mut fetched = log.read_after(from, PAGE_BYTES, Duration::ZERO).await?;
        if fetched.records.is_empty() && !wait.is_zero() {
            // Read twice. This first read only waits until new records exist, and its result is discarded. The second
            // read, below, fetches the records.
            //
            // Thousands of long polls may wake at once, so a poll must reserve memory before it fetches records. `idle`
            // releases this request's reservation during the wait, and restores it before the second read.
            let news = async { Ok(log.read_after(from, 0, Duration::MAX).await.map(drop)) };
            if idle(wait.until(&api, Box::pin(news)))
                .await?
                .transpose()?
                .is_some()
            {
                fetched = log.read_after(from, PAGE_BYTES, Duration::ZERO).await?;
            }
        }
        let bytes = fetched.records.iter().take(limit).map(size).sum();
        let encode = move || ok(&Page::new(partition, from, fetched, limit));
        api.workers.run(bytes, encode).await
    })
}

pub(crate) fn delete(params: &mut Params<'_>) -> Prepared<DeletedRecordsBody> {
    let topic = topic(params, "rivven/deleted-records/")?;
    let partition = params.query.require_number("partition")?;
    let before = params.query.require_number("before")?;
    answer(async move |api| {
        let log = client(&api).partition(&topic, partition).await?;
        Ok(DeletedRecordsBody {
            start: log.delete_before(before).await?,
        })
    })
}

impl From<LogError> for ApiError {
    fn from(error: LogError) -> Self {
        let status = match &error {
            LogError::Unknown { .. } => StatusCode::GATEWAY_TIMEOUT,
            LogError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            LogError::InvalidAppend => StatusCode::BAD_REQUEST,
            LogError::NotGranted { .. } | LogError::DeletionNotGranted { .. } => StatusCode::FORBIDDEN,
            LogError::TopicDeleted { .. }
            | LogError::Leader(LeaderError::UnknownTopic { .. } | LeaderError::UnknownPartition { .. }) => {
                StatusCode::NOT_FOUND
            }
            LogError::OffsetOutOfRange { .. }
            | LogError::Truncated { .. }
            | LogError::LevelNotFinalized
            | LogError::NotStored => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let remedy = if status.is_client_error() {
            "correct the request"
        } else {
            "look at /v1/health and repeat"
        };
        Self::explained(status, error.code(), &error.to_string(), remedy)
    }
}
