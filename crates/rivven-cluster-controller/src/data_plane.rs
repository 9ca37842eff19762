//! Carries out the duties of this node in the data plane of the program, and watches over it.

mod driver;
mod erased;
pub(super) mod host;
mod inventory;
mod leftovers;
pub(super) mod restart;
mod stranded;
mod watchdog;

pub use driver::Driver;
pub use erased::{AnyPlane, Call};
pub use host::PlaneHost;
pub use restart::Restart;
