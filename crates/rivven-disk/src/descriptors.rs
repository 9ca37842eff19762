//! The limit of open files, and the errors of a process that has reached it.

use std::{error::Error, io, iter};

/// `EMFILE` on Unix: the process has reached its limit.
pub(crate) const PROCESS_LIMIT: i32 = 24;

/// `ENFILE` on Unix: the machine has reached its limit.
const SYSTEM_LIMIT: i32 = 23;

/// Returns whether `error`, or one of its causes, says that no file descriptor is free. The files are intact then, and a
/// later attempt may succeed.
#[must_use]
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    let is_limit = |error: &io::Error| matches!(error.raw_os_error(), Some(PROCESS_LIMIT | SYSTEM_LIMIT));
    let inner = error.get_ref().map(|inner| inner as &(dyn Error + 'static));
    let mut causes = iter::successors(inner, |cause| Error::source(*cause));
    cfg!(unix) && (is_limit(error) || causes.any(|cause| cause.downcast_ref().is_some_and(is_limit)))
}

/// Number of files that this process may have open at present; [`usize::MAX`] if there is no limit, as on Windows.
#[must_use]
pub fn max_open_files() -> usize {
    let limit = cfg_select! {
        unix => rustix::process::getrlimit(rustix::process::Resource::Nofile).current,
        _ => None::<u64>,
    };
    limit
        .and_then(|files| files.try_into().ok())
        .unwrap_or(usize::MAX)
}
