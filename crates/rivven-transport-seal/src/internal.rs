//! Files with secrets, for the other crates of the transport. They may change in any release.

pub use crate::secret_file::{
    ReadError, create_secret, create_text, from_hex, read_own_secret, read_secret, read_text, replace_secret,
    replace_text, to_hex,
};
