//! Translation between batches of Kafka and records of the log.
//!
//! Each Kafka record is one record of the log, so both have the same offsets.

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    records::{
        Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record,
        RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
    },
};
use rivven_log::Sequence;

use crate::broker::{Answer, text};

/// Bits of a producer id. With the 16 of its epoch they make the producer of the log.
pub(crate) const PRODUCER_BITS: u32 = 47;

/// Stored record, in postcard: time, key, value and headers.
type Stored<'a> = (i64, Field<'a>, Field<'a>, Vec<(&'a str, Field<'a>)>);
type Field<'a> = Option<&'a [u8]>;

/// Decodes the batch of a producer: its number if the producer is idempotent, and its records.
pub(crate) fn from_batch(mut batch: Bytes) -> Answer<(Option<Sequence>, Vec<Vec<u8>>)> {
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
    let records: Vec<_> = (0..).zip(records).map(load).collect::<Answer<_>>()?;
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &records, &options).map_err(|_| ResponseError::CorruptMessage)?;
    Ok(batch.freeze())
}

fn store(record: &Record) -> Answer<Vec<u8>> {
    // The encoder subtracts the times of a batch from each other, which must not overflow.
    let time = record.timestamp.clamp(-1, i64::MAX - 1);
    let headers = record.headers.iter();
    let headers = headers.map(|(name, value)| (name.as_str(), value.as_deref()));
    let stored: Stored<'_> = (
        time,
        record.key.as_deref(),
        record.value.as_deref(),
        headers.collect(),
    );
    postcard::to_allocvec(&stored).map_err(|_| ResponseError::InvalidRecord)
}

/// The encoder begins a new batch unless `sequence` counts up with the offsets.
fn load((sequence, record): (i32, &rivven_log::Record)) -> Answer<Record> {
    let stored: Stored<'_> =
        postcard::from_bytes(&record.value).map_err(|_| ResponseError::CorruptMessage)?;
    let (timestamp, key, value, headers) = stored;
    let share = |field: Field<'_>| field.map(|field| record.value.slice_ref(field));
    let headers = headers
        .into_iter()
        .map(|(name, value)| (text(name), share(value)));
    Ok(Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset: record.offset.cast_signed(),
        sequence,
        timestamp,
        key: share(key),
        value: share(value),
        headers: headers.collect(),
    })
}
