//! Key of the members that [`SwimNode::new`](crate::SwimNode::new) starts.

use std::{
    env, format,
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Write as _},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use rivven_crypto::random_bytes;
use rivven_transport_seal::datagram::{GossipKey, GossipKeyError};

use super::StartError;

/// Environment variable with the key itself.
const KEY_VARIABLE: &str = "RIVVEN_GOSSIP_KEY";

/// Environment variable with the path of the key's file.
const FILE_VARIABLE: &str = "RIVVEN_GOSSIP_KEY_FILE";

/// Path of the file in the user's home directory.
const FILE_IN_HOME: &str = ".config/rivven/gossip.key";

/// Places that may have the key, in the order in which they count.
pub(super) struct KeySources {
    text: Option<std::ffi::OsString>,
    file: Option<PathBuf>,
    home: Option<PathBuf>,
}

impl KeySources {
    pub(super) fn of_process() -> Self {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        Self {
            text: variable(KEY_VARIABLE),
            file: variable(FILE_VARIABLE).map(PathBuf::from),
            home: env::home_dir().filter(|home| home.is_absolute()),
        }
    }

    /// Reads the key, and creates its file if that is missing.
    pub(super) fn key(&self) -> Result<GossipKey, StartError> {
        if let Some(text) = &self.text {
            return Ok(GossipKey::from_text(&text.to_string_lossy())?);
        }
        let fresh = GossipKey::generate()?;
        if let Some(path) = &self.file {
            create_if_missing(path, &fresh).map_err(|source| GossipKeyError::Unreadable {
                path: path.clone(),
                source,
            })?;
            return Ok(GossipKey::load(path)?);
        }
        let in_home = self.home.as_ref().map(|home| home.join(FILE_IN_HOME));
        if let Some(path) = in_home.filter(|path| create_if_missing(path, &fresh).is_ok()) {
            return Ok(GossipKey::load(&path)?);
        }
        // A container often has no home directory that it may write.
        static OF_PROCESS: OnceLock<GossipKey> = OnceLock::new();
        tracing::warn!(
            "no gossip key can be stored, so only members of this process are heard; set {KEY_VARIABLE}"
        );
        Ok(OF_PROCESS.get_or_init(|| fresh).clone())
    }
}

/// Stores `key` at `path`, unless a file is there. Of several processes that start at once, one wins.
fn create_if_missing(path: &Path, key: &GossipKey) -> io::Result<()> {
    if matches!(path.as_os_str().as_encoded_bytes(), [b'~' | b'$' | b'%', ..]) {
        return Err(io::Error::other(
            "`~` and variables are not expanded, so write the whole path",
        ));
    }
    if path.try_exists()? {
        return Ok(());
    }
    path.parent().map(fs::create_dir_all).transpose()?;
    let number = u64::from_be_bytes(random_bytes().map_err(io::Error::other)?);
    let draft = path.with_added_extension(format!("{number:x}"));
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create_new(true).open(&draft)?;
    let written = file
        .write_all(key.to_text().as_bytes())
        .and_then(|()| file.sync_all());
    // Unlike a rename, a link replaces no file.
    let linked = written.and_then(|()| fs::hard_link(&draft, path));
    drop(file);
    fs::remove_file(&draft)?;
    match linked {
        Ok(()) => {
            tracing::info!(path = %path.display(), "created a gossip key; members on other hosts need a copy")
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::string::{String, ToString as _};

    use super::*;

    fn key(text: Option<&str>, file: Option<&Path>, home: Option<&Path>) -> Result<String, &'static str> {
        let sources = KeySources {
            text: text.map(Into::into),
            file: file.map(Into::into),
            home: home.map(Into::into),
        };
        let key = sources.key().map_err(|error| error.code())?;
        Ok(key.to_text().to_string())
    }

    #[test]
    fn a_user_keeps_one_key_that_no_other_user_has() {
        let [ann, bob] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let of_ann = key(None, None, Some(ann.path())).unwrap();
        assert_eq!(key(None, None, Some(ann.path())).unwrap(), of_ann);
        assert_ne!(key(None, None, Some(bob.path())).unwrap(), of_ann);
        let file = ann.path().join(FILE_IN_HOME);
        assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 1);
        assert_eq!(key(None, Some(&file), Some(bob.path())).unwrap(), of_ann);
        assert_eq!(key(Some(&of_ann), None, Some(bob.path())).unwrap(), of_ann);
    }

    #[test]
    fn a_process_without_a_usable_home_has_a_key_of_its_own() {
        let no_directory = tempfile::NamedTempFile::new().unwrap();
        let without_home = key(None, None, None).unwrap();
        assert_eq!(key(None, None, Some(no_directory.path())).unwrap(), without_home);
    }

    #[test]
    fn a_named_key_that_is_unusable_is_an_error() {
        assert_eq!(key(Some("secret"), None, None), Err("gossip-key-malformed"));
        assert_eq!(
            key(None, Some("~/key".as_ref()), None),
            Err("gossip-key-unreadable")
        );
    }
}
