//! Splits the input of `produce` into the texts of its records.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, BufRead, BufReader, Cursor, Read},
    path::Path,
};

use bytes::Bytes;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use rivven_log::MAX_RECORD_BYTES;

/// Maximum length of an input line. It exceeds the limit of a record, because JSON needs up to six bytes to encode one
/// byte.
const MAX_LINE_BYTES: usize = 7 * MAX_RECORD_BYTES;

/// Byte-order marks of UTF-8 and UTF-16.
const MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// Checks that [`read_file`] can read `path`. If `path` is a pipe, it is not opened, because closing the pipe after the
/// check would terminate the process that writes to it.
pub(super) fn check_file(path: &Path) -> io::Result<()> {
    let advised = |error: io::Error| io::Error::other(format!("{error}; name files that you can read"));
    match path.metadata().map_err(advised)? {
        found if found.is_dir() => Err(advised(io::ErrorKind::IsADirectory.into())),
        found if found.len() > MAX_RECORD_BYTES as u64 => Err(too_long()),
        found if found.is_file() => File::open(path).map(drop).map_err(advised),
        _ => Ok(()),
    }
}

/// Reads a whole file as the content of one record.
pub(super) fn read_file(path: &Path) -> io::Result<Bytes> {
    let mut content = Vec::new();
    match File::open(path)?
        .take(MAX_RECORD_BYTES as u64 + 1)
        .read_to_end(&mut content)?
    {
        ..=MAX_RECORD_BYTES => Ok(content.into()),
        _ => Err(too_long()),
    }
}

/// Iterator over the lines of an input without their line ends, or over its parts between delimiters.
pub(super) struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    delimiter: Option<Vec<u8>>,
    /// Whether the reader may still switch to CR as the line end. It does so if the input is text that contains CR, but
    /// no LF. `false` once the first line has been read, and for raw input or a custom delimiter.
    may_use_cr: bool,
}

impl<'a> Lines<'a> {
    /// Splits `input` at each `delimiter`, or into lines if there is no delimiter. Unless `is_raw` is set, also handles
    /// byte-order marks, UTF-16, and lines that end with CR alone.
    pub(super) fn new(input: impl BufRead + 'a, delimiter: Option<&str>, is_raw: bool) -> io::Result<Self> {
        Ok(Self {
            input: if is_raw { Box::new(input) } else { decoded(input)? },
            delimiter: delimiter.map(Into::into),
            may_use_cr: !is_raw && delimiter.is_none(),
        })
    }

    fn read(&mut self) -> io::Result<Option<Bytes>> {
        let delimiter = self.delimiter.as_deref().unwrap_or(b"\n");
        let last_byte = delimiter.last().copied().unwrap_or_default();
        let mut line = Vec::new();
        let mut limited = self.input.by_ref().take(MAX_LINE_BYTES as u64);
        while limited.read_until(last_byte, &mut line)? > 0 {
            if line.ends_with(delimiter) {
                line.truncate(line.len() - delimiter.len());
                line.pop_if(|end| *end == b'\r' && self.delimiter.is_none());
                self.may_use_cr = false;
                return Ok(Some(line.into()));
            }
        }
        // Treat CR as the line end only if the input is text and has no LF. In other input, a CR may be part of a line.
        let is_text = || {
            line.iter()
                .all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace())
        };
        if std::mem::take(&mut self.may_use_cr) && line.contains(&b'\r') && is_text() {
            let rest = std::mem::replace(&mut self.input, Box::new(io::empty()));
            self.input = Box::new(Cursor::new(line).chain(rest));
            self.delimiter = Some(b"\r".into());
            return self.read();
        }
        match line.len() {
            0 => Ok(None),
            // Ignore a line end after the last delimiter, because editors and `echo` add one.
            _ if matches!(&line[..], b"\n" | b"\r\n") => Ok(None),
            MAX_LINE_BYTES.. => Err(too_long()),
            _ => Ok(Some(line.into())),
        }
    }
}

impl Iterator for Lines<'_> {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

fn too_long() -> io::Error {
    io::Error::other(format!(
        "it is too long; a record has at most {MAX_RECORD_BYTES} bytes"
    ))
}

fn not_decodable(cause: &str) -> io::Error {
    io::Error::other(format!(
        "the input {cause}; save it as UTF-8, or store its bytes with --raw"
    ))
}

/// Wraps `input` in a reader that skips a leading byte-order mark. If the mark indicates UTF-16, the reader also
/// converts the input to UTF-8. Detecting the encoding never blocks on input that comes after the first line.
fn decoded<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut head = Vec::new();
    // Read until a byte-order mark is complete or ruled out, because a pipe may deliver the mark in parts.
    while MARKS.iter().any(|mark| mark.starts_with(&head)) {
        let count = input
            .fill_buf()
            .inspect(|bytes| head.extend_from_slice(bytes))?
            .len();
        input.consume(count);
        if count == 0 {
            // The input has ended, so return only the bytes read so far. Do not read from the input again: a terminal
            // reports the end of input only once, so another read would block.
            head.drain(..Encoding::for_bom(&head).map_or(0, |(_, mark)| mark));
            return Ok(Box::new(Cursor::new(head)));
        }
    }
    if head.starts_with(b"\xff\xfe\0\0") || head.starts_with(b"\0\0\xfe\xff") {
        return Err(not_decodable("is in UTF-32"));
    }
    if is_unmarked_utf16(&head) {
        return Err(not_decodable("seems to be UTF-16 without a byte-order mark"));
    }
    let (encoding, mark) = Encoding::for_bom(&head).unwrap_or((UTF_8, 0));
    let input = Cursor::new(head.split_off(mark)).chain(input);
    if encoding == UTF_8 {
        return Ok(Box::new(input));
    }
    let decoder = Some(encoding.new_decoder_without_bom_handling());
    Ok(Box::new(BufReader::new(Utf16 {
        input,
        decoder,
        text: VecDeque::new(),
    })))
}

/// Whether `head` looks like UTF-16 without a byte-order mark: decoded as UTF-16, it begins with four Latin characters
/// and contains a line end.
fn is_unmarked_utf16(head: &[u8]) -> bool {
    let (units, _) = head.as_chunks::<2>();
    [u16::from_le_bytes, u16::from_be_bytes]
        .into_iter()
        .any(|decode| {
            let mut characters = units.iter().map(|unit| decode(*unit));
            let is_latin = |character: &u16| matches!(character, 9 | 10 | 13 | 0x20..=0xff);
            characters.clone().take(4).filter(is_latin).count() == 4
                && characters.any(|character| character == 10)
        })
}

/// Reader that converts UTF-16 to UTF-8. Fails on invalid input, instead of inserting a replacement character.
struct Utf16<R> {
    input: R,
    /// Decoder of the input, or `None` after the input has ended.
    decoder: Option<Decoder>,
    text: VecDeque<u8>,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = self.decoder.as_mut().filter(|_| self.text.is_empty()) {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = String::with_capacity(8 << 10);
            let (result, count) = decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            self.input.consume(count);
            self.decoder.take_if(|_| is_last);
            if matches!(result, DecoderResult::Malformed(..)) {
                return Err(not_decodable(
                    "begins as UTF-16, but is not valid here or a little further on",
                ));
            }
            self.text = text.into_bytes().into();
        }
        self.text.read(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: impl BufRead, delimiter: Option<&str>, is_raw: bool) -> io::Result<Vec<Bytes>> {
        Lines::new(input, delimiter, is_raw)?.collect()
    }

    #[test]
    fn text_has_the_same_lines_however_it_was_saved_and_arrives() {
        for bytes in [
            &b"\xc3\xa9\nb"[..],
            b"\xef\xbb\xbf\xc3\xa9\r\nb\r\n",
            b"\xc3\xa9\rb\r",
            b"\xff\xfe\xe9\0\r\0\n\0b\0\n\0",
            b"\xfe\xff\0\xe9\0\n\0b\0\n",
        ] {
            for chunk in [1, 3, 100] {
                assert_eq!(
                    lines(BufReader::with_capacity(chunk, bytes), None, false).unwrap(),
                    ["é", "b"],
                    "{bytes:?}"
                );
            }
        }
    }

    #[test]
    fn text_that_would_be_garbled_is_refused_unless_it_is_raw() {
        for bytes in [&b"a\0n\0n\0\n\0"[..], b"\xff\xfea", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(lines(bytes, None, false).is_err(), "{bytes:?}");
            assert_eq!(lines(bytes, Some(";"), true).unwrap(), [bytes]);
        }
    }

    #[test]
    fn only_the_whole_delimiter_ends_a_record() {
        assert_eq!(
            lines(&b"a\r\n-b\r--c--\n"[..], Some("--"), false).unwrap(),
            ["a\r\n-b\r", "c"]
        );
        assert_eq!(lines(&b"a\rb\nc\rd"[..], None, false).unwrap(), ["a\rb", "c\rd"]);
    }
}
