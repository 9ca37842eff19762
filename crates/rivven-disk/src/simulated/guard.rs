//! Guard of a simulated disk, which decides who may change it.

use std::{fmt, io, path::Path, sync::Arc};

pub(super) type Check = dyn Fn(&Path) -> io::Result<()> + Send + Sync;

#[derive(Clone)]
pub(super) struct Guard(pub(super) Arc<Check>);

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}
