//! [`Shapes`]: describes how the types of a state are encoded. Two programs compare their shapes to detect that they
//! use different types.

use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
    sync::{Arc, Mutex},
};

use rivven_types::internal::lock;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64;

use super::{describe::parts, sample::Token};
use crate::state::{Messages, State, encode};

/// Maximum total number of tokens in the sample values of one `Shape`. Sample values that exceed this limit are left
/// out. Leaving them out can hide a difference between two types, but never causes a false mismatch.
const MAX_TOKENS: usize = 8_192;

/// Description of how a type is encoded, used to detect that two programs have incompatible types. It holds one sample
/// value for each variant, field and item of the type. Each sample is stored as a list of tokens, one for each element
/// of its encoding, such as a number or a length.
///
/// Two samples are compared at the first token in which they differ. If both tokens are enum variants, or both are
/// lengths, the samples can be two values of the same type. Any other difference proves that the types differ.
///
/// Names and additional variants are ignored, since neither changes what a value decodes to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shape(BTreeSet<Vec<Token>>);

impl Shape {
    fn of<T: DeserializeOwned>() -> Self {
        let mut samples = BTreeSet::new();
        let mut room = MAX_TOKENS;
        for part in parts::<T>("") {
            let tokens = part.tokens::<T>();
            if let Some(rest) = room.checked_sub(tokens.len())
                && samples.insert(tokens)
            {
                room = rest;
            }
        }
        Self(samples)
    }

    /// Whether a value that is encoded with one of the two shapes would be misread if it were decoded with the other.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        let contradict = |one: &[Token], other: &[Token]| {
            let first_difference = one.iter().zip(other).find(|(one, other)| one != other);
            first_difference.is_some_and(|(one, other)| discriminant(one) != discriminant(other))
        };
        self.0
            .iter()
            .any(|one| other.0.iter().any(|other| contradict(one, other)))
    }
}

/// Shapes of all types of one version of a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shapes {
    pub(crate) version: u32,
    uses_context: bool,
    pub(crate) command: Shape,
    pub(crate) answer: Shape,
    pub(crate) query: Shape,
    pub(crate) reply: Shape,
    /// Encoding of the type that holds the data of the state. Empty for a state on disk, and in the `Shapes` of a
    /// handle.
    pub(crate) state: Shape,
    /// Hash of `version`, `uses_context` and the shapes of the four message types.
    pub(crate) messages_hash: u64,
}

impl Shapes {
    /// Shapes of the messages of `M`. The result is cached for each type, because programs may create a handle for each
    /// request.
    pub(crate) fn of_messages<M: Messages>() -> Arc<Self> {
        static KNOWN: Mutex<BTreeMap<TypeId, Arc<Shapes>>> = Mutex::new(BTreeMap::new());
        if let Some(known) = lock(&KNOWN).get(&TypeId::of::<M>()) {
            return Arc::clone(known);
        }
        let mut shapes = Self {
            version: M::VERSION,
            uses_context: M::USES_CONTEXT,
            command: Shape::of::<M::Command>(),
            answer: Shape::of::<M::Answer>(),
            query: Shape::of::<M::Query>(),
            reply: Shape::of::<M::Reply>(),
            state: Shape::default(),
            messages_hash: 0,
        };
        shapes.messages_hash = xxh3_64(&encode(&shapes).unwrap_or_default());
        let shapes = Arc::new(shapes);
        lock(&KNOWN).insert(TypeId::of::<M>(), Arc::clone(&shapes));
        shapes
    }

    pub(crate) fn of_state<S: State>() -> Arc<Self> {
        Arc::new(Self {
            state: Shape::of::<S>(),
            ..Self::clone(&Self::of_messages::<S>())
        })
    }

    /// Detects a program that has changed its types without raising the version of the state. Returns the name of the
    /// first item that differs from `other`: the state type, `USES_CONTEXT` or the command type. Returns `None` if none
    /// of them differs, or if `other` has another version.
    pub(crate) fn changed_type(&self, other: &Self) -> Option<&'static str> {
        if self.version != other.version {
            None
        } else if self.state.contradicts(&other.state) {
            Some("type of the state")
        } else if self.uses_context != other.uses_context {
            Some("`USES_CONTEXT`")
        } else {
            self.command
                .contradicts(&other.command)
                .then_some("type of `Command`")
        }
    }
}

#[cfg(test)]
#[expect(dead_code, reason = "only the types count")]
mod tests {
    use std::{collections::HashMap, net::Ipv4Addr};

    use super::*;

    #[derive(Deserialize)]
    enum Old {
        Pay {
            from: String,
            cents: u32,
            fee: Option<i32>,
        },
        Nest(Vec<Self>),
    }

    #[derive(Deserialize)]
    enum Renamed {
        #[serde(alias = "Pay")]
        Send {
            #[serde(alias = "from")]
            payer: Name,
            amount: (u64, Option<i64>),
        },
        Nest(Vec<Self>),
        Close(f32),
    }

    #[derive(Deserialize)]
    struct Name(Vec<u8>);

    #[derive(Deserialize)]
    enum OtherFee {
        Pay {
            from: String,
            cents: u32,
            fee: Option<u32>,
        },
    }

    fn differ<A: DeserializeOwned, B: DeserializeOwned>() -> bool {
        let one = Shape::of::<A>();
        let other = Shape::of::<B>();
        assert!(!one.contradicts(&one) && one.contradicts(&other) == other.contradicts(&one));
        one.contradicts(&other)
    }

    #[test]
    fn only_another_encoding_is_another_type() {
        assert!(!differ::<Old, Renamed>());
        assert!(!differ::<HashMap<String, u8>, Vec<(String, u8)>>());
        assert!(!differ::<Ipv4Addr, [u8; 4]>());
        assert!(differ::<Old, OtherFee>());
        assert!(differ::<u64, i64>());
        assert!(differ::<(), u64>());
        assert!(differ::<Vec<(u64, u64)>, Vec<u64>>());
    }
}
