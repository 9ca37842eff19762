//! Converts records from and to JSON, one record at a time.
//!
//! A body of 1 MiB can hold 350,000 records or 500,000 headers. Decoding it all at once into a list of [`RecordBody`]
//! or [`HeaderBody`](crate::api::HeaderBody) would take up to 90 times its size in memory.

use std::fmt;

use bytes::Bytes;
use rivven_cluster::Position;
use rivven_log::{Fetched, NewRecord, Record};
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, SeqAccess, Visitor},
};

use crate::{api::RecordBody, pieces::Writer};

/// Usual size of the JSON of a record without its key, value and headers.
const RECORD_BYTES: usize = 96;

/// Parsed form of an [`AppendBody`](crate::api::AppendBody). Each record is validated as soon as it is parsed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Append {
    /// All records, or the error message for the first invalid record.
    #[serde(deserialize_with = "checked_records")]
    pub(super) records: Result<Vec<Addressed>, String>,
    #[serde(default)]
    pub(super) producer: Option<String>,
}

/// Record to append.
pub(super) struct Addressed {
    /// Partition to append to. With `None`, the producer chooses.
    pub(super) partition: Option<u32>,
    pub(super) record: NewRecord,
}

fn checked_records<'de, D: Deserializer<'de>>(input: D) -> Result<Result<Vec<Addressed>, String>, D::Error> {
    input.deserialize_seq(CheckedRecords)
}

struct CheckedRecords;

impl<'de> Visitor<'de> for CheckedRecords {
    type Value = Result<Vec<Addressed>, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut records = Vec::new();
        while let Some(body) = list.next_element::<RecordBody>()? {
            let partition = body.partition;
            match body.into_record() {
                Ok(record) => records.push(Addressed { partition, record }),
                Err(cause) => {
                    // The parser expects the whole list to be read.
                    while list.next_element::<IgnoredAny>()?.is_some() {}
                    return Ok(Err(format!("record {}: {cause}", records.len())));
                }
            }
        }
        Ok(Ok(records))
    }
}

/// Writes `fetched` as a [`RecordsBody`](crate::api::RecordsBody). `from` is the position at which the read began.
pub(super) fn page(partition: u32, from: Position, fetched: &Fetched) -> Bytes {
    let records = &fetched.records;
    let bytes: usize = records.iter().map(size).sum();
    let mut out = Writer::whole(bytes + (records.len() + 1) * RECORD_BYTES);
    out.raw(r#"{"records":["#);
    for (index, record) in records.iter().enumerate() {
        out.raw(if index > 0 { "," } else { "" });
        write_record(&mut out, partition, record);
    }
    let next = records.last().map_or(from, Record::position_after);
    out.field(r#"],"start":"#, &fetched.start);
    out.field(r#","end":"#, &fetched.end);
    out.field(r#","next_offset":"#, &next.offset);
    out.field(r#","next_epoch":"#, &next.epoch.0);
    out.raw("}\n");
    out.finish()
}

/// Writes a [`RecordBody`].
fn write_record(out: &mut Writer, partition: u32, record: &Record) {
    out.field(r#"{"partition":"#, &partition);
    out.field(r#","offset":"#, &record.offset);
    out.field(r#","epoch":"#, &record.epoch.0);
    out.field(r#","time_ms":"#, &record.time_ms);
    if let Some(time_ms) = record.producer_time_ms {
        out.field(r#","producer_time_ms":"#, &time_ms);
    }
    if let Some(key) = &record.key {
        write_bytes(out, "key", key);
    }
    if !(record.is_tombstone && record.value.is_empty()) {
        write_bytes(out, "value", &record.value);
    }
    for (index, (name, value)) in record.headers.iter().enumerate() {
        out.raw(if index > 0 { "," } else { r#","headers":["# });
        out.raw(r#"{"name":"#);
        out.string(name);
        write_bytes(out, "value", value);
        out.raw("}");
    }
    if !record.headers.is_empty() {
        out.raw("]");
    }
    if record.is_tombstone {
        out.raw(r#","is_tombstone":true"#);
    }
    out.raw("}");
}

/// Writes the further field `name` if `bytes` are text, and otherwise `name_base64`.
fn write_bytes(out: &mut Writer, name: &str, bytes: &[u8]) {
    out.raw(",\"");
    out.raw(name);
    match std::str::from_utf8(bytes) {
        Ok(text) => {
            out.raw("\":");
            out.string(text);
        }
        Err(_) => {
            out.raw("_base64\":\"");
            out.base64(bytes);
            out.raw("\"");
        }
    }
}

pub(super) fn size(record: &Record) -> usize {
    // Count two bytes per header for the lengths of its name and value, so that empty headers count too.
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| 2 + name.len() + value.len());
    record.value.len() + record.key.as_ref().map_or(0, Bytes::len) + headers.sum::<usize>()
}
