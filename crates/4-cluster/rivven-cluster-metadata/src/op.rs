//! [`Op`]: operation on one module, and its format.

use std::fmt;

use rivven_kv::KvCommand;
use rivven_partition::{PartitionCommand, ReplicaCommand};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, SeqAccess, Visitor},
};

use crate::{
    api_tokens::ApiTokenCommand, certificates::CertificateCommand, join_tokens::TokenCommand,
    memory::MemoryCommand, states::StateChange,
};

/// Namespace of the key-value map in a command. 0 is reserved for the system; user modules start at 1,024.
const KV: u16 = 1;

/// Namespace of topics and partitions.
const PARTITIONS: u16 = 2;

/// Namespace of join tokens.
const TOKENS: u16 = 3;

/// Namespace of certificates and their revocations.
const CERTIFICATES: u16 = 4;

/// Namespace of tokens for the HTTP API.
pub(crate) const API_TOKENS: u16 = 5;

/// Namespace of the reports of nodes about their own replicas.
const REPLICAS: u16 = 6;

/// Namespace of the memory limits of voters.
pub(crate) const MEMORY: u16 = 7;

/// Namespace of the list of states.
pub(crate) const STATES: u16 = 8;

/// Operation on one module of the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// Changes keys or leases.
    Kv(KvCommand),
    /// Changes the partition map.
    Partitions(PartitionCommand),
    /// Changes the join tokens.
    Tokens(TokenCommand),
    /// Records or revokes certificates.
    Certificates(CertificateCommand),
    /// Changes the API tokens.
    ApiTokens(ApiTokenCommand),
    /// Reports the condition of replicas.
    Replicas(ReplicaCommand),
    /// Changes the memory limits of voters.
    Memory(MemoryCommand),
    /// Changes the state of this name in the list of states.
    States((String, StateChange)),
}

pub(crate) fn unknown_namespace(namespace: u16) -> String {
    format!("namespace {namespace} is not known to this release; upgrade this node")
}

/// Format: namespace, then the module's command. An unknown namespace is an error: skipping an operation that other
/// nodes apply would make this node's state diverge.
impl Serialize for Op {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Kv(command) => (KV, command).serialize(serializer),
            Self::Partitions(command) => (PARTITIONS, command).serialize(serializer),
            Self::Tokens(command) => (TOKENS, command).serialize(serializer),
            Self::Certificates(command) => (CERTIFICATES, command).serialize(serializer),
            Self::ApiTokens(command) => (API_TOKENS, command).serialize(serializer),
            Self::Replicas(command) => (REPLICAS, command).serialize(serializer),
            Self::Memory(command) => (MEMORY, command).serialize(serializer),
            Self::States(command) => (STATES, command).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Op {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, OpVisitor)
    }
}

struct OpVisitor;

impl<'de> Visitor<'de> for OpVisitor {
    type Value = Op;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a namespace and a command")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Op, A::Error> {
        let missing = || A::Error::custom("the operation ends early");
        let namespace: u16 = seq.next_element()?.ok_or_else(missing)?;
        match namespace {
            KV => Ok(Op::Kv(seq.next_element()?.ok_or_else(missing)?)),
            PARTITIONS => Ok(Op::Partitions(seq.next_element()?.ok_or_else(missing)?)),
            TOKENS => Ok(Op::Tokens(seq.next_element()?.ok_or_else(missing)?)),
            CERTIFICATES => Ok(Op::Certificates(seq.next_element()?.ok_or_else(missing)?)),
            API_TOKENS => Ok(Op::ApiTokens(seq.next_element()?.ok_or_else(missing)?)),
            REPLICAS => Ok(Op::Replicas(seq.next_element()?.ok_or_else(missing)?)),
            MEMORY => Ok(Op::Memory(seq.next_element()?.ok_or_else(missing)?)),
            STATES => Ok(Op::States(seq.next_element()?.ok_or_else(missing)?)),
            other => Err(A::Error::custom(unknown_namespace(other))),
        }
    }
}
