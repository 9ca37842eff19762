//! Format of the snapshot of the replicated state.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use rivven_kv::KvStore;
use rivven_partition::PartitionState;
use rivven_raft_client::StateMachine;
use rivven_transport::join::TokenBook;
use rivven_types::internal::encoding;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api_tokens::ApiTokenRegistry,
    certificates::CertificateRegistry,
    memory::MemoryLimits,
    op::{API_TOKENS, MEMORY, STATES, unknown_namespace},
    states::StateList,
};

/// Version of a snapshot that ends with the certificates. One of version 0 ends before them.
const SNAPSHOT_WITH_CERTIFICATES: u8 = 1;

/// Version of a snapshot that ends with the certificates and a list of further modules by namespace. Each new
/// snapshot has this version.
const SNAPSHOT_WITH_MODULES: u8 = 2;

/// All modules of the state.
pub(super) type Snapshot = (
    KvStore,
    PartitionState,
    Arc<TokenBook>,
    Arc<CertificateRegistry>,
    Arc<ApiTokenRegistry>,
    Arc<MemoryLimits>,
    Arc<StateList>,
);

/// Writes the version, the map in its own format, then partitions, tokens, certificates and the further modules that
/// are in use, each with a length prefix.
pub(super) fn encode(
    (kv, partitions, tokens, certificates, api_tokens, memory, states): &Snapshot,
    out: &mut dyn Write,
) -> io::Result<()> {
    let modules =
        u8::from(!api_tokens.is_empty()) + u8::from(!memory.is_empty()) + u8::from(!states.is_unused());
    out.write_all(&[SNAPSHOT_WITH_MODULES])?;
    KvStore::encode_snapshot(kv, out)?;
    write_part(partitions, out)?;
    write_part(&**tokens, out)?;
    write_part(&**certificates, out)?;
    // Number of modules, then each with its namespace.
    out.write_all(&[modules])?;
    if !api_tokens.is_empty() {
        out.write_all(&API_TOKENS.to_le_bytes())?;
        write_part(&**api_tokens, out)?;
    }
    if !memory.is_empty() {
        out.write_all(&MEMORY.to_le_bytes())?;
        write_part(&**memory, out)?;
    }
    if !states.is_unused() {
        out.write_all(&STATES.to_le_bytes())?;
        write_part(&**states, out)?;
    }
    Ok(())
}

pub(super) fn decode(input: &mut dyn Read) -> io::Result<Snapshot> {
    let mut version = [0];
    input.read_exact(&mut version)?;
    if version > [SNAPSHOT_WITH_MODULES] {
        let what = "the snapshot of the cluster has an unknown version; upgrade this node";
        return Err(invalid(what));
    }
    let kv = KvStore::decode_snapshot(input)?;
    let partitions = read_part(input)?;
    let tokens = read_part(input)?;
    let certificates = if version >= [SNAPSHOT_WITH_CERTIFICATES] {
        read_part(input)?
    } else {
        CertificateRegistry::default()
    };
    let mut api_tokens = Arc::default();
    let mut memory = Arc::default();
    let mut states = Arc::default();
    if version >= [SNAPSHOT_WITH_MODULES] {
        let mut modules = [0];
        input.read_exact(&mut modules)?;
        let [modules] = modules;
        for _ in 0..modules {
            let mut namespace = [0; 2];
            input.read_exact(&mut namespace)?;
            match u16::from_le_bytes(namespace) {
                API_TOKENS => api_tokens = Arc::new(read_part(input)?),
                MEMORY => memory = Arc::new(read_part(input)?),
                STATES => states = Arc::new(read_part(input)?),
                other => return Err(invalid(unknown_namespace(other))),
            }
        }
    }
    let tokens = Arc::new(tokens);
    let certificates = Arc::new(certificates);
    Ok((kv, partitions, tokens, certificates, api_tokens, memory, states))
}

/// Writes a module's state in postcard format with a length prefix.
fn write_part(part: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    let bytes = encoding::to_vec(part).map_err(io::Error::other)?;
    out.write_all(&(bytes.len() as u64).to_le_bytes())?;
    out.write_all(&bytes)
}

/// Reads the output of [`write_part`]. Without a length limit, since a state that outgrew it could not be restored.
fn read_part<T: DeserializeOwned>(input: &mut dyn Read) -> io::Result<T> {
    let mut len = [0; 8];
    input.read_exact(&mut len)?;
    // The buffer grows as bytes arrive, so that a corrupt length allocates nothing.
    let mut bytes = Vec::new();
    input.take(u64::from_le_bytes(len)).read_to_end(&mut bytes)?;
    encoding::from_bytes(&bytes).map_err(|error| invalid(error.to_string()))
}

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}
