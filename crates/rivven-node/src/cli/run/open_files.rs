//! Raises the limit of open files, on which the number of HTTP watches depends.

use rustix::{
    io::Result,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tracing::warn;

/// `OPEN_MAX` of macOS. Some of its versions report no hard limit, but refuse a soft limit above this one.
const FALLBACK: u64 = 10_240;

/// Raises the soft limit to the hard one. The soft limit is often 1,024 for the sake of `select`, which a node does not
/// use, and it is 256 on macOS.
pub(super) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = raise(limit, |raised| setrlimit(Resource::Nofile, raised)) {
        warn!(%error, limit = limit.current, "cannot raise the limit of open files; set it with `ulimit -n`");
    }
}

/// In a limit, `None` means unlimited.
fn raise(limit: Rlimit, mut set: impl FnMut(Rlimit) -> Result<()>) -> Result<()> {
    let mut set_soft = |current| set(Rlimit { current, ..limit });
    if limit.current == limit.maximum || set_soft(limit.maximum).is_ok() {
        return Ok(());
    }
    if limit.current.is_none_or(|current| current >= FALLBACK) {
        return Ok(());
    }
    set_soft(Some(FALLBACK))
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_refused_limit_is_followed_by_a_lower_one_that_is_still_a_rise() {
        for (soft, maximum, accepted, expected) in [
            (1_024, Some(524_288), u64::MAX, Ok(524_288)),
            (256, None, 24_576, Ok(FALLBACK)),
            (20_000, None, 24_576, Ok(20_000)),
            (256, None, 256, Err(Errno::INVAL)),
            (256, Some(256), 0, Ok(256)),
        ] {
            let current = Some(soft);
            let mut in_force = soft;
            let raised = raise(Rlimit { current, maximum }, |wanted| {
                assert_eq!(wanted.maximum, maximum);
                let wanted = wanted.current.filter(|files| *files <= accepted);
                in_force = wanted.ok_or(Errno::INVAL)?;
                Ok(())
            });
            assert_eq!(raised.map(|()| in_force), expected, "{soft} {maximum:?}");
        }
    }
}
