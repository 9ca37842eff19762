//! Identity that can be replaced while a transport uses it.

use std::{
    fmt,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_types::internal::lock;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{IdentityError, NodeIdentity, files::Stamps};

/// Interval at which the files of an identity are checked for changes.
///
/// Short compared to the lifetime of a certificate, long compared to the cost of three `stat` calls.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Replaceable identity of a node. Clones share it.
///
/// Certificate, key and authorities can be replaced while a transport runs. New handshakes use the new
/// identity. Existing connections stay, unless the peer's certificate is no longer trusted. To change the
/// authority, first add the new authority to every `ca.pem`, then replace the certificates, then remove the
/// old authority.
#[derive(Clone)]
pub struct IdentityWatch(Arc<Inner>);

struct Inner {
    current: watch::Sender<NodeIdentity>,
    reload_state: Mutex<ReloadState>,
}

/// Results of earlier checks of the files.
#[derive(Default)]
struct ReloadState {
    /// Stamps of the files when they were last loaded successfully.
    loaded: Option<Stamps>,
    /// Last logged error, with the stamps of the files at that time.
    reported: Option<(Option<Stamps>, &'static str)>,
}

impl fmt::Debug for IdentityWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IdentityWatch")
            .field(&*self.0.current.borrow())
            .finish()
    }
}

impl From<NodeIdentity> for IdentityWatch {
    fn from(identity: NodeIdentity) -> Self {
        // No stamps yet: the files may have changed since they were read, so the first check reads them
        // again.
        Self(Arc::new(Inner {
            current: watch::Sender::new(identity),
            reload_state: Mutex::default(),
        }))
    }
}

impl IdentityWatch {
    /// Loads the identity in `tls_dir`, see [`NodeIdentity::load`].
    ///
    /// # Errors
    /// As [`NodeIdentity::load`].
    pub fn load(tls_dir: &Path) -> Result<Self, IdentityError> {
        NodeIdentity::load(tls_dir).map(Self::from)
    }

    /// Identity in use.
    #[must_use]
    pub fn current(&self) -> NodeIdentity {
        self.0.current.borrow().clone()
    }

    /// Notifies of each replacement.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<NodeIdentity> {
        self.0.current.subscribe()
    }

    /// Replaces the identity. Returns `false` if it has the certificates already in use.
    ///
    /// # Errors
    /// [`IdentityError::OtherNode`]: a running node keeps its cluster and id. Nothing was changed.
    pub fn replace(&self, identity: NodeIdentity) -> Result<bool, IdentityError> {
        let mut outcome = Ok(false);
        self.0.current.send_if_modified(|current| {
            if identity.name() != current.name() {
                outcome = Err(IdentityError::OtherNode {
                    ours: current.node(),
                    found: identity.node(),
                });
                return false;
            }
            let changed = !identity.same_certificates(current);
            if changed {
                *current = identity;
            }
            outcome = Ok(changed);
            changed
        });
        outcome
    }

    /// Reads the files again and uses their content. Returns `false` if it is in use already, or if the
    /// identity did not come from files.
    ///
    /// Blocks on the file system.
    ///
    /// # Errors
    /// [`IdentityError`]; then the identity in use stays.
    pub fn reload(&self) -> Result<bool, IdentityError> {
        let current = self.current();
        let Some(loaded) = current.read_again()? else {
            return Ok(false);
        };
        // If a renewed certificate could not be written, the unchanged files are older than the identity in
        // use.
        if loaded.has_same_files(&current) {
            return Ok(false);
        }
        let changed = self.replace(loaded)?;
        if changed {
            info!(
                node_id = current.node(),
                "replaced certificates, the files have changed"
            );
        }
        Ok(changed)
    }
}

/// Reloads of an [`IdentityWatch`] by the transport that uses it.
impl IdentityWatch {
    /// Whether the identity came from files.
    pub(crate) fn has_files(&self) -> bool {
        self.0.current.borrow().files().is_some()
    }

    /// Reloads the identity if its files have changed since they were last loaded.
    ///
    /// Files are replaced one after another, so one check may find a new certificate with the old key; the
    /// next check finds both. Faulty files are read again at every check, because the remedy may not change a
    /// file: a new mode, a corrected clock, a free file descriptor. An error is logged once, until the files
    /// or the error change.
    #[doc(hidden)]
    pub fn reload_if_changed(&self) {
        let Some(files) = self.current().files() else {
            return;
        };
        // If the files have no stamps, the reload fails as well and reports the reason.
        let stamps = files.stamps().ok();
        if stamps.is_some() && lock(&self.0.reload_state).loaded == stamps {
            return;
        }
        let reloaded = self.reload();
        let mut reload_state = lock(&self.0.reload_state);
        match reloaded {
            // The stamps were taken before the read, so a later change is found at the next check.
            Ok(_) => {
                *reload_state = ReloadState {
                    loaded: stamps,
                    reported: None,
                };
            }
            Err(error) => {
                let reported = Some((stamps, error.code()));
                if reload_state.reported != reported {
                    reload_state.reported = reported;
                    warn!(%error, "the certificates on disk are not usable; those in use stay");
                }
            }
        }
    }
}
