//! Signatures of backups: a manifest is signed, and has the SHA-256 of its files. A stream ends with its signature.
//!
//! The signature is the last field of the JSON object. It covers all bytes before it.

use std::path::Path;

use data_encoding::BASE64;
use rivven_cluster::{
    identity::{Authorities, MemberSignature, NodeIdentity, SignatureError},
    transport::{Provider, Sha256},
};
use rivven_types::internal::encoding;

use crate::error::ArchiveError;

/// Kind of data that the signatures are valid for.
const PURPOSE: &str = "records";

/// Text before and after the signature at the end of a JSON object.
const FIELD: &str = ",\"signature\":\"";
const END: &str = "\"}";

/// What is known of the writer of a manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It has no signature, as before release 0.1.5.
    #[default]
    Unsigned,
    /// Its signature matches its content, but no trusted authority is known to have certified the signer.
    Unproven,
    Proven,
}

/// Signature of a digest. `None` if the key of `signer` cannot sign.
pub(crate) fn sign(signer: &NodeIdentity, digest: Sha256) -> Option<Vec<u8>> {
    encoding::to_vec(&signer.sign(PURPOSE, &digest.finish())?).ok()
}

pub(crate) fn can_sign(signer: &NodeIdentity) -> bool {
    sign(signer, Sha256::default()).is_some()
}

/// Adds a signature to a JSON object.
pub(crate) fn sign_json(mut json: Vec<u8>, signer: Option<&NodeIdentity>) -> Vec<u8> {
    let fields = json.strip_suffix(b"}").unwrap_or_default();
    if let Some(signature) = signer.and_then(|signer| sign(signer, digest_of(fields))) {
        json.pop();
        json.extend([FIELD, &BASE64.encode(&signature), END].concat().bytes());
    }
    json
}

fn digest_of(bytes: &[u8]) -> Sha256 {
    let mut digest = Sha256::default();
    digest.update(bytes);
    digest
}

/// Signature that matches the data which it has come with.
pub(crate) struct Signed(MemberSignature);

impl Signed {
    /// Checks an encoded signature against the digest of its data.
    pub(crate) fn check(
        encoded: &[u8],
        digest: Sha256,
        authorities: Option<&Authorities>,
    ) -> Result<Self, SignatureError> {
        let signature: MemberSignature =
            encoding::from_bytes(encoded).map_err(|_| SignatureError::Altered)?;
        let provider = authorities.map_or_else(Provider::default, |known| known.provider().clone());
        match signature.check_digest(PURPOSE, &digest.finish(), &provider) {
            // The default provider knows fewer kinds of keys than others.
            Err(SignatureError::Unsupported { .. }) if authorities.is_none() => Ok(Self(signature)),
            checked => checked.map(|()| Self(signature)),
        }
    }

    /// Checks the signature at the end of a JSON object. `None` if there is none.
    pub(crate) fn in_json(
        json: &[u8],
        authorities: Option<&Authorities>,
    ) -> Result<Option<Self>, SignatureError> {
        let text = str::from_utf8(json).unwrap_or_default();
        let parts = text.strip_suffix(END).and_then(|text| text.rsplit_once(FIELD));
        // An unsigned object may have a setting or a group with that name, but then ends with a further bracket.
        let Some((fields, encoded)) = parts.filter(|(_, encoded)| !encoded.contains('"')) else {
            return Ok(None);
        };
        let encoded = BASE64
            .decode(encoded.as_bytes())
            .map_err(|_| SignatureError::Altered)?;
        Self::check(&encoded, digest_of(fields.as_bytes()), authorities).map(Some)
    }

    /// Checks that a node or an operator of the cluster has signed.
    pub(crate) fn check_signer(
        &self,
        cluster_id: &str,
        authorities: &Authorities,
    ) -> Result<(), SignatureError> {
        let cluster = cluster_id.parse().map_err(|_| SignatureError::Altered)?;
        self.0.check_node_or_operator(cluster, authorities).map(drop)
    }
}

/// Fails unless a node or an operator of the cluster has signed the data at `path`.
pub(crate) fn require(
    signed: Option<&Signed>,
    cluster_id: &str,
    authorities: &Authorities,
    path: &Path,
) -> Result<(), ArchiveError> {
    let signed = signed.ok_or_else(|| ArchiveError::not_signed(path, "it has no signature"))?;
    signed
        .check_signer(cluster_id, authorities)
        .map_err(ArchiveError::not_authentic(path))
}

/// Digest of a file of batches: each batch is hashed together with the digest of those before it. So a later backup can
/// continue it without reading the file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Chain([u8; 32]);

impl Chain {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(Self(BASE64.decode(text.as_bytes()).ok()?.try_into().ok()?))
    }

    pub(crate) fn add(&mut self, batch: &[u8]) {
        let mut digest = digest_of(&self.0);
        digest.update(batch);
        self.0 = digest.finish();
    }

    pub(crate) fn text(self) -> String {
        BASE64.encode(&self.0)
    }
}
