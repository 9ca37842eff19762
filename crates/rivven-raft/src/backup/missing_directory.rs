//! Marks and recognises the error of a backup whose directory does not exist.
//!
//! A node reports a failed backup to the other nodes only with the code `backup-failed` and a text. The node that is
//! asked for the status searches that text, to suggest a command that creates the directory. Nodes of earlier releases
//! do the same, so the first words of the remedy are part of the protocol and must not change.

/// Remedy in the error of a backup whose directory does not exist.
pub const MISSING_DIRECTORY_REMEDY: &str = "create the directory, or mount its disk";

/// Whether `message`, the error of a backup, contains [`MISSING_DIRECTORY_REMEDY`]. Matches only the first words of the
/// remedy, because messages are truncated in a large report.
#[must_use]
pub fn says_directory_missing(message: &str) -> bool {
    message.contains("create the directory")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_of_this_and_earlier_releases_is_recognised() {
        assert!(says_directory_missing(MISSING_DIRECTORY_REMEDY));
        assert!(says_directory_missing(
            "/backups: not found; create the directory, or mount its disk"
        ));
        assert!(!says_directory_missing(
            "/backups: input/output error; check the disk"
        ));
    }
}
