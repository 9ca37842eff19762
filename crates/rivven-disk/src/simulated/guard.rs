//! Guard of a simulated disk, which decides who may change it.

use std::{fmt, io, path::Path, sync::Arc};

use super::SimulatedFiles;

type Check = dyn Fn(&Path) -> io::Result<()> + Send + Sync;

#[derive(Clone)]
pub(super) struct Guard(Arc<Check>);

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

impl SimulatedFiles {
    /// Calls `guard` before every change and every sync, with the path as the caller has spelled it. An error of the
    /// guard becomes the error of that call, which then has no effect.
    pub fn guard_writes(&self, guard: impl Fn(&Path) -> io::Result<()> + Send + Sync + 'static) {
        self.state().guard = Some(Guard(Arc::new(guard)));
    }

    pub(super) fn check_guard(&self, path: &Path) -> io::Result<()> {
        let guard = self.state().guard.clone();
        guard.map_or(Ok(()), |Guard(check)| check(path))
    }
}
