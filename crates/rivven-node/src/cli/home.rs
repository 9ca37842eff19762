//! [`Home`]: where `init` and `join` put the files of this host's node, and where other commands look for them.

pub(crate) mod pending;

use std::{env, path::PathBuf};

use rivven_cluster::{ClusterConfig, configuration::Sections};
use rivven_types::codes;

use super::failure::Failure;

/// Environment variable that names the directory.
const VARIABLE: &str = "RIVVEN_HOME";

/// Directory of a service's node, as in `docs/systemd/rivven-node.service`.
const SERVICE_DIR: &str = "/etc/rivven";

/// Data directory of a service's node.
const SERVICE_DATA_DIR: &str = "/var/lib/rivven";

/// Directory of a user's node, below the user's home directory.
const USER_DIR: &str = ".rivven";

/// Directory with the configuration and the certificates of this host's node.
#[derive(Clone, Debug)]
pub(crate) struct Home {
    pub(crate) dir: PathBuf,
    /// Whether it is that of the systemd unit.
    pub(crate) is_of_service: bool,
}

impl Home {
    /// Directory that `RIVVEN_HOME` names. Otherwise that of the service for root, and for a user who has no node
    /// beside the service's. Otherwise the user's own.
    pub(crate) fn find() -> Result<Self, Failure> {
        let of_user = |dir| Self {
            dir,
            is_of_service: false,
        };
        if let Some(dir) = env::var_os(VARIABLE).filter(|dir| !dir.is_empty()) {
            let dir = PathBuf::from(dir);
            if let Err(help) = rivven_cluster::configuration::check_expanded(&dir) {
                return Err(Failure::new(codes::WRONG_USAGE, format!("{VARIABLE}: {help}")));
            }
            return Ok(of_user(std::path::absolute(dir)?));
        }
        let service = Self {
            dir: SERVICE_DIR.into(),
            is_of_service: true,
        };
        let own = env::home_dir().map(|dir| of_user(dir.join(USER_DIR)));
        let has_own = own.as_ref().is_some_and(Self::is_set_up);
        if is_root() || (service.is_set_up() && !has_own) {
            return Ok(service);
        }
        own.ok_or_else(|| {
            let remedy = format!("name a directory for the node's files with {VARIABLE}");
            Failure::new(codes::NOT_SET_UP, "this user has no home directory").with_remedy(remedy)
        })
    }

    /// Whether the configuration file exists.
    pub(crate) fn is_set_up(&self) -> bool {
        self.config_file().exists()
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.dir.join("node.yaml")
    }

    /// Effective settings in the configuration file.
    pub(crate) fn config(&self) -> Result<ClusterConfig, Failure> {
        let (config, _) = Sections::split_file(self.config_file().as_path())?;
        Ok(config.effective())
    }

    pub(crate) fn tls_dir(&self) -> PathBuf {
        self.dir.join("tls")
    }

    /// Directory of the certificate authority, on the host of `init`.
    pub(crate) fn ca_dir(&self) -> PathBuf {
        self.dir.join("ca")
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        match self.is_of_service {
            true => SERVICE_DATA_DIR.into(),
            false => self.dir.join("data"),
        }
    }
}

/// Configuration file of this host's node, which must exist.
pub(crate) fn config_file() -> Result<PathBuf, Failure> {
    let home = Home::find()?;
    if !home.is_set_up() {
        let cause = format!(
            "no configuration file is named, and {} does not exist",
            home.config_file().display()
        );
        let remedy = "set up a node with `rivven-node init` or `rivven-node join`, name a file with --config, or try \
                      `rivven-node run --dev`";
        return Err(Failure::new(codes::NOT_SET_UP, cause).with_remedy(remedy));
    }
    Ok(home.config_file())
}

/// Effective settings of this host's node, if it has a readable configuration file.
pub(crate) fn installed() -> Option<ClusterConfig> {
    Home::find().ok()?.config().ok()
}

fn is_root() -> bool {
    cfg_select! {
        unix => nix::unistd::geteuid().is_root(),
        _ => false,
    }
}
