//! [`AdminToken`]: the token of one node, in a file that its owner alone can read.

use std::{fmt, io, path::Path};

use data_encoding::HEXLOWER;
use rivven_cluster::identity::ApiSecret;
use rivven_types::{Explanation, codes};

/// Number of random bytes in a token.
pub const TOKEN_BYTES: usize = 32;

/// Maximum size of a token file, in bytes.
const MAX_TOKEN_FILE: u64 = 1024;

/// Secret that a request presents to be allowed everything on one node.
///
/// Anyone who can read its file (mode 600, in the data directory) can administer the node. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct AdminToken(String);

impl AdminToken {
    /// Creates a token from random bytes.
    #[must_use]
    pub fn from_random(random: [u8; TOKEN_BYTES]) -> Self {
        Self(HEXLOWER.encode(&random))
    }

    /// Reads the token file at `path`.
    ///
    /// # Errors
    /// When the file is missing, unreadable, accessible to other users, or contains no token.
    pub fn load(path: &Path) -> io::Result<Self> {
        let text = read_private(path)?;
        if is_admin_token(&text) {
            Ok(Self(text))
        } else {
            Err(unusable(
                io::ErrorKind::InvalidData,
                "the file does not hold an admin token",
                "restart the node to get a new one",
            ))
        }
    }

    /// Reads a token to send with requests: that of a node, or one that `rivven-node token create` wrote.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_any(path: &Path) -> io::Result<Self> {
        let text = read_private(path)?;
        if is_admin_token(&text) || ApiSecret::parse(&text).is_some() {
            Ok(Self(text))
        } else {
            Err(unusable(
                io::ErrorKind::InvalidData,
                "the file holds no token",
                "write what `rivven-node token create` printed, or the text of a node's admin.token",
            ))
        }
    }

    /// Reads the token file at `path`, or creates it with the token `fresh` and mode 600.
    ///
    /// A file without a token, or of another user, is replaced; if it has text, it is kept as `admin.token.damaged`.
    ///
    /// # Errors
    /// When the file can be neither read nor written, or other users have access to it.
    pub fn load_or_create(path: &Path, fresh: Self) -> io::Result<Self> {
        match Self::load_own(path) {
            Ok(token) => {
                rivven_disk::File::open(path)?.make_private();
                return Ok(token);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // A full disk can leave an empty file.
            Err(_) if std::fs::metadata(path)?.len() == 0 => {
                tracing::warn!(
                    file = %path.display(),
                    "the file of the admin token was empty; it has a new token"
                );
            }
            Err(error)
                if error.kind() == io::ErrorKind::InvalidData || rivven_disk::is_unreadable(&error) =>
            {
                let kept = path.with_extension("token.damaged");
                std::fs::rename(path, &kept)?;
                tracing::warn!(
                    file = %path.display(),
                    kept = %kept.display(),
                    reason = %error,
                    "the admin token is replaced, and the earlier file is kept"
                );
            }
            Err(error) => return Err(error),
        }
        rivven_disk::replace(path, format!("{}\n", fresh.0).as_bytes(), 0o600)?;
        Ok(fresh)
    }

    /// Reads the token file of the node that runs in this process. Others may read the file of a node that runs as
    /// another user.
    fn load_own(path: &Path) -> io::Result<Self> {
        let token = Self::load(path)?;
        if rivven_disk::is_foreign(path)? {
            let cause = "the file belongs to another user, who could know the token";
            return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
        }
        Ok(token)
    }

    /// Text of the token, for `Authorization: Bearer `.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Compares in constant time for a given length.
    pub(crate) fn matches(&self, presented: &[u8]) -> bool {
        let differing = self
            .0
            .bytes()
            .zip(presented)
            .fold(0, |acc, (ours, theirs)| acc | (ours ^ theirs));
        self.0.len() == presented.len() && differing == 0
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

/// Error that contains an [`Explanation`].
fn unusable(kind: io::ErrorKind, cause: &str, remedy: &str) -> io::Error {
    io::Error::new(
        kind,
        Explanation::new(codes::ADMIN_TOKEN_UNUSABLE, cause).with_remedy(remedy),
    )
}

fn is_admin_token(text: &str) -> bool {
    text.len() == TOKEN_BYTES * 2 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Reads a short file without the white space around its text; a longer one as empty.
fn read_private(path: &Path) -> io::Result<String> {
    let file = rivven_disk::File::open(path)?;
    if file.is_exposed()? {
        return Err(unusable(
            io::ErrorKind::PermissionDenied,
            "others can read or write the token",
            "make it private (chmod 600), or delete it and get a new one: a node creates its admin.token when it starts",
        ));
    }
    if file.size()? > MAX_TOKEN_FILE {
        return Ok(String::new());
    }
    // Editors and shells of Windows write a byte-order mark, and UTF-16.
    let bytes = std::fs::read(path)?;
    Ok(encoding_rs::UTF_8.decode(&bytes).0.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(byte: u8) -> AdminToken {
        AdminToken::from_random([byte; TOKEN_BYTES])
    }

    #[test]
    fn the_token_file_is_made_once_and_kept_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.token");
        let first = AdminToken::load_or_create(&path, token(7)).unwrap();
        let again = AdminToken::load_or_create(&path, token(8)).unwrap();
        assert!(first == again);
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
            let mode = std::fs::metadata(&path).unwrap().mode();
            assert_eq!(mode & 0o777, 0o600);
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
            let refused = AdminToken::load_or_create(&path, token(8)).unwrap_err();
            assert!(refused.to_string().contains("chmod 600"), "{refused}");
        }
        assert_eq!(format!("{:?}", token(7)), "AdminToken(..)");
    }

    #[test]
    fn a_damaged_token_file_is_replaced_and_kept_if_it_has_text() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.token");
        let kept = dir.path().join("admin.token.damaged");
        for (content, is_kept) in [("", false), ("short", true), ("\u{0}\u{0}", true)] {
            rivven_disk::replace(&path, content.as_bytes(), 0o600).unwrap();
            assert!(AdminToken::load_or_create(&path, token(7)).unwrap() == token(7));
            assert!(AdminToken::load(&path).unwrap() == token(7));
            assert_eq!(
                std::fs::read_to_string(&kept).ok(),
                is_kept.then(|| content.to_owned())
            );
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_token_that_another_user_has_put_there_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.token");
        AdminToken::load_or_create(&path, token(7)).unwrap();
        // Only root can give the file to somebody else.
        if std::os::unix::fs::chown(&path, Some(1234), None).is_ok() {
            assert!(AdminToken::load(&path).unwrap() == token(7), "root may use it");
            assert!(AdminToken::load_or_create(&path, token(8)).unwrap() == token(8));
        }
    }

    #[test]
    fn a_request_sends_the_token_of_a_node_or_a_named_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let named = ApiSecret::generate().unwrap().to_text();
        for text in [named.as_str(), token(7).reveal()] {
            rivven_disk::replace(&path, format!("{text}\n").as_bytes(), 0o600).unwrap();
            assert_eq!(AdminToken::load_any(&path).unwrap().reveal(), text);
        }
        rivven_disk::replace(&path, named.as_bytes(), 0o600).unwrap();
        assert!(AdminToken::load(&path).is_err(), "it is no token of a node");
    }
}
