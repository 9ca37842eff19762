//! [`ProduceArgs`]: the options of `produce`. Also converts the input to records according to these options.

use std::{io, path::PathBuf};

use bytes::Bytes;
use clap::Args;
use encoding_rs::UTF_8;
use rivven_admin::internal::RecordBody;
use rivven_log::NewRecord;
use tokio::sync::mpsc;

use super::{
    input::{Lines, bad_record, check_file, read_file},
    resume::Resume,
};
use crate::cli::{failure::Failure, kv::connection::ConnectArgs};

/// Maximum number of input lines that are read ahead.
const MAX_LINES: usize = 64;

/// Channel that delivers the items of the input: its lines, its delimited parts, or whole files. An error is always the
/// last item.
pub(super) type Texts = mpsc::Receiver<Result<Bytes, Failure>>;

#[derive(Clone, Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Topic to append to.
    pub(super) topic: String,
    /// Append each of these files as one record, unchanged. Default: each line of standard input.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["key_separator", "json", "delimiter", "raw"])]
    files: Vec<PathBuf>,
    /// Split the input into records at this text instead of at line ends. The text may contain `\n`, `\r`, `\t` and
    /// `\0`.
    #[arg(short = 'D', long, value_name = "TEXT", value_parser = delimiter, allow_hyphen_values = true)]
    delimiter: Option<String>,
    /// Do not decode the input. By default, a byte-order mark is removed, and UTF-16 is converted to UTF-8.
    #[arg(long)]
    raw: bool,
    /// Continue a failed run, and skip the records that it has stored. TOKEN is in the error message of that run.
    ///
    /// Give the command the same input again, from its beginning.
    #[arg(long, value_name = "TOKEN")]
    pub(super) resume: Option<Resume>,
    /// Save the progress in this file, so that an interrupted run can continue.
    ///
    /// If the command fails or is killed, repeat it with the same input. It then stores exactly the records that are
    /// missing.
    #[arg(long, value_name = "FILE", conflicts_with = "resume")]
    pub(super) progress: Option<PathBuf>,
    /// Append all records to this partition. By default, a record's key chooses its partition, and records without a
    /// key are spread over the partitions.
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<u32>,
    /// Key of all records.
    #[arg(short, long, conflicts_with_all = ["key_separator", "json"])]
    key: Option<String>,
    /// Split each line into key and value at the first occurrence of this text. Write `\t` for a tab. A line without
    /// the text has no key.
    #[arg(short = 'K', long, value_name = "TEXT", conflicts_with = "json")]
    #[arg(value_parser = separator)]
    key_separator: Option<String>,
    /// Header of all records. May be repeated.
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Read each line as a JSON object, in the format that `consume -o json` prints.
    ///
    /// The field `value` holds the record's value. The fields `key`, `headers`, `producer_time_ms` and `partition` are
    /// optional.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) connection: ConnectArgs,
}

impl ProduceArgs {
    /// Checks all input files, so that a wrong name is found before the first record is stored.
    pub(super) fn check_files(&self) -> Result<(), Failure> {
        self.files.iter().try_for_each(|path| {
            let context = format!("nothing was stored, because of file {}: ", path.display());
            check_file(path).map_err(|failure| failure.after(&context))
        })
    }

    /// Starts the thread that reads the input.
    pub(super) fn texts(&self) -> io::Result<Texts> {
        let (sender, texts) = mpsc::channel(MAX_LINES);
        let args = self.clone();
        std::thread::Builder::new().spawn(move || {
            if let Err(error) = args.read_input(&sender) {
                let _ = sender.blocking_send(Err(error));
            }
        })?;
        Ok(texts)
    }

    /// Whether `text` is an empty line, which makes no record.
    pub(super) fn is_blank(&self, text: &[u8]) -> bool {
        let content = if self.json { text.trim_ascii() } else { text };
        content.is_empty() && self.files.is_empty()
    }

    /// Names an item of the input for a message, such as "line 3", "record 3" or "file a.txt". `line` is the number of
    /// the item, counted from 1.
    pub(super) fn place_of(&self, line: u64) -> String {
        let file = usize::try_from(line - 1)
            .ok()
            .and_then(|index| self.files.get(index));
        match (file, &self.delimiter) {
            (Some(file), _) => format!("file {}", file.display()),
            (None, Some(_)) => format!("record {line}"),
            (None, None) => format!("line {line}"),
        }
    }

    /// Fingerprint of all options that affect the content or the partition of a record.
    pub(super) fn fingerprint(&self) -> String {
        serde_json::json!([
            self.topic,
            self.partition,
            self.key,
            self.key_separator,
            self.header,
            self.json
        ])
        .to_string()
    }

    /// Converts one item of the input to a record. Also returns the record's partition, if the user has chosen one.
    pub(super) fn record_of(&self, mut line: Bytes) -> Result<(Option<u32>, NewRecord), Failure> {
        let (partition, mut record) = if self.json {
            // Files that were concatenated have a byte-order mark each.
            let (json, is_malformed) = UTF_8.decode_with_bom_removal(&line);
            if is_malformed {
                return Err(bad_record("it is not UTF-8").with_remedy("save the input as UTF-8"));
            }
            let body: RecordBody = serde_json::from_str(&json).map_err(|error| {
                bad_record(format!("it is no record: {error}"))
                    .with_remedy(r#"write {"key":"ann","value":"pizza"}"#)
            })?;
            (body.partition, body.into_record().map_err(bad_record)?)
        } else {
            let key = self.key_separator.as_ref().and_then(|separator| {
                let at = line
                    .windows(separator.len())
                    .position(|part| part == separator.as_bytes())?;
                Some(line.split_to(at + separator.len()).slice(..at))
            });
            let mut record = NewRecord::new(line);
            record.key = key.or_else(|| self.key.clone().map(Bytes::from));
            (None, record)
        };
        record.headers.extend(
            self.header
                .iter()
                .map(|(name, value)| (name.clone(), value.clone().into())),
        );
        Ok((self.partition.or(partition), record))
    }

    /// Sends the text of each record, until the input ends or fails, or the receiver is dropped.
    fn read_input(&self, sender: &mpsc::Sender<Result<Bytes, Failure>>) -> Result<(), Failure> {
        let texts: Box<dyn Iterator<Item = _>> = match self.files.is_empty() {
            true => Box::new(Lines::new(
                io::stdin().lock(),
                self.delimiter.as_deref(),
                self.raw,
            )?),
            false => Box::new(self.files.iter().map(|path| read_file(path))),
        };
        for text in texts {
            if sender.blocking_send(Ok(text?)).is_err() {
                break;
            }
        }
        Ok(())
    }
}

pub(crate) fn separator(text: &str) -> Result<String, &'static str> {
    Some(text.replace("\\t", "\t"))
        .filter(|text| !text.is_empty())
        .ok_or("a separator must not be empty")
}

fn delimiter(text: &str) -> Result<String, &'static str> {
    let escapes = [("\\n", "\n"), ("\\r", "\r"), ("\\0", "\0")];
    let unescaped = escapes.iter().fold(separator(text)?, |text, (escape, meant)| {
        text.replace(escape, meant)
    });
    // Refuse unknown escapes. Such a delimiter would never match, so the whole input would become one record.
    match unescaped.contains('\\') {
        true => {
            Err("it knows only \\n, \\r, \\t and \\0; let the shell write other characters, as in $'\\x1e'")
        }
        false => Ok(unescaped),
    }
}

fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| format!("`{text}` is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}
