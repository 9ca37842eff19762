//! Endpoints that append records: either as one of this node's producers, or as a producer whose state the client keeps.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rivven_cluster::Outcome;
use rivven_log::{LogError, NewRecord, PartitionLog, Producer};
use rivven_types::codes;

use super::{handles, keys_of, producer::ProducerState};
use crate::{
    api::{AppendBody, AppendedBody, PlaceBody, ProducerBody},
    error::ApiError,
    handlers::{
        Call,
        operation::operation,
        record_json::{Addressed, Append},
    },
    query::field::Json,
};

/// Most partitions that one request of a producer calls at a time.
const AT_ONCE: usize = 256;

operation! {
    /// Begin a producer, whose appends to a topic can be repeated safely.
    CreateProducer {
        /// Name of the topic.
        topic: String,
    }
    POST "/v1/producers/{*topic}" -> ProducerBody;
    tag: Records, needs: ChangeKeys, cost: SERVICE_WRITE, audit: "key.create-producer";
    answer: create, rules: |request, rules| rules.keys = keys_of(&request.topic)
}

async fn create(CreateProducer { topic }: CreateProducer, call: Call) -> Result<ProducerBody, ApiError> {
    let handles = handles(&call, &topic).await?;
    let id = handles.partition(0).await?.topic_id();
    let state = ProducerState::new(id, handles.partition_count().await?)?;
    Ok(ProducerBody {
        producer: state.to_string(),
    })
}

operation! {
    /// Append records to a topic, each to the partition of its key.
    AppendRecords {
        /// Name of the topic.
        topic: String,
        /// Records to append.
        body: Json<AppendBody>,
    }
    POST "/v1/records/{*topic}" -> AppendedBody;
    tag: Records, needs: ChangeKeys, cost: RECORD_APPEND, audit: "key.append-records";
    answer: append, rules: |request, rules| rules.keys = keys_of(&request.topic)
}

async fn append(AppendRecords { topic, body }: AppendRecords, call: Call) -> Result<AppendedBody, ApiError> {
    let bytes = body.bytes().len();
    let decode = move || body.parse_as::<Append>(r#"{"records":[{"key":"k","value":"v"}]}"#);
    let Append { records, producer } = call.workers.run(bytes, decode).await?;
    let records =
        records.map_err(|cause| ApiError::new(codes::BAD_RECORD, cause, "correct it; none is stored"))?;
    if records.is_empty() {
        let remedy = "send at least one record";
        return Err(ApiError::new(codes::INVALID_APPEND, "`records` is empty", remedy));
    }
    let handles = handles(&call, &topic).await?;
    let state = match producer {
        Some(text) => Some(state_of(&text, &topic, &handles).await?),
        None => None,
    };
    let partitions = handles.partition_count().await?;
    let mut places = vec![PlaceBody::default(); records.len()];
    let batches = batches(records, &handles, state.as_ref()).await?;
    // The shared handles limit their calls themselves.
    let at_once = if state.is_some() { AT_ONCE } else { batches.len() };
    let appends = Vec::from_iter(batches.into_values().map(|batch| batch.append(state.as_ref())));
    let results = stream::iter(appends).buffer_unordered(at_once).collect().await;
    let stored = all_stored(results, state.is_some())?;
    for batch in &stored {
        batch.check_repeat().await?;
        let partition = batch.log.partition();
        for (index, offset) in batch.indexes.iter().zip(batch.first..) {
            if let Some(place) = places.get_mut(*index) {
                *place = PlaceBody { partition, offset };
            }
        }
    }
    let next = state.map(|state| state.after(stored.iter().map(Stored::count), partitions));
    Ok(AppendedBody {
        records: places,
        producer: next.transpose()?.map(|state| state.to_string()),
    })
}

/// Reads the field `producer` of an append to `topic`.
async fn state_of(text: &str, topic: &str, handles: &Producer) -> Result<ProducerState, ApiError> {
    let refusal = |cause: &str| {
        let remedy =
            format!("send that of the last answer, or get a new one with POST /v1/producers/{topic}");
        ApiError::new(codes::INVALID_APPEND, cause, remedy)
    };
    let state =
        ProducerState::parse(text).ok_or_else(|| refusal("`producer` is not the text of an answer"))?;
    match state.topic == handles.partition(0).await?.topic_id() {
        true => Ok(state),
        false => Err(refusal(
            "`producer` is for another topic, or for a deleted one of this name",
        )),
    }
}

/// Records of a request that go to one partition.
struct Batch {
    log: PartitionLog,
    /// Positions of the records in the request.
    indexes: Vec<usize>,
    records: Vec<NewRecord>,
}

/// Sorts `records` into their partitions.
async fn batches(
    records: Vec<Addressed>,
    handles: &Producer,
    state: Option<&ProducerState>,
) -> Result<BTreeMap<u32, Batch>, LogError> {
    let mut batches = BTreeMap::new();
    for (index, Addressed { partition, record }) in records.into_iter().enumerate() {
        let log = match partition.or_else(|| Some(state?.partition_for(&record))) {
            Some(partition) => handles.partition(partition).await?,
            None => handles.partition_for(&record).await?,
        };
        let batch = batches.entry(log.partition()).or_insert(Batch {
            log,
            indexes: Vec::new(),
            records: Vec::new(),
        });
        batch.indexes.push(index);
        batch.records.push(record);
    }
    Ok(batches)
}

impl Batch {
    async fn append(self, state: Option<&ProducerState>) -> Result<Stored, LogError> {
        let Self {
            log,
            indexes,
            records,
        } = self;
        let mut repeated = None;
        let first = match state {
            None => log.append_all(records).await?,
            Some(state) => {
                let sent = fingerprint(
                    records
                        .iter()
                        .map(|record| (&record.key, &record.value, &record.headers)),
                );
                let end = Box::pin(log.offsets()).await?.end;
                let first = Box::pin(log.append_numbered(state.sequence(log.partition()), records)).await?;
                repeated = (first < end).then_some(sent);
                first
            }
        };
        Ok(Stored {
            log,
            indexes,
            first,
            repeated,
        })
    }
}

/// Batch that its partition has acknowledged.
struct Stored {
    log: PartitionLog,
    /// Positions of the records in the request.
    indexes: Vec<usize>,
    /// Offset of the first record.
    first: u64,
    /// Fingerprint of the records of the request, if the partition had a batch with their number already.
    repeated: Option<u64>,
}

impl Stored {
    /// Partition, and number of records.
    fn count(&self) -> (u32, u64) {
        (self.log.partition(), self.indexes.len() as u64)
    }

    /// Fails if the partition has taken the batch for a repeat, but holds other records.
    ///
    /// A partition compares only numbers. Without this check, a client that sends new records with a used `producer`
    /// would be told that they are stored.
    async fn check_repeat(&self) -> Result<(), ApiError> {
        let Some(sent) = self.repeated else {
            return Ok(());
        };
        let fetched = match Box::pin(self.log.read(self.first, 0, Duration::ZERO)).await {
            Ok(fetched) => fetched,
            // Deleted records cannot be compared.
            Err(LogError::OffsetOutOfRange { .. }) => return Ok(()),
            Err(error) => return Err(unknown(error.to_string(), true)),
        };
        let records = fetched.records.iter().take(self.indexes.len());
        if sent == fingerprint(records.map(|record| (&record.key, &record.value, &record.headers))) {
            return Ok(());
        }
        let partition = self.log.partition();
        Err(out_of_sequence(&format!(
            "partition {partition} has other records from this `producer`"
        )))
    }
}

/// Key, value and headers of a record.
type Content<'a> = (&'a Option<Bytes>, &'a Bytes, &'a Vec<(String, Bytes)>);

fn fingerprint<'a>(records: impl Iterator<Item = Content<'a>>) -> u64 {
    let mut hasher = DefaultHasher::new();
    records.for_each(|record| record.hash(&mut hasher));
    hasher.finish()
}

/// Returns the batches if all are stored. Otherwise returns one error for the whole request.
fn all_stored(results: Vec<Result<Stored, LogError>>, has_producer: bool) -> Result<Vec<Stored>, ApiError> {
    let errors = Vec::from_iter(results.iter().filter_map(|result| result.as_ref().err()));
    let Some(first) = errors.first().copied() else {
        return Ok(results.into_iter().flatten().collect());
    };
    // No repeat of this request can succeed, so the client must not be told to try one.
    if has_producer
        && errors
            .iter()
            .any(|error| matches!(error, LogError::OutOfSequence { .. }))
    {
        return Err(out_of_sequence(
            "`producer` is outdated, or a partition has forgotten it",
        ));
    }
    if errors.len() == results.len() && errors.iter().all(|error| error.outcome() == Outcome::NotDone) {
        return Err(first.clone().into());
    }
    let cause = match first {
        LogError::Unknown { cause } => cause.clone(),
        error => format!("only some of the partitions may have got theirs, since {error}"),
    };
    Err(unknown(cause, has_producer))
}

fn unknown(cause: String, has_producer: bool) -> ApiError {
    ApiError::from(LogError::Unknown { cause }).with_remedy(match has_producer {
        true => "repeat the same request, at any node",
        false => "read the log, or accept duplicates. An append with a `producer` can be repeated safely",
    })
}

fn out_of_sequence(cause: &str) -> ApiError {
    ApiError::new(
        codes::OUT_OF_SEQUENCE,
        format!("{cause}. The other partitions of this request may have stored their records"),
        "go on with a new producer from POST /v1/producers/TOPIC, and send each append with the `producer` of the \
         last answer",
    )
}
