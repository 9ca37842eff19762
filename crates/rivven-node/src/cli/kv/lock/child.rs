//! Command that runs while a lock is held, with all processes that it starts.

#[cfg(unix)]
mod keeper;
#[cfg(unix)]
mod sentinel;
#[cfg(unix)]
mod signals;
#[cfg(unix)]
mod tree;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use self::keeper::run_if_keeper;
#[cfg(unix)]
pub(super) use self::unix::Child;
#[cfg(windows)]
pub(super) use self::windows::Child;
