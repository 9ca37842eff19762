//! The two implementations of SWIM that are compared.

use rivven_swim::sim::SimMember;

use super::foca_member::FocaMember;

/// Implementation under test.
pub(super) type Ours = SimMember;

/// Reference implementation.
pub(super) type Theirs = FocaMember;
