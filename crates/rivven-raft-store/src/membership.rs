//! Encoding of memberships, for codecs whose node ids are `u64`. The codec encodes the node data.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{Membership, Node};

use crate::codec::{CodecError, FieldReader, put_bytes, put_u64};

/// Appends the joint configurations, then all nodes; `write` encodes the data of a node.
///
/// All numbers are written by [`put_u64`]. Layout: number of configurations; for each, number of voters and their ids;
/// number of nodes; for each, its id, then the length and bytes of its data.
pub fn put_membership<N: Node>(
    out: &mut Vec<u8>,
    membership: &Membership<u64, N>,
    write: impl Fn(&N, &mut Vec<u8>),
) {
    let configs = membership.get_joint_config();
    put_u64(out, configs.len() as u64);
    for config in configs {
        put_u64(out, config.len() as u64);
        config.iter().for_each(|node| put_u64(out, *node));
    }
    put_u64(out, membership.nodes().count() as u64);
    let mut bytes = Vec::new();
    for (node, data) in membership.nodes() {
        put_u64(out, *node);
        bytes.clear();
        write(data, &mut bytes);
        put_bytes(out, &bytes);
    }
}

/// Decodes the output of [`put_membership`]; `read` decodes the data of a node. Further bytes remain in `fields`.
///
/// # Errors
/// The bytes are not a membership, or a voter is not among the nodes. A wrong count fails with
/// [`CodecError::Truncated`]; memory grows only with the bytes that are present.
pub fn get_membership<N: Node>(
    fields: &mut FieldReader<'_>,
    read: impl Fn(&[u8]) -> Result<N, CodecError>,
) -> Result<Membership<u64, N>, CodecError> {
    let mut configs = Vec::new();
    for _ in 0..fields.u64()? {
        let mut config = BTreeSet::new();
        for _ in 0..fields.u64()? {
            config.insert(fields.u64()?);
        }
        configs.push(config);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..fields.u64()? {
        let node = fields.u64()?;
        nodes.insert(node, read(fields.bytes()?)?);
    }
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(CodecError::invalid)
}
