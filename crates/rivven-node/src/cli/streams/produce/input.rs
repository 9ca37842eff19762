//! Splits the input of `produce` into the texts of its records.

use std::{
    fmt::Display,
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use bytes::Bytes;
use encoding_rs_io::DecodeReaderBytesBuilder;
use rivven_log::MAX_RECORD_BYTES;
use rivven_types::codes;

use crate::cli::failure::Failure;

/// Maximum length of an input line. It exceeds the limit of a record, because JSON needs up to six bytes to encode one
/// byte.
const MAX_LINE_BYTES: usize = 7 * MAX_RECORD_BYTES;

/// Checks that [`read_file`] can read `path`. If `path` is a pipe, it is not opened, because closing the pipe after the
/// check would terminate the process that writes to it.
pub(super) fn check_file(path: &Path) -> Result<(), Failure> {
    let advised = |error: io::Error| bad_record(error).with_remedy("name files that you can read");
    match path.metadata().map_err(advised)? {
        found if found.is_dir() => Err(advised(io::ErrorKind::IsADirectory.into())),
        found if found.len() > MAX_RECORD_BYTES as u64 => Err(too_long()),
        found if found.is_file() => File::open(path).map(drop).map_err(advised),
        _ => Ok(()),
    }
}

/// Reads a whole file as the content of one record.
pub(super) fn read_file(path: &Path) -> Result<Bytes, Failure> {
    let mut content = Vec::new();
    let mut file = File::open(path)
        .map_err(bad_record)?
        .take(MAX_RECORD_BYTES as u64 + 1);
    match file.read_to_end(&mut content).map_err(bad_record)? {
        ..=MAX_RECORD_BYTES => Ok(content.into()),
        _ => Err(too_long()),
    }
}

/// Iterator over the lines of an input without their line ends, or over its parts between delimiters.
pub(super) struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    delimiter: Option<Vec<u8>>,
    /// Whether the input is converted from UTF-16.
    is_converted: bool,
}

impl<'a> Lines<'a> {
    /// Splits `input` at each `delimiter`, or into lines if there is no delimiter. Unless `is_raw` is set, drops a
    /// byte-order mark, and converts UTF-16 with such a mark to UTF-8.
    pub(super) fn new(
        mut input: impl BufRead + 'a,
        delimiter: Option<&str>,
        is_raw: bool,
    ) -> Result<Self, Failure> {
        // The decoder waits for three bytes, so it would hold back a first line such as `a`. Only these bytes begin a mark.
        let first_byte = input.fill_buf().map_err(bad_record)?.first().copied();
        let input: Box<dyn BufRead + 'a> = match first_byte {
            // A terminal reports the end of its input only once.
            None => Box::new(io::empty()),
            Some(0xef | 0xfe | 0xff) if !is_raw => {
                let mut decoder = DecodeReaderBytesBuilder::new();
                Box::new(BufReader::new(
                    decoder.strip_bom(true).utf8_passthru(true).build(input),
                ))
            }
            Some(_) => Box::new(input),
        };
        Ok(Self {
            input,
            delimiter: delimiter.map(Into::into),
            is_converted: !is_raw && matches!(first_byte, Some(0xfe | 0xff)),
        })
    }

    fn read(&mut self) -> Result<Option<Bytes>, Failure> {
        let delimiter = self.delimiter.as_deref().unwrap_or(b"\n");
        let last_byte = delimiter.last().copied().unwrap_or_default();
        let mut line = Vec::new();
        let mut limited = self.input.by_ref().take(MAX_LINE_BYTES as u64);
        while limited.read_until(last_byte, &mut line).map_err(bad_record)? > 0 {
            if line.ends_with(delimiter) {
                line.truncate(line.len() - delimiter.len());
                line.pop_if(|end| *end == b'\r' && self.delimiter.is_none());
                return self.checked(line).map(Some);
            }
        }
        match line.len() {
            0 => Ok(None),
            // Ignore a line end after the last delimiter, because editors and `echo` add one.
            _ if matches!(&line[..], b"\n" | b"\r\n") => Ok(None),
            MAX_LINE_BYTES.. => Err(too_long()),
            _ => self.checked(line).map(Some),
        }
    }

    /// Refuses a converted line that was not valid text. The decoder marks invalid UTF-16 with a replacement character.
    fn checked(&self, line: Vec<u8>) -> Result<Bytes, Failure> {
        let is_garbled = |text: &str| text.contains([char::REPLACEMENT_CHARACTER, '\0']);
        if self.is_converted && str::from_utf8(&line).is_ok_and(is_garbled) {
            return Err(not_text());
        }
        Ok(line.into())
    }
}

impl Iterator for Lines<'_> {
    type Item = Result<Bytes, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// Failure of an item of the input.
pub(super) fn bad_record(cause: impl Display) -> Failure {
    Failure::new(codes::BAD_RECORD, cause)
}

fn too_long() -> Failure {
    bad_record("it is too long").with_remedy(format!("a record has at most {MAX_RECORD_BYTES} bytes"))
}

fn not_text() -> Failure {
    let remedy = "save it as UTF-8, or store its bytes with --raw";
    bad_record("the input begins as UTF-16, but is not valid text").with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: impl BufRead, delimiter: Option<&str>, is_raw: bool) -> Result<Vec<Bytes>, Failure> {
        Lines::new(input, delimiter, is_raw)?.collect()
    }

    #[test]
    fn text_has_the_same_lines_however_it_was_saved_and_arrives() {
        for bytes in [
            &b"\xc3\xa9\nb"[..],
            b"\xef\xbb\xbf\xc3\xa9\r\nb\r\n",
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
        for bytes in [
            &b"\xff\xfe\0\xd8a\0\n\0"[..],
            b"\xff\xfea",
            b"\xff\xfe\0\0a\0\0\0",
        ] {
            assert!(lines(bytes, None, false).is_err(), "{bytes:?}");
            assert_eq!(lines(bytes, Some(";"), true).unwrap(), [bytes]);
        }
    }

    #[test]
    fn input_without_a_mark_keeps_its_bytes() {
        for bytes in [
            &b"a\0n\0"[..],
            b"\xe9t\xe9",
            b"\xff\xd8\0",
            b"\xef\xbf\xbd",
            b"a\rb",
        ] {
            assert_eq!(lines(bytes, None, false).unwrap(), [bytes]);
        }
    }

    #[test]
    fn a_short_first_line_does_not_wait_for_the_next() {
        struct Waiting;
        impl Read for Waiting {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
        let input = BufReader::new(b"a\n".chain(Waiting));
        assert_eq!(
            Lines::new(input, None, false).unwrap().next().unwrap().unwrap(),
            "a"
        );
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
