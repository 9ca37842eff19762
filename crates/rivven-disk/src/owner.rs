//! Owner and mode of a file that replaces another one.

use std::io;

/// Gives the new file `to` the mode of `from`, and its owner if this process is root: the node may run as another user.
pub(crate) fn copy_access(from: &std::fs::File, to: &std::fs::File) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;
    let wanted = from.metadata()?;
    let found = to.metadata()?;
    let user = wanted.uid();
    let group = wanted.gid();
    let is_root = rustix::process::geteuid().is_root();
    if must_change_owner(is_root, (found.uid(), found.gid()), (user, group)) {
        // Fails in a container without the capability; the file then stays root's.
        drop(std::os::unix::fs::fchown(to, Some(user), Some(group)));
    }
    to.set_permissions(wanted.permissions())
}

/// Returns whether to call `fchown`. A call that changes nothing is not harmless: systemd's
/// `SystemCallFilter=~@privileged` kills the process for it.
fn must_change_owner(is_root: bool, found: (u32, u32), wanted: (u32, u32)) -> bool {
    is_root && found != wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_changes_the_owner_and_only_if_it_differs() {
        assert!(!must_change_owner(true, (0, 0), (0, 0)));
        assert!(!must_change_owner(false, (1000, 1000), (1000, 1000)));
        assert!(!must_change_owner(false, (1000, 1000), (1000, 0)));
        assert!(must_change_owner(true, (0, 0), (1000, 1000)));
    }
}
