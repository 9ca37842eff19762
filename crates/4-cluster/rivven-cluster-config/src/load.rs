//! Reads a [`ClusterConfig`] from a YAML file and environment variables.

pub(super) mod read;

use std::{fs, io::Read as _, path::Path};

use self::read::Reader;
use crate::{
    ClusterConfig, ConfigError, schema,
    validate::{self, CheckedConfig},
    yaml::document::{self, Document},
};

/// Maximum size of a configuration file in bytes; longer files are refused before parsing.
pub(crate) const MAX_CONFIG_BYTES: u64 = 1024 * 1024;

/// Prefix of environment variables that are settings; `__` separates the keys of a path.
const ENV_PREFIX: &str = "RIVVEN_CLUSTER__";

impl ClusterConfig {
    /// Parses YAML `text`; `origin` is the file name to show in errors.
    ///
    /// Settings absent from the text keep their defaults. Ranges are not checked before [`Self::validate`], so that the
    /// environment can still correct them.
    ///
    /// # Errors
    /// Malformed YAML, an unknown or repeated key, or a value of the wrong type, with its line and column.
    pub fn from_yaml_str(text: &str, origin: &str) -> Result<Self, ConfigError> {
        let document = Document::parse(text, origin)?;
        let mut config = Self::new(0);
        config.overlay(document)?;
        Ok(config)
    }

    /// Reads the file at `path`; see [`Self::from_yaml_str`].
    ///
    /// # Errors
    /// Same as [`Self::from_yaml_str`]; also if the file cannot be read, is longer than 1 MiB, or is
    /// neither UTF-8 nor UTF-16 with a byte-order mark.
    pub fn from_yaml_file(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        Self::from_yaml_str(&read_text(path)?, &path.display().to_string())
    }

    /// Overrides settings with environment variables, such as `RIVVEN_CLUSTER__RAFT__ELECTION_TIMEOUT_MIN_MS=150`.
    ///
    /// Variables without the prefix `RIVVEN_CLUSTER__` are ignored. Lists are separated by commas.
    ///
    /// # Errors
    /// A variable with the prefix names no setting, or its value has the wrong type.
    pub fn apply_env<K, V>(&mut self, vars: impl IntoIterator<Item = (K, V)>) -> Result<(), ConfigError>
    where
        K: AsRef<str>,
        V: AsRef<str>,
    {
        for (name, value) in vars {
            if let Some(path) = name.as_ref().strip_prefix(ENV_PREFIX) {
                let path = format!("cluster.{}", path.replace("__", ".").to_lowercase());
                self.overlay(Document::variable(&path, name.as_ref(), value.as_ref()))?;
            }
        }
        Ok(())
    }

    /// Sets one value given as text; `by` names its source in errors, such as `--node-id`.
    ///
    /// # Errors
    /// `path` (such as `cluster.node_id`) names no setting, or `value` has the wrong type.
    pub fn set(&mut self, path: &str, value: &str, by: &str) -> Result<(), ConfigError> {
        self.overlay(Document::flag(path, by, value))
    }

    /// Serialises this configuration as YAML, without derived values.
    ///
    /// Parsing the result gives an equal configuration.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        schema::to_yaml(self)
    }

    /// Like [`Self::to_yaml`], without the settings that have their default.
    #[doc(hidden)]
    #[must_use]
    pub fn to_short_yaml(&self) -> String {
        let defaults = schema::settings(&Self::new(0));
        let mut settings = schema::settings(self);
        settings.retain(|setting| !defaults.contains(setting));
        schema::settings_to_yaml(settings)
    }

    /// Returns this configuration with every derived value filled in.
    ///
    /// Advertised addresses remain `None` if they depend on what peers observe.
    #[must_use]
    pub fn effective(&self) -> Self {
        validate::effective(self)
    }

    /// Paths of the settings, such as `cluster.raft.peers`, whose effective value differs in `other`.
    #[must_use]
    pub fn changed_settings(&self, other: &Self) -> Vec<String> {
        let both = schema::settings(&self.effective()).into_iter();
        let both = both.zip(schema::settings(&other.effective()));
        let changed = both.filter(|(before, after)| before != after);
        changed.map(|((path, _), _)| path.join(".")).collect()
    }

    /// Checks ranges and relations between values.
    ///
    /// # Errors
    /// The first invalid value, its source, and a remedy.
    pub fn validate(&self) -> Result<(), ConfigError> {
        CheckedConfig::of(self).map(drop)
    }

    pub(crate) fn overlay(&mut self, document: Document) -> Result<(), ConfigError> {
        let mut changed = self.clone();
        let mut reader = Reader::new(document, std::mem::take(&mut changed.origins));
        schema::root(&mut reader, &mut changed)?;
        changed.origins = reader.finish()?;
        *self = changed;
        Ok(())
    }
}

/// Reads and decodes the configuration file at `path`.
pub(crate) fn read_text(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |cause: &dyn std::fmt::Display| ConfigError::unreadable(path, cause);
    let file = fs::File::open(path).map_err(|error| unreadable(&error))?;
    let mut bytes = Vec::new();
    file.take(MAX_CONFIG_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| unreadable(&error))?;
    if bytes.len() as u64 > MAX_CONFIG_BYTES {
        return Err(unreadable(&format_args!(
            "it is longer than {MAX_CONFIG_BYTES} bytes"
        )));
    }
    document::decode(&bytes).map_err(|cause| unreadable(&cause))
}
