//! [`Context`]: the index, the time and the caller of a command.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Index, time and caller of a command. They are the same on all replicas. See
/// [`State::apply_with`](crate::State::apply_with).
///
/// While you upgrade from a version of your program that did not set [`USES_CONTEXT`](crate::State::USES_CONTEXT),
/// commands of that version may be logged without a caller and a time. For such a command, the caller is `None`. The
/// time is that of the previous command, or the start of 1970 if no command has had a time yet. No such commands arrive
/// once the upgrade is complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context {
    pub(crate) index: u64,
    pub(crate) stamp: Stamp,
}

/// Time and caller that all commands of one entry of the log share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Milliseconds since 1970.
    pub(crate) time_ms: u64,
    pub(crate) caller: Option<Arc<str>>,
}

impl Context {
    /// Context of a command without a caller, for your tests.
    #[must_use]
    pub fn new(index: u64, time: SystemTime) -> Self {
        let stamp = Stamp {
            time_ms: unix_ms_of(time),
            caller: None,
        };
        Self { index, stamp }
    }

    /// Returns this context with `caller` set, for your tests.
    #[must_use]
    pub fn with_caller(mut self, caller: &str) -> Self {
        self.stamp.caller = Some(caller.into());
        self
    }

    /// Index of the command, as in its [`Receipt`](crate::Receipt). The index rises with each command, so you can use
    /// it as an id or a fencing token.
    ///
    /// There is one exception: a [migration](crate::State::migrations) may have the same index as the command that
    /// follows it.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Time at which a node accepted the command, in whole milliseconds. This time never goes back. It follows the
    /// median of the voters' clocks, so a minority of wrong clocks does not affect it.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        let time = UNIX_EPOCH.checked_add(Duration::from_millis(self.stamp.time_ms));
        time.unwrap_or(UNIX_EPOCH)
    }

    /// Name of the certificate or token of the command's sender, such as `client/billing` or `token/ci`. `None` if the
    /// program on a node has sent the command, which includes the commands of timers and effects.
    #[must_use]
    pub fn caller(&self) -> Option<&str> {
        self.stamp.caller.as_deref()
    }
}

/// Milliseconds since 1970, rounded up so that a timer is never early.
pub(crate) fn unix_ms_of(time: SystemTime) -> u64 {
    let nanos = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    u64::try_from(nanos.div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
