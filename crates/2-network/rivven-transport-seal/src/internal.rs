//! Files with secrets, for the other crates of the transport. They may change in any release.

pub use crate::secret_file::{FileMode, KeyFile, ReadError};
