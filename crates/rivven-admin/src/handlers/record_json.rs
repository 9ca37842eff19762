//! Converts records from and to JSON, one record at a time.
//!
//! A body of 1 MiB can hold 350,000 records or 500,000 headers. Decoding it all at once into a list of [`RecordBody`]
//! or [`HeaderBody`] would take up to 90 times its size in memory.

use std::fmt;

use bytes::Bytes;
use rivven_cluster::Position;
use rivven_log::{Fetched, NewRecord, Record};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{IgnoredAny, SeqAccess, Visitor},
};

use crate::api::{HeaderBody, RecordBody};

/// Size limit of one page of records, counting their keys, values and headers. Only a page with a single record may be
/// larger.
pub(super) const PAGE_BYTES: usize = 256 << 10;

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

/// Page of records that serializes like a [`RecordsBody`](crate::api::RecordsBody). The record headers are converted to JSON
/// one at a time, during serialization.
#[derive(Serialize)]
pub(super) struct Page {
    records: Vec<PageRecord>,
    start: u64,
    end: Option<u64>,
    next_offset: u64,
    next_epoch: u64,
}

#[derive(Serialize)]
struct PageRecord {
    #[serde(flatten)]
    without_headers: RecordBody,
    #[serde(serialize_with = "headers", skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(String, Bytes)>,
}

fn headers<S: Serializer>(headers: &[(String, Bytes)], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(headers.iter().map(HeaderBody::new))
}

impl Page {
    /// Builds a page from the first records of `fetched`. `from` is the position at which the read began.
    ///
    /// The page has at most `limit` records. The page exceeds [`PAGE_BYTES`] only if it consists of a single record.
    pub(super) fn new(partition: u32, from: Position, fetched: Fetched, limit: usize) -> Self {
        let mut records = Vec::new();
        let mut next = from;
        let mut bytes = 0;
        for mut record in fetched.records.into_iter().take(limit) {
            bytes += size(&record);
            if bytes > PAGE_BYTES && !records.is_empty() {
                break;
            }
            next = record.position_after();
            let headers = std::mem::take(&mut record.headers);
            let without_headers = RecordBody::new(partition, &record);
            records.push(PageRecord {
                without_headers,
                headers,
            });
        }
        Self {
            records,
            start: fetched.start,
            end: fetched.end,
            next_offset: next.offset,
            next_epoch: next.epoch.0,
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
