//! System calls that create and enter namespaces, for the calling thread. Only Linux has them.

cfg_select! {
    target_os = "linux" => {
        use std::{fs::File, io};

        use nix::sched::{CloneFlags, setns, unshare};

        /// Creates a mount namespace. With `user`, it also creates a user namespace in which the caller is root, which
        /// needs no privilege.
        pub(super) fn own_mounts(user: bool) -> io::Result<()> {
            let user = if user {
                CloneFlags::CLONE_NEWUSER
            } else {
                CloneFlags::empty()
            };
            Ok(unshare(user | CloneFlags::CLONE_NEWNS)?)
        }

        /// Creates a mount namespace and a network namespace.
        pub(super) fn own_mounts_and_network() -> io::Result<()> {
            Ok(unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)?)
        }

        /// Enters the mount and the network namespace that these files refer to.
        pub(super) fn enter(mounts: &File, network: &File) -> io::Result<()> {
            // The kernel refuses to change the mount namespace of a thread that shares its root directory with others.
            unshare(CloneFlags::CLONE_FS)?;
            setns(mounts, CloneFlags::CLONE_NEWNS)?;
            Ok(setns(network, CloneFlags::CLONE_NEWNET)?)
        }
    }
    _ => {
        use std::{fs::File, io};

        pub(super) fn own_mounts(_: bool) -> io::Result<()> {
            own_mounts_and_network()
        }

        pub(super) fn own_mounts_and_network() -> io::Result<()> {
            Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "only Linux has namespaces",
            ))
        }

        pub(super) fn enter(_: &File, _: &File) -> io::Result<()> {
            own_mounts_and_network()
        }
    }
}
