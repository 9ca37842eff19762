//! Text formats of key dumps: the JSON lines of `kv export`, and the output of `etcdctl get -w json` and
//! `consul kv export`. Does no I/O.

use std::ops::{Not, Range};

use data_encoding::BASE64;
use rivven_cluster::keys::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use serde::{Deserialize, Serialize, de::IgnoredAny};

/// Prefix of the keys that the cluster itself uses. These keys contain ids and revisions, which would mean something
/// else in another cluster.
pub(crate) const OWN_KEYS: &str = "rivven/";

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
    /// Marks the first line of an export. An import that finds no [`Self::lines`] for it knows that the export was cut.
    #[serde(default, skip_serializing_if = "Not::not")]
    first: bool,
    /// Number of lines of a complete export, in its last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    lines: Option<u32>,
}

impl Line {
    fn new(key: &str, value: &[u8]) -> Self {
        let text = std::str::from_utf8(value).ok();
        Self {
            key: key.to_owned(),
            value: text.map(str::to_owned),
            value_base64: text.is_none().then(|| BASE64.encode(value)),
            first: false,
            lines: None,
        }
    }
}

/// Makes the lines of one export. Holds each line back until it is known whether the line is the last one.
#[derive(Default)]
pub(super) struct Lines {
    held: Option<Line>,
    count: u32,
}

impl Lines {
    /// Adds a key, and returns the line of the key before it.
    pub(super) fn push(&mut self, key: &str, value: &[u8]) -> Option<Line> {
        let mut line = Line::new(key, value);
        line.first = self.held.is_none();
        self.count = self.count.saturating_add(1);
        self.held.replace(line)
    }

    /// Returns the last line of a complete export.
    pub(super) fn finish(self) -> Option<Line> {
        let lines = Some(self.count);
        self.held.map(|line| Line { lines, ..line })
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
    lease: Option<EtcdLease>,
}

/// Id of a lease; 0 stands for none. The gateway of etcd writes numbers as text.
#[derive(Deserialize)]
#[serde(untagged, expecting = "the id of a lease")]
enum EtcdLease {
    Number(i64),
    Text(String),
}

impl EtcdLease {
    fn exists(&self) -> bool {
        match self {
            Self::Number(id) => *id != 0,
            Self::Text(id) => id != "0",
        }
    }
}

#[derive(Deserialize)]
struct ConsulKey {
    key: String,
    flags: u64,
    value: String,
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    partition: String,
}

impl ConsulKey {
    /// Whether the key is in another namespace or partition than the default one.
    fn is_scoped(&self) -> bool {
        let names = [&self.namespace, &self.partition];
        names.iter().any(|name| !matches!(name.as_str(), "" | "default"))
    }
}

/// Place of one key and its value in a [`Dump`].
#[derive(Debug)]
struct Entry {
    key: Range<usize>,
    value: Range<usize>,
}

/// Keys to import.
#[derive(Debug, Default)]
pub(super) struct Dump {
    /// All keys and all values, one after the other. A map would take several times the memory for small keys.
    keys: String,
    values: Vec<u8>,
    /// Sorted by key, without repeats, once the input is read.
    entries: Vec<Entry>,
    /// Description of each key that cannot be imported.
    pub(super) invalid: Vec<String>,
    /// Number of keys that the import skips because they were attached to a lease. In the new cluster nobody would
    /// renew that lease or delete the keys.
    pub(super) leased: u64,
    /// Number of keys that had Consul flags. The import drops those flags.
    pub(super) flagged: u64,
    /// Number of keys that had a Consul namespace or partition. The import drops both.
    pub(super) scoped: u64,
    /// Whether the input lacks lines of an export.
    pub(super) is_cut: bool,
}

impl Dump {
    /// Reads `text` in any of the formats, and puts `prefix` before each key.
    pub(super) fn parse(text: &str, prefix: &str) -> Result<Self, String> {
        let mut dump = Self::default();
        let is_array = text.trim_start().starts_with('[');
        if is_array && is_array_of_lines(text)? {
            for lines in documents::<Vec<Line>>(text) {
                dump.add_lines(prefix, lines?.into_iter().map(Ok))?;
            }
        } else if is_array {
            for list in documents::<Vec<ConsulKey>>(text) {
                for entry in list? {
                    dump.flagged += u64::from(entry.flags != 0);
                    dump.scoped += u64::from(entry.is_scoped());
                    dump.add(prefix, &entry.key, &base64(&entry.key, &entry.value)?);
                }
            }
        } else if documents::<AnyObject>(text)
            .next()
            .transpose()?
            .is_some_and(|first| first.header.is_some())
        {
            documents(text).try_for_each(|range| dump.add_range(prefix, range?))?;
        } else {
            dump.add_lines(prefix, documents(text))?;
        }
        dump.sort()?;
        Ok(dump)
    }

    pub(super) const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Keys in their order, with their values.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.entries.iter().map(|entry| self.read(entry))
    }

    /// Whether the input looks like one that was exported without its values.
    pub(super) const fn has_only_empty_values(&self) -> bool {
        !self.entries.is_empty() && self.values.is_empty()
    }

    fn read(&self, entry: &Entry) -> (&str, &[u8]) {
        let key = self.keys.get(entry.key.clone()).unwrap_or_default();
        (key, self.values.get(entry.value.clone()).unwrap_or_default())
    }

    fn sort(&mut self) -> Result<(), String> {
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable_by_key(|entry| self.read(entry));
        entries.dedup_by_key(|entry| self.read(entry));
        self.entries = entries;
        let mut neighbours = self.entries().zip(self.entries().skip(1));
        match neighbours.find(|((key, _), (next, _))| key == next) {
            Some(((key, _), _)) => Err(format!("the key {key} has two different values")),
            None => Ok(()),
        }
    }

    fn add_lines(
        &mut self,
        prefix: &str,
        lines: impl Iterator<Item = Result<Line, String>>,
    ) -> Result<(), String> {
        // The lines are counted, so that exports may be sorted or joined.
        let mut open_exports = 0_i64;
        let mut missing_lines = 0_i64;
        for line in lines {
            let Line {
                key,
                value,
                value_base64,
                first,
                lines,
            } = line?;
            open_exports += i64::from(first) - i64::from(lines.is_some());
            missing_lines += i64::from(lines.unwrap_or(0)) - 1;
            let value = match (value, value_base64) {
                (Some(text), None) => text.into_bytes(),
                (None, Some(encoded)) => base64(&key, &encoded)?,
                _ => return Err(format!("the key {key} needs either `value` or `value_base64`")),
            };
            self.add(prefix, &key, &value);
        }
        self.is_cut |= open_exports > 0 || missing_lines > 0;
        Ok(())
    }

    fn add_range(&mut self, prefix: &str, range: EtcdRange) -> Result<(), String> {
        if range.more {
            return Err("etcd has more keys than it has printed, because of --limit".into());
        }
        for entry in range.kvs {
            let key = String::from_utf8(base64(&entry.key, &entry.key)?);
            match (key, entry.lease.filter(EtcdLease::exists)) {
                (_, Some(_)) => self.leased += 1,
                (Ok(key), None) => self.add(prefix, &key, &base64(&key, &entry.value)?),
                (Err(_), None) => self
                    .invalid
                    .push(format!("the key {:.100} (base64) is not UTF-8", entry.key)),
            }
        }
        Ok(())
    }

    fn add(&mut self, prefix: &str, key: &str, value: &[u8]) {
        let key_bytes = prefix.len() + key.len();
        if !(1..=MAX_KEY_BYTES).contains(&key_bytes) || value.len() > MAX_VALUE_BYTES {
            return self.invalid.push(format!(
                "the key `{key:.100}` has {key_bytes} bytes and its value {}, and the fixed limits are 1 to {MAX_KEY_BYTES} \
                 and {MAX_VALUE_BYTES}",
                value.len()
            ));
        }
        self.entries.push(Entry {
            key: self.keys.len()..self.keys.len() + key_bytes,
            value: self.values.len()..self.values.len() + value.len(),
        });
        self.keys.extend([prefix, key]);
        self.values.extend(value);
    }
}

/// Whether the array in `text` holds the lines of `kv export`, as `jq -s` writes them, and not the keys of Consul.
///
/// # Errors
/// It has the marks of neither, so its values could be text or base64.
fn is_array_of_lines(text: &str) -> Result<bool, String> {
    #[derive(Deserialize)]
    struct Marks {
        flags: Option<IgnoredAny>,
        first: Option<IgnoredAny>,
        lines: Option<IgnoredAny>,
    }

    let keys = documents::<Vec<Marks>>(text)
        .next()
        .transpose()?
        .unwrap_or_default();
    if keys.first().is_none_or(|key| key.flags.is_some()) {
        return Ok(false);
    }
    if keys.iter().any(|key| key.first.is_some() || key.lines.is_some()) {
        return Ok(true);
    }
    Err("the array comes neither from `consul kv export`, whose keys have `flags`, nor from `kv export`. If its \
         values are plain text, turn it into lines with `jq -c '.[]'`"
        .into())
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
                Vec::from_iter(dump.entries()),
                [("x/a", &[0xff][..]), ("x/b", &[])]
            );
            assert_eq!((dump.leased, dump.flagged), (leased, flagged));
        }
    }

    #[test]
    fn the_lease_0_of_etcd_is_no_lease() {
        for (lease, keys) in [("0", 1), (r#""0""#, 1), ("null", 1), ("-7", 0), (r#""7587""#, 0)] {
            let text = format!(r#"{{"header":{{}},"kvs":[{{"key":"YQ==","lease":{lease}}}]}}"#);
            assert_eq!(Dump::parse(&text, "").unwrap().len(), keys, "{lease}");
        }
    }

    #[test]
    fn an_array_of_lines_is_read_if_it_has_the_marks_of_an_export() {
        let array = r#"[{"key":"a","value":"1","first":true},{"key":"b","value_base64":"/w==","lines":2}]"#;
        let dump = Dump::parse(array, "").unwrap();
        assert_eq!(Vec::from_iter(dump.entries()), [("a", &b"1"[..]), ("b", &[0xff])]);
        assert!(!dump.is_cut);
        let cause = Dump::parse(r#"[{"key":"a","value":"text"}]"#, "").unwrap_err();
        assert!(cause.contains("jq -c '.[]'"), "{cause}");
    }

    #[test]
    fn an_export_that_lacks_its_beginning_its_middle_or_its_end_is_cut() {
        let mut export = Lines::default();
        let mut lines = Vec::from_iter(
            ["a", "b", "c"]
                .into_iter()
                .filter_map(|key| export.push(key, b"v")),
        );
        lines.extend(export.finish());
        let lines = Vec::from_iter(lines.iter().map(|line| serde_json::to_string(line).unwrap()));
        for (numbers, is_cut) in [
            (&[0][..], true),
            (&[0, 1], true),
            (&[0, 2], true),
            (&[1, 2], true),
            (&[0, 1, 2], false),
            (&[2, 1, 0], false),
            (&[0, 1, 0, 1, 2], true),
        ] {
            let text = String::from_iter(numbers.iter().map(|&number| lines[number].as_str()));
            assert_eq!(Dump::parse(&text, "").unwrap().is_cut, is_cut, "{text}");
        }
    }

    #[test]
    fn each_invalid_key_is_named_and_the_others_are_kept() {
        let etcd = r#"{"header":{},"kvs":[{"key":"/w=="},{"key":""},{"key":"YQ=="},{"key":"YQ=="}]}"#;
        let dump = Dump::parse(etcd, "").unwrap();
        assert_eq!((dump.len(), dump.invalid.len()), (1, 2));
    }

    #[test]
    fn an_incomplete_or_ambiguous_input_is_refused() {
        for text in [
            r#"{"key":"a","value":"1"} {"key":"b","val"#,
            r#"{"key":"a","value":"1"} {"key":"a","value":"2"}"#,
            r#"{"key":"a"}"#,
            r#"{"key":"a","flags":0,"value":"/w=="}"#,
            r#"[{"key":"a","value":"text"}]"#,
            r#"{"header":{},"more":true}"#,
            r#"{"header":{}} {"key":"a","value":"1"}"#,
        ] {
            assert!(Dump::parse(text, "").is_err(), "{text}");
        }
    }
}
