//! Carries out the duties of this node in the data plane of the program, and watches over it.

mod driver;
mod erased;
mod holdings;
pub(super) mod host;
mod inventory;
mod label;
mod leftovers;
mod meter;
mod positions;
pub(super) mod restart;
mod sealed;
mod sizes;
mod stranded;
mod watchdog;

pub use driver::Driver;
pub use erased::{AnyPlane, Call};
pub use holdings::Extent;
pub use host::PlaneHost;
pub use restart::Restart;
