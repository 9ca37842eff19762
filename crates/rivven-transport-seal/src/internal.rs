//! Files with secrets, for the other crates of the transport. They may change in any release.

pub use crate::secret_file::{
    FileMode, ReadError, from_hex, read_own_secret, read_secret, read_text, to_hex,
};
