//! Checks the signature of a backup.

use std::path::Path;

use rivven_crypto::{Provider, Sha256};
use rivven_raft_store::{SnapshotFile, Trailer};
use rivven_transport_pki::identity::{MemberSignature, SignatureError, SignerAuthority};
use rivven_types::internal::encoding;

use super::{BackupSignature, OfflineError, Trust};
use crate::{backup::sign::SIGNATURE_PURPOSE, types::TypeConfig};

/// Number of bytes that are read at once to check a signature.
const HASHED_BYTES: usize = 256 << 10;

/// Checks that the signature matches the content, and that `trust` accepts its signer. `None` if the backup has
/// no signature, and needs none.
pub(super) fn check_signature(
    file: &SnapshotFile<TypeConfig>,
    path: &Path,
    trailer: Option<&Trailer>,
    trust: &Trust,
) -> Result<Option<BackupSignature>, OfflineError> {
    let authorities = match trust {
        Trust::Authorities(authorities) => Some(authorities),
        Trust::AnySigner => None,
    };
    let trailer = match (trailer, authorities) {
        (Some(trailer), _) => trailer,
        (None, None) => return Ok(None),
        (None, Some(_)) => {
            let path = path.to_path_buf();
            return Err(OfflineError::BackupNotSigned { path });
        }
    };
    let unreadable = |source| OfflineError::BackupUnreadable {
        path: path.to_path_buf(),
        source,
    };
    let forged = |cause| OfflineError::BackupNotAuthentic {
        path: path.to_path_buf(),
        cause,
    };
    let signature: MemberSignature =
        encoding::from_bytes(&trailer.record).map_err(|_| forged(SignatureError::Altered))?;
    let mut digest = Sha256::default();
    let mut offset = 0;
    while offset < trailer.before {
        let left = usize::try_from(trailer.before - offset).unwrap_or(usize::MAX);
        let part = file
            .read_transfer(offset, left.min(HASHED_BYTES))
            .map_err(unreadable)?;
        digest.update(&part);
        offset += part.len() as u64;
    }
    let provider = authorities.map_or_else(Provider::default, |known| known.provider().clone());
    match signature.check_digest(SIGNATURE_PURPOSE, &digest.finish(), &provider) {
        // The default provider knows fewer kinds of keys than others.
        Err(SignatureError::Unsupported { .. }) if authorities.is_none() => {}
        checked => checked.map_err(forged)?,
    }
    let checked = authorities.map(|authorities| signature.check_signer(file.cluster(), authorities));
    let authority = checked.transpose().map_err(forged)?;
    Ok(Some(BackupSignature {
        signer: signature.signer(),
        at_s: signature.at_s(),
        is_trusted: authority.is_some(),
        is_by_earlier_authority: authority == Some(SignerAuthority::Earlier),
    }))
}
