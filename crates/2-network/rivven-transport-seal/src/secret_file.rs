//! Files with secrets: written with mode 600, refused if they are readable by others.

use std::{
    io::{self, ErrorKind, Read as _},
    path::Path,
};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use rivven_disk::File;
use zeroize::Zeroizing;

/// Longest accepted file in bytes: a bundle of a few certificates, or a key.
pub(crate) const MAX_FILE_LEN: u64 = 64 << 10;

/// Reason why a file was not read.
#[derive(Debug)]
pub enum ReadError {
    /// Operating system error.
    Io(io::Error),
    /// The file is readable or writable by others.
    Exposed,
    /// The file is longer than `MAX_FILE_LEN`.
    TooLong,
    /// The file is not text.
    NotText,
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Reads a secret that the node itself has written. Restricts the mode of the file to the owner.
///
/// # Errors
/// As [`FileMode::read`].
pub(crate) fn read_own_secret(path: &Path) -> Result<Zeroizing<String>, ReadError> {
    let text = FileMode::Secret.read(path)?;
    File::open(path)?.make_private();
    Ok(text)
}

fn read(mut file: &File) -> Result<Zeroizing<String>, ReadError> {
    let len = file.size()?;
    if len > MAX_FILE_LEN {
        return Err(ReadError::TooLong);
    }
    // Allocated once: growing the buffer would leave copies of the secret in memory that are not wiped.
    let mut bytes = Zeroizing::new(vec![0; usize::try_from(len).map_err(|_| ReadError::TooLong)?]);
    let mut filled = 0;
    while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read(rest)? {
            0 => break,
            count => filled += count,
        }
    }
    // A byte-order mark distinguishes UTF-16 from UTF-8. Invalid bytes can only be in comments, as all
    // content is ASCII.
    let (text, ..) = encoding_rs::UTF_8.decode(bytes.get(..filled).unwrap_or_default());
    let text = Zeroizing::new(text.into_owned());
    if text.contains('\0') {
        return Err(ReadError::NotText);
    }
    Ok(text)
}

/// Users who can read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileMode {
    /// Only its owner.
    Secret,
    /// Everybody.
    Public,
}

impl FileMode {
    /// Reads a file. Checks its mode only if it is secret.
    ///
    /// # Errors
    /// The file cannot be read, is too long, or is not text; or it is secret, and others may read or write it.
    pub fn read(self, path: &Path) -> Result<Zeroizing<String>, ReadError> {
        let file = File::open(path)?;
        if self == Self::Secret && file.is_exposed()? {
            return Err(ReadError::Exposed);
        }
        read(&file)
    }

    /// Creates a file atomically. Never replaces an existing file, provided that no other process creates the same file
    /// at the same time.
    ///
    /// # Errors
    /// The file exists, or cannot be written.
    pub fn create(self, path: &Path, text: &str) -> io::Result<()> {
        if rivven_disk::exists(path)? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.replace(path, text)
    }

    /// Replaces a file. Atomic: after a crash, the file has the old or the new content.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn replace(self, path: &Path, text: &str) -> io::Result<()> {
        let mode = match self {
            Self::Secret => 0o600,
            Self::Public => 0o644,
        };
        rivven_disk::replace(path, text.as_bytes(), mode)
    }
}

/// Secret file with a key that the node itself has generated: one line with a header and 64 hexadecimal digits.
#[derive(Clone, Copy, Debug)]
pub struct KeyFile<'a> {
    /// Path of the file.
    pub path: &'a Path,
    /// Text before the digits.
    pub header: &'a str,
}

impl KeyFile<'_> {
    /// Reads the key, and restricts the mode of the file to its owner. `None` if the file has another format.
    ///
    /// # Errors
    /// As [`FileMode::read`].
    pub fn read(self) -> Result<Option<Zeroizing<[u8; 32]>>, ReadError> {
        let text = read_own_secret(self.path)?;
        let line = text.strip_suffix('\n');
        let digits = line.and_then(|line| line.strip_prefix(self.header));
        Ok(digits.and_then(from_hex::<32>))
    }

    /// Creates the file with `key`.
    ///
    /// # Errors
    /// As [`FileMode::create`].
    pub fn create(self, key: &[u8; 32]) -> io::Result<()> {
        // Allocated once: growing the buffer would leave copies of the secret in memory that are not wiped.
        let mut text = Zeroizing::new(String::with_capacity(self.header.len() + 65));
        text.push_str(self.header);
        text.push_str(&to_hex(key));
        text.push('\n');
        FileMode::Secret.create(self.path, &text)
    }
}

/// Encodes a 32-byte secret as 64 hexadecimal digits.
pub(crate) fn to_hex(bytes: &[u8; 32]) -> Zeroizing<String> {
    Zeroizing::new(HEXLOWER.encode(bytes))
}

/// Decodes `N` bytes from hexadecimal digits, such as the output of [`to_hex`].
pub(crate) fn from_hex<const N: usize>(text: &str) -> Option<Zeroizing<[u8; N]>> {
    let mut bytes = Zeroizing::new([0; N]);
    let is_whole = text.len() == 2 * N
        && HEXLOWER_PERMISSIVE
            .decode_mut(text.as_bytes(), &mut *bytes)
            .is_ok();
    is_whole.then_some(bytes)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs};

    use super::*;

    #[test]
    fn text_files_can_have_common_encodings() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        let read = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            FileMode::Public.read(&path).map(|text| text.to_string())
        };
        let utf16: Vec<u8> = "\u{feff}pem".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [b"pem", b"\xef\xbb\xbfpem".as_slice(), &utf16] {
            assert_eq!(read(bytes).unwrap(), "pem");
        }
        assert_eq!(read(b"# caf\xe9\npem").unwrap(), "# caf\u{fffd}\npem");
        assert_matches!(read(b"0\x82\x01\x00"), Err(ReadError::NotText));
    }
}
