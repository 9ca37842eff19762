//! Input as people type it, and as their editors and shells save it.

use std::{
    ffi::OsString,
    fmt::Display,
    io::{self, Read},
    str::FromStr,
};

use clap::{
    Command,
    builder::{PathBufValueParser, TypedValueParser as _, ValueParser},
};
use encoding_rs::UTF_8;
use rivven_cluster::configuration::check_expanded;

/// Lets every argument of `command` and its subcommands take a negative number, which would otherwise be a flag.
pub(crate) fn with_negative_numbers(command: Command) -> Command {
    command
        .mut_args(|arg| match arg.get_action().takes_values() {
            true => arg.allow_negative_numbers(true),
            false => arg,
        })
        .mut_subcommands(with_negative_numbers)
}

/// Makes every path of `command` and its subcommands refuse a leading `~` or variable. Shells keep the `~` of
/// `--data-dir=~/x`.
pub(crate) fn with_checked_paths(command: Command) -> Command {
    let checked = PathBufValueParser::new().try_map(|path| check_expanded(&path).map(|()| path));
    command
        .mut_args(
            |arg| match arg.get_value_parser().type_id() == ValueParser::path_buf().type_id() {
                true => arg.value_parser(checked.clone()),
                false => arg,
            },
        )
        .mut_subcommands(with_checked_paths)
}

/// Whether a command line that cannot be parsed contains `-o json`. The parser stops at the first mistake.
pub(crate) fn asks_for_json(args: impl Iterator<Item = OsString>) -> bool {
    let args = Vec::from_iter(args.take_while(|arg| arg != "--"));
    let args = Vec::from_iter(args.iter().map(|arg| arg.to_str().unwrap_or_default()));
    let is_joined = |arg| ["-ojson", "-o=json", "--output=json"].contains(arg);
    args.iter().any(is_joined)
        || args
            .array_windows()
            .any(|pair| matches!(pair, ["-o" | "--output", "json"]))
}

/// Parses an item of a list without the spaces around it, as in `1, 2, 3`.
pub(crate) fn trimmed<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|error: T::Err| error.to_string())
}

/// Reads text in UTF-8, or in UTF-16 after a byte-order mark. Every line ending becomes `\n`.
///
/// Fails if there are more than `limit` bytes or a zero character, and never replaces a character.
pub(crate) fn read_text(input: impl Read, limit: u64) -> io::Result<String> {
    let invalid = |cause: String| io::Error::new(io::ErrorKind::InvalidData, cause);
    let mut bytes = Vec::new();
    if input.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        return Err(invalid(format!("it is longer than {limit} bytes")));
    }
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        return Err(invalid(
            "it is not text in UTF-8, or in UTF-16 with a byte-order mark".into(),
        ));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_whole_and_unchanged_or_not_at_all() {
        let read = |bytes: &[u8]| read_text(bytes, 12).ok();
        for bytes in [
            &b"\xc3\xa9\nb\n"[..],
            b"\xef\xbb\xbf\xc3\xa9\r\nb\r\n",
            b"\xc3\xa9\rb\r",
            b"\xff\xfe\xe9\0\r\0\n\0b\0\n\0",
            b"\xfe\xff\0\xe9\0\n\0b\0\n",
        ] {
            assert_eq!(read(bytes).as_deref(), Some("é\nb\n"), "{bytes:?}");
        }
        for bytes in [&b"\xe9\nb\n"[..], b"a\0b\0", b"\xff\xfea", b"1234567890123"] {
            assert_eq!(read(bytes), None, "{bytes:?}");
        }
    }
}
