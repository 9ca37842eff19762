//! Leaves the files of a node to the user of its service, also if root runs an offline command.

#[cfg(unix)]
mod unix;

cfg_select! {
    unix => {
        pub(crate) use self::unix::{Handover, give_content, give_to_user, become_owner};
    }
    _ => {
        pub(crate) use self::other::{Handover, give_content, give_to_user, become_owner};
    }
}

/// Outside Unix, new files inherit the access of their directory.
#[cfg(not(unix))]
#[expect(
    clippy::unnecessary_wraps,
    clippy::unused_self,
    reason = "the signatures are those for Unix"
)]
mod other {
    use std::path::Path;

    use rivven_cluster::ClusterConfig;

    use crate::cli::failure::Failure;

    pub(crate) const fn become_owner(_data_dir: &Path) -> Result<Option<()>, Failure> {
        Ok(None)
    }

    pub(crate) const fn give_to_user(_dir: &Path, _name: &str) -> Result<bool, Failure> {
        Ok(true)
    }

    pub(crate) const fn give_content(_dir: &Path) -> Result<(), Failure> {
        Ok(())
    }

    pub(crate) struct Handover;

    impl Handover {
        pub(crate) const fn before_restore(_config: &ClusterConfig) -> Self {
            Self
        }

        pub(crate) const fn is_of_service(&self, _path: &Path) -> bool {
            true
        }

        pub(crate) const fn give_now(&self, _dir: &Path) -> Result<(), Failure> {
            Ok(())
        }

        pub(crate) const fn finish(self) -> Result<Option<String>, Failure> {
            Ok(None)
        }
    }
}
