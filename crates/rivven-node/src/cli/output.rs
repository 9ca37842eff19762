//! Standard output: tables or JSON, to a terminal, a file on a disk that may be full, or a pipe that its reader may
//! have closed.

mod escape;
mod list;
mod plain;
pub(crate) mod progress;
pub(crate) mod sizes;
mod style;

use std::{
    fmt,
    io::{self, IsTerminal as _, Write as _},
};

use clap::ValueEnum;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets::NOTHING};
use serde::Serialize;
use serde_json::{Map, Value};

use self::{
    escape::{printable_json, printable_styled},
    style::Style,
};
use super::{failure::Failure, name};

pub(crate) use self::escape::{is_unprintable, printable, printable_lines, shown};

/// Version of the JSON of all commands. Fields may be added without changing it.
const FORMAT_VERSION: u32 = 1;

/// Longest word that a narrow table keeps in one line, in characters.
const MAX_WHOLE_WORD: usize = 40;

/// Size from which the text that [`Output::together`] holds back is written: that of a pipe on Linux.
const MAX_HELD_BYTES: usize = 64 << 10;

/// Format of the results of commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Tables that fit the terminal.
    #[default]
    Table,
    /// Tables with all columns and whole values.
    Wide,
    /// One JSON object, with the fields of the HTTP API and `format_version`.
    Json,
}

pub(crate) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING);
    if N > 0 {
        table.set_header(header);
    }
    table
}

/// Items with `separator` between them.
pub(crate) fn joined(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(separator)
}

/// Number with a noun, such as `1 record` or `2 records`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Cell of a table, with a dash for an unknown value.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| printable(&value.to_string()))
}

/// Prints a line to standard error, apart from the result of the command. A lost line does not fail the command.
pub(crate) fn remark(text: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(&name::in_commands(text)));
}

/// Standard output of a command.
///
/// Keeps the first write error until the end of the command, and writes nothing after it.
///
/// With `-o json`, a command writes one object: its result, or its [fields](Self::fields) with the lines of its
/// text as `messages`.
#[derive(Debug)]
pub(crate) struct Output {
    format: Format,
    terminal: bool,
    /// Lines for `-o json`, of a command without a result of its own.
    messages: Vec<String>,
    /// Fields for `-o json`, beside the lines.
    fields: Map<String, Value>,
    /// True once a result was written as JSON.
    is_answered: bool,
    /// Whether lines hold keys, values or records, in which the name of the program is not replaced.
    prints_data: bool,
    /// Text that is not written yet.
    held: Vec<u8>,
    /// True inside [`Self::together`].
    holds: bool,
    lost: Option<io::Error>,
}

/// Result with the version of its format.
#[derive(Serialize)]
struct Versioned<'a, T> {
    format_version: u32,
    #[serde(flatten)]
    result: &'a T,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    messages: &'a [String],
}

impl Output {
    pub(crate) fn stdout(format: Format) -> Self {
        Self {
            format,
            terminal: io::stdout().is_terminal(),
            messages: Vec::new(),
            fields: Map::new(),
            is_answered: false,
            prints_data: false,
            held: Vec::new(),
            holds: false,
            lost: None,
        }
    }

    /// Output that only formats text for a file: with all columns, and without colours.
    pub(crate) fn for_file() -> Self {
        Self {
            terminal: false,
            ..Self::stdout(Format::Wide)
        }
    }

    pub(crate) const fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Returns `true` for `-o wide`: tables then have all columns.
    pub(crate) fn is_wide(&self) -> bool {
        self.format == Format::Wide
    }

    /// Returns `true` for `-o json`.
    pub(crate) fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Returns `true` if a write has failed. Commands that run until Ctrl-C then stop.
    pub(crate) const fn is_lost(&self) -> bool {
        self.lost.is_some()
    }

    /// Writes `value` unchanged; to a terminal as printable text, with a newline.
    pub(crate) fn value(&mut self, value: &[u8]) {
        if self.terminal {
            let text = printable_lines(&String::from_utf8_lossy(value));
            self.write(|stdout| writeln!(stdout, "{text}"));
        } else {
            self.write(|stdout| stdout.write_all(value));
        }
    }

    /// Runs `print`, and joins its many short writes into few system calls. Afterwards all is written, or lost.
    pub(crate) fn together<T>(&mut self, print: impl FnOnce(&mut Self) -> T) -> T {
        self.holds = true;
        let result = print(self);
        self.holds = false;
        self.flush();
        result
    }

    /// Writes `parts` unchanged.
    pub(crate) fn raw(&mut self, parts: &[&[u8]]) {
        self.write(|stdout| parts.iter().try_for_each(|part| stdout.write_all(part)));
    }

    /// Writes a line. With `-o json`, keeps it for the end.
    pub(crate) fn line(&mut self, text: impl fmt::Display) {
        if self.is_json() {
            self.messages.push(text.to_string());
        } else {
            let text = self.escaped(&text.to_string());
            self.write(|stdout| writeln!(stdout, "{text}"));
        }
    }

    /// With `-o json`, keeps the fields of the object `fields` for the end: the facts that the lines tell in words.
    pub(crate) fn fields(&mut self, fields: Value) {
        if let (true, Value::Object(fields)) = (self.is_json(), fields) {
            self.fields.extend(fields);
        }
    }

    /// With `-o json`, keeps `failure` for the end, as the field `error`.
    pub(crate) fn failure(&mut self, failure: &Failure) {
        if let Some(error) = failure.body() {
            self.fields(serde_json::json!({ "error": error }));
        }
    }

    /// Leaves standard output to another program: no JSON follows at the end.
    pub(crate) const fn leave_to_command(&mut self) {
        self.is_answered = true;
    }

    /// Notes that the lines of this command hold the data of users.
    pub(crate) const fn print_data(&mut self) {
        self.prints_data = true;
    }

    /// Writes one of many results as a line of JSON, without a version, whatever the format.
    pub(crate) fn json_line(&mut self, result: &impl Serialize) {
        self.is_answered = true;
        let text = serde_json::to_string(result)
            .map(printable_json)
            .map_err(io::Error::from);
        self.write(|stdout| writeln!(stdout, "{}", text?));
    }

    /// Writes a table that fits the terminal.
    pub(crate) fn table(&mut self, table: Table) {
        let table = self.fitted(table);
        self.line(table);
    }

    /// Like [`Self::table`], for many rows. A header is the first of the `rows`.
    pub(crate) fn rows<const N: usize>(&mut self, rows: Vec<[String; N]>) {
        let must_fit = self.terminal && !self.is_wide();
        if !must_fit && let Some(text) = plain::laid_out(&rows) {
            return self.line(text);
        }
        let mut table = table([]);
        table.add_rows(rows);
        self.table(table);
    }

    /// Table that fits the terminal, unless it is to have all columns.
    pub(crate) fn fitted(&self, mut table: Table) -> Table {
        if self.terminal
            && !self.is_wide()
            && let Some((terminal_size::Width(width), _)) = terminal_size::terminal_size()
        {
            table
                .set_width(width)
                .set_content_arrangement(ContentArrangement::Dynamic);
            keep_words_whole(&mut table);
        }
        table
    }

    /// With `-o json`, writes `result` as JSON and returns `true`. Otherwise the caller writes text.
    ///
    /// `result` is a struct or a map, usually the answer of the admin API.
    pub(crate) fn json(&mut self, result: &impl Serialize) -> bool {
        if self.is_json() {
            self.is_answered = true;
            let text =
                as_json(result, &std::mem::take(&mut self.messages), self.terminal).map_err(io::Error::from);
            self.write(|stdout| writeln!(stdout, "{}", text?));
        }
        self.is_json()
    }

    /// Writes `result` as JSON, or `text`.
    pub(crate) fn done(&mut self, result: &impl Serialize, text: impl fmt::Display) {
        if !self.json(result) {
            self.line(text);
        }
    }

    /// Style of text for this output.
    pub(crate) fn style(&self) -> Style {
        Style::new(self.terminal)
    }

    /// Replaces the text on the terminal.
    pub(crate) fn frame(&mut self, text: &str) {
        // Each line is cleared behind its end, and the screen behind the last line, so that nothing flickers.
        let text = printable_styled(&name::in_commands(text)).replace('\n', "\x1b[K\n");
        self.write(|stdout| write!(stdout, "\x1b[H{text}\x1b[K\n\x1b[J"));
    }

    /// Escapes a message, which may quote the texts of users. A pipe needs that too, because it often ends on a terminal.
    fn escaped(&self, text: &str) -> String {
        let text = if self.prints_data {
            text.into()
        } else {
            name::in_commands(text)
        };
        if self.terminal {
            printable_styled(&text)
        } else {
            printable_lines(&text)
        }
    }

    fn write(&mut self, write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) {
        if self.lost.is_none() {
            self.lost = write(&mut self.held).err();
        }
        if !self.holds || self.held.len() >= MAX_HELD_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.lost.is_none() && !self.held.is_empty() {
            let mut stdout = io::stdout().lock();
            self.lost = stdout.write_all(&self.held).and_then(|()| stdout.flush()).err();
        }
        self.held.clear();
    }

    /// First write error, if any.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let fields = std::mem::take(&mut self.fields);
        if !(self.is_answered || self.messages.is_empty() && fields.is_empty()) {
            self.json(&fields);
        }
        self.lost.map_or(Ok(()), Err)
    }
}

/// Makes each column as wide as its longest word, even if the table is then wider than the terminal.
fn keep_words_whole(table: &mut Table) {
    let mut longest = vec![0; table.column_count()];
    for row in table.header().into_iter().chain(table.row_iter()) {
        for (longest, cell) in longest.iter_mut().zip(row.cell_iter()) {
            let word = cell.content().split(' ').map(|word| word.chars().count()).max();
            *longest = word.unwrap_or(0).min(MAX_WHOLE_WORD).max(*longest);
        }
    }
    for (column, longest) in table.column_iter_mut().zip(longest) {
        let width = u16::try_from(longest).unwrap_or(0) + column.padding_width();
        column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(width)));
    }
}

/// JSON with the version of its format: on one line for programs, on several for people.
fn as_json(result: &impl Serialize, messages: &[String], for_people: bool) -> serde_json::Result<String> {
    let versioned = Versioned {
        format_version: FORMAT_VERSION,
        result,
        messages,
    };
    let json = if for_people {
        serde_json::to_string_pretty(&versioned)
    } else {
        serde_json::to_string(&versioned)
    };
    json.map(printable_json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_no_escape_sequence_in_a_pipe() {
        let text = Output::for_file().escaped("a\x1b[2J\x1b[0m\nb");
        assert_eq!(text, "a\\u{1b}[2J\\u{1b}[0m\nb");
    }

    #[test]
    fn json_has_the_fields_of_the_result_and_a_version() {
        #[derive(Serialize)]
        struct Topic {
            name: &'static str,
            version: u32,
        }
        let topic = Topic {
            name: "orders",
            version: 7,
        };
        let text = as_json(&topic, &[], false).unwrap();
        assert_eq!(text, r#"{"format_version":1,"name":"orders","version":7}"#);
        assert!(
            as_json(&[1], &[], false).is_err(),
            "a list could get no further fields"
        );
    }
}
