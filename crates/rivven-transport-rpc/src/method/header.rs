//! [`CallHeader`]: the parts of a call that a node knows before it has read the body.

use super::{CalledPartition, FIRST_PROGRAM_ID, MethodSpec, hash};

/// Id of the method of this project that carries a program's call from one shard to another.
const NESTED_CALL_ID: u16 = 0x020e;

/// Id of a method, and for a method of a program the hash of its name.
pub(crate) type MethodKey = (u16, Option<u32>);

/// Header of a call. The fields are those of [`MethodSpec`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallHeader {
    /// Id of the method.
    pub id: u16,
    /// [`MethodSpec::name_hash`]. Without it, the call reaches any method with the id.
    pub name_hash: Option<u32>,
    /// [`MethodSpec::partition`].
    pub partition: Option<CalledPartition>,
    /// [`MethodSpec::key`].
    pub key: Option<u32>,
    /// [`MethodSpec::depth`].
    pub depth: u8,
    /// [`MethodSpec::shape`].
    pub shape: Option<u32>,
}

impl From<u16> for CallHeader {
    fn from(id: u16) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }
}

impl From<&MethodSpec> for CallHeader {
    fn from(spec: &MethodSpec) -> Self {
        Self {
            id: spec.id,
            name_hash: spec.name_hash(),
            partition: spec.partition,
            key: spec.key,
            depth: spec.depth,
            shape: spec.shape,
        }
    }
}

/// Whether a call of the method `id` runs a handler of a program.
#[must_use]
pub const fn runs_program(id: u16) -> bool {
    id >= FIRST_PROGRAM_ID || id == NESTED_CALL_ID
}

/// Value of [`MethodSpec::key`] for a call of the method `name` that is about `key`.
#[must_use]
pub fn call_key(name: &str, key: &[u8]) -> u32 {
    hash(name.bytes().chain([0]).chain(key.iter().copied()))
}
