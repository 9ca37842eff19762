//! Text formats of key dumps: the JSON lines of `kv export`, and the output of `etcdctl get -w json` and
//! `consul kv export`. Does no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::BASE64;
use rivven_cluster::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use serde::{Deserialize, Serialize, de::IgnoredAny};

/// Prefix of the keys that the cluster itself uses. These keys contain ids and revisions, which would mean something
/// else in another cluster.
pub(super) const OWN_KEYS: &str = "rivven/";

/// One line of the output of `kv export`.
///
/// A line with unknown fields is refused, because it probably comes from another program. Its `value` could then be
/// base64 instead of plain text.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl Line {
    pub(super) fn new(key: &str, value: &[u8]) -> Self {
        let text = std::str::from_utf8(value).ok();
        Self {
            key: key.to_owned(),
            value: text.map(str::to_owned),
            value_base64: text.is_none().then(|| BASE64.encode(value)),
        }
    }
}

/// JSON object of a key dump, parsed only to detect the dump's format. Only objects from etcd have a `header` field.
#[derive(Deserialize)]
struct AnyObject {
    header: Option<IgnoredAny>,
}

/// Response of etcd to a range request. etcd omits all fields that are empty or zero.
#[derive(Deserialize)]
struct EtcdRange {
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default)]
    kvs: Vec<EtcdKey>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct EtcdKey {
    key: String,
    #[serde(default)]
    value: String,
    lease: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct ConsulKey {
    key: String,
    flags: u64,
    value: String,
}

/// Keys to import.
#[derive(Debug, Default)]
pub(super) struct Dump {
    pub(super) keys: BTreeMap<String, Bytes>,
    /// Number of keys that the import skips because they were attached to a lease. In the new cluster nobody would
    /// renew that lease or delete the keys.
    pub(super) leased: u64,
    /// Number of keys that had Consul flags. The import drops those flags.
    pub(super) flagged: u64,
}

impl Dump {
    /// Reads `text` in any of the formats, and puts `prefix` before each key.
    pub(super) fn parse(text: &str, prefix: &str) -> Result<Self, String> {
        let mut dump = Self::default();
        if text.trim_start().starts_with('[') {
            for list in documents::<Vec<ConsulKey>>(text) {
                for entry in list? {
                    dump.flagged += u64::from(entry.flags != 0);
                    dump.add(prefix, &entry.key, base64(&entry.key, &entry.value)?)?;
                }
            }
        } else if documents::<AnyObject>(text)
            .next()
            .transpose()?
            .is_some_and(|first| first.header.is_some())
        {
            documents(text).try_for_each(|range| dump.add_range(prefix, range?))?;
        } else {
            for line in documents(text) {
                let Line {
                    key,
                    value,
                    value_base64,
                } = line?;
                let value = match (value, value_base64) {
                    (Some(text), None) => text.into_bytes(),
                    (None, Some(encoded)) => base64(&key, &encoded)?,
                    _ => return Err(format!("the key {key} needs either `value` or `value_base64`")),
                };
                dump.add(prefix, &key, value)?;
            }
        }
        Ok(dump)
    }

    fn add_range(&mut self, prefix: &str, range: EtcdRange) -> Result<(), String> {
        if range.more {
            return Err("etcd has more keys than it has printed, because of --limit".into());
        }
        for entry in range.kvs {
            let key = String::from_utf8(base64(&entry.key, &entry.key)?);
            let key = key.map_err(|_| format!("the key {} (base64) is not UTF-8", entry.key))?;
            match entry.lease {
                Some(_) => self.leased += 1,
                None => self.add(prefix, &key, base64(&key, &entry.value)?)?,
            }
        }
        Ok(())
    }

    fn add(&mut self, prefix: &str, key: &str, value: Vec<u8>) -> Result<(), String> {
        let whole = format!("{prefix}{key}");
        if !(1..=MAX_KEY_BYTES).contains(&whole.len()) || value.len() > MAX_VALUE_BYTES {
            return Err(format!(
                "the key `{key:.100}` has {} bytes and its value {}, and the fixed limits are 1 to {MAX_KEY_BYTES} and \
                 {MAX_VALUE_BYTES}",
                whole.len(),
                value.len()
            ));
        }
        let value = Bytes::from(value);
        match self.keys.insert(whole, value.clone()) {
            Some(earlier) if earlier != value => Err(format!("the key {key} has two different values")),
            Some(_) | None => Ok(()),
        }
    }
}

/// Parses a sequence of JSON values. An error names its line and column.
fn documents<'a, T: Deserialize<'a>>(text: &'a str) -> impl Iterator<Item = Result<T, String>> {
    let values = serde_json::Deserializer::from_str(text).into_iter();
    values.map(|value| value.map_err(|error| error.to_string()))
}

fn base64(key: &str, text: &str) -> Result<Vec<u8>, String> {
    BASE64
        .decode(text.as_bytes())
        .map_err(|error| format!("the key {key} has invalid base64: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_three_formats_give_the_same_keys() {
        let own =
            [Line::new("a", b"\xff"), Line::new("b", b"")].map(|line| serde_json::to_string(&line).unwrap());
        let etcd = r#"{"header":{"revision":4},"count":3,"kvs":[
            {"key":"YQ==","version":1,"value":"/w=="},{"key":"Yg=="},{"key":"Yw==","lease":7587}]}"#;
        let consul = r#"[{"key":"a","flags":0,"value":"/w=="},{"key":"b","flags":42,"value":""}]"#;
        for (text, leased, flagged) in [(&*own.join("\n"), 0, 0), (etcd, 1, 0), (consul, 0, 1)] {
            let dump = Dump::parse(text, "x/").unwrap();
            assert_eq!(
                dump.keys,
                [("x/a".into(), vec![0xff].into()), ("x/b".into(), Bytes::new())].into()
            );
            assert_eq!((dump.leased, dump.flagged), (leased, flagged));
        }
    }

    #[test]
    fn an_incomplete_or_ambiguous_input_is_refused() {
        for text in [
            r#"{"key":"a","value":"1"} {"key":"b","val"#,
            r#"{"key":"a","value":"1"} {"key":"a","value":"2"}"#,
            r#"{"key":"a"}"#,
            r#"{"key":"","value":"1"}"#,
            r#"{"key":"a","flags":0,"value":"/w=="}"#,
            r#"[{"key":"a","value":"text"}]"#,
            r#"{"header":{},"more":true}"#,
            r#"{"header":{}} {"key":"a","value":"1"}"#,
        ] {
            assert!(Dump::parse(text, "").is_err(), "{text}");
        }
    }
}
