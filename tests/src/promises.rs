//! Promised code snippets, compiled without changes.
//!
//! The build script wraps the SWIM snippet in a function, and the documentation below wraps each snippet in a `main`
//! function. Both include the files of `tests/promises` byte for byte.

/// `HashRing`: compiled and run as a user's program.
#[doc = concat!(
    "```\n# #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {\n",
    include_str!("../promises/hashring.rs"),
    "\n# Ok(()) }\n```"
)]
pub mod hashring {}

/// `RaftNode`: compiled and run as a user's program.
#[doc = concat!(
    "```\n# #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {\n",
    include_str!("../promises/raft.rs"),
    "\n# Ok(()) }\n```"
)]
pub mod raft {}

/// `SwimNode`: compiled as a user's program. It binds a fixed port on all addresses, so `tests/promises/main.rs` runs it
/// in a separate network namespace.
#[doc = concat!(
    "```no_run\n# #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {\n",
    include_str!("../promises/swim.rs"),
    "\n# Ok(()) }\n```"
)]
pub mod swim {}

/// Result type of a promised snippet.
pub type SnippetResult = Result<(), Box<dyn std::error::Error>>;

include!(concat!(env!("OUT_DIR"), "/promised_swim.rs"));
