//! Translation between batches of Kafka and records of the log.
//!
//! Each Kafka record is one record of the log, with its key, headers and time, so both have the same offsets.

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    records::{
        Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record,
        RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
    },
};
use rivven_log::{NewRecord, Sequence};

use crate::broker::{Answer, text};

/// Bits of a producer id. With the 16 of its epoch they make the producer of the log.
pub(crate) const PRODUCER_BITS: u32 = 47;

/// First character of the stored name of a header whose value is null. The log has no such values.
const NULL_HEADER: char = '\0';

/// Decodes the batch of a producer: its number if the producer is idempotent, and its records.
pub(crate) fn from_batch(mut batch: Bytes) -> Answer<(Option<Sequence>, Vec<NewRecord>)> {
    let headers = RecordBatchDecoder::decode_batch_info(&mut batch.clone());
    let headers = headers.map_err(|_| ResponseError::CorruptMessage)?;
    let [header] = headers.as_slice() else {
        return Err(ResponseError::InvalidRecord);
    };
    if header.compression != Compression::None {
        return Err(ResponseError::UnsupportedCompressionType);
    }
    let fits = usize::try_from(header.record_count).is_ok_and(|count| count <= batch.len());
    if header.transactional || header.control || !fits {
        return Err(ResponseError::InvalidRecord);
    }
    let sequence = match (header.producer_id, u64::try_from(header.base_sequence)) {
        (NO_PRODUCER_ID, _) => None,
        // A producer begins at 0 again with each epoch.
        (id, Ok(number)) if id >> PRODUCER_BITS == 0 => Some(Sequence {
            producer: id.cast_unsigned() << 16 | u64::from(header.producer_epoch.cast_unsigned()),
            number,
        }),
        _ => return Err(ResponseError::InvalidRecord),
    };
    let decoded = RecordBatchDecoder::decode(&mut batch).map_err(|_| ResponseError::InvalidRecord)?;
    let records = decoded.records.iter().map(store).collect::<Answer<_>>()?;
    Ok((sequence, records))
}

/// Encodes consecutive records of the log as a batch.
pub(crate) fn to_batch(records: &[rivven_log::Record]) -> Answer<Bytes> {
    let records: Vec<_> = (0..).zip(records).map(load).collect();
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &records, &options).map_err(|_| ResponseError::CorruptMessage)?;
    Ok(batch.freeze())
}

fn store(record: &Record) -> Answer<NewRecord> {
    let mut stored = NewRecord::new(record.value.clone().unwrap_or_default());
    (stored.key, stored.is_tombstone) = (record.key.clone(), record.value.is_none());
    stored.producer_time_ms = u64::try_from(record.timestamp).ok();
    for (name, value) in &record.headers {
        stored.headers.push(match value {
            _ if name.starts_with(NULL_HEADER) => return Err(ResponseError::InvalidRecord),
            Some(value) => (name.to_string(), value.clone()),
            None => (format!("{NULL_HEADER}{}", name.as_str()), Bytes::new()),
        });
    }
    Ok(stored)
}

/// The encoder begins a new batch unless `sequence` counts up with the offsets.
fn load((sequence, record): (i32, &rivven_log::Record)) -> Record {
    let header = |(name, value): &(String, Bytes)| match name.strip_prefix(NULL_HEADER) {
        Some(name) => (text(name), None),
        None => (text(name), Some(value.clone())),
    };
    // The encoder subtracts the times of a batch from each other, which must not overflow.
    let time_ms = record
        .producer_time_ms
        .unwrap_or(record.time_ms)
        .min(u64::MAX / 2 - 1);
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset: record.offset.cast_signed(),
        sequence,
        timestamp: time_ms.cast_signed(),
        key: record.key.clone(),
        value: (!record.is_tombstone).then(|| record.value.clone()),
        headers: record.headers.iter().map(header).collect(),
    }
}
