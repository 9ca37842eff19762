//! Decoding of a snapshot beside the current state.

use std::{fmt, io};

use rivven_raft_client::system::{Features, System};

use crate::state::erased::{ErasedSnapshot, MachineType, contain};

/// Decoded snapshot that has not replaced the current state yet.
pub(crate) struct Decoded {
    /// System state.
    pub(crate) system: System,
    /// State of the application.
    pub(crate) machine: Box<dyn ErasedSnapshot>,
}

impl Decoded {
    /// Decodes a complete snapshot. Blocks.
    ///
    /// # Errors
    /// The snapshot is damaged, or this release or application cannot decode it.
    pub(crate) fn read(
        machine_type: MachineType,
        features: Features,
        input: &mut dyn io::Read,
    ) -> Result<Self, String> {
        let read = contain(|| {
            let system = System::decode(features, input)?;
            let machine = (machine_type.decode_snapshot)(input)?;
            // Reading to the end verifies the checksum of the rest.
            let unread = io::copy(input, &mut io::sink())?;
            if unread > 0 {
                tracing::warn!(
                    unread,
                    "the state machine did not read its snapshot to the end; if another release wrote it, state may be missing"
                );
            }
            Ok::<_, io::Error>(Self { system, machine })
        });
        read?.map_err(|error| error.to_string())
    }
}

impl fmt::Debug for Decoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoded").finish_non_exhaustive()
    }
}
