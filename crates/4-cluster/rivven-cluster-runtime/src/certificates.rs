//! Certificate of this node, and the key of the authority if the node is an issuer.

use std::{path::Path, time::Duration};

use rivven_cluster_config::{Renewal, validate::CheckedConfig};
use rivven_transport::{
    identity::{HostName, IdentityError, IdentityWatch, NodeIdentity, clock_says, create_own},
    issuer::Issuer,
};
use rivven_transport_rpc::internal::unix_ms;

use crate::{Problem, ProblemKind, StartError, founding::file::FOUNDING_FILE};

/// Loads the identity of this node, and the issuer if it is one. An issuer without a certificate creates its own.
///
/// # Errors
/// A certificate or key is missing, is not valid, or does not fit the configuration.
pub fn load(config: &CheckedConfig) -> Result<(NodeIdentity, Option<Issuer>), StartError> {
    if let Some(issuer) = &config.issuer {
        let tls_dir = &config.tls_dir;
        let node_id = config.node_id;
        let hosts = Vec::from_iter(config.advertise_address.as_ref().and_then(HostName::of));
        if create_own(
            tls_dir,
            &issuer.ca_key,
            node_id,
            &config.name_template,
            issuer.life,
            &hosts,
        )? {
            tracing::info!(node_id, dir = %tls_dir.display(), "created the certificate of this node");
        }
    }
    let identity = load_identity(config)?;
    if identity.node() != config.node_id {
        return Err(StartError::NodeIdMismatch {
            tls_dir: config.tls_dir.clone(),
            certificate: identity.node(),
            configured: config.node_id,
        });
    }
    let is_founded = rivven_disk::exists(&config.data_dir.join(FOUNDING_FILE)).unwrap_or(false);
    let issuer = match load_issuer(config, &identity) {
        // The authority was replaced, and this node has kept the earlier key. It is a member, so it starts.
        Err(IdentityError::KeyMismatch { .. }) if is_founded => None,
        loaded => loaded?,
    };
    Ok((identity, issuer))
}

/// Loads the identity of this node. Its certificate may have expired if it can be renewed.
fn load_identity(config: &CheckedConfig) -> Result<NodeIdentity, IdentityError> {
    match config.renewal {
        Renewal::Manual => NodeIdentity::load_as(&config.tls_dir, &config.name_template, &config.provider),
        Renewal::Automatic => {
            let identity =
                NodeIdentity::load_for_renewal(&config.tls_dir, &config.name_template, &config.provider)?;
            let ended = Duration::from_millis(unix_ms()).saturating_sub(identity.validity().not_after);
            // Issuers refuse to renew certificates expired for longer, so the start fails at once. An issuer renews its
            // own.
            if ended > config.renewable_for && config.issuer.is_none() {
                return NodeIdentity::load_as(&config.tls_dir, &config.name_template, &config.provider);
            }
            Ok(identity)
        }
    }
}

/// Issuer with the key in the configured file. `None` if this node is no issuer.
///
/// # Errors
/// The key of the authority cannot be used.
pub fn load_issuer(config: &CheckedConfig, identity: &NodeIdentity) -> Result<Option<Issuer>, IdentityError> {
    let Some(settings) = &config.issuer else {
        return Ok(None);
    };
    let authority = identity.authority(&settings.ca_key)?;
    let authority = authority.with_template(config.name_template.clone());
    Ok(Some(Issuer::new(authority).life(settings.life)))
}

/// Problem of an issuer whose key belongs to no trusted authority.
pub fn untrusted_key(ca_key: &Path) -> String {
    format!(
        "this node issues no certificates: {} belongs to no authority in its ca.pem; replace it with ca.key of the present \
         authority, which is used without a restart",
        ca_key.display()
    )
}

/// Problem to report while this node's certificate is expired.
pub(crate) fn problem(identity: &IdentityWatch, config: &CheckedConfig) -> Option<Problem> {
    identity.current().is_expired().then(|| {
        let node = config.node_id;
        let cause = format!(
            "the certificate of this node has expired by this machine's clock, which says {}, and no \
             issuer has renewed it yet",
            clock_says()
        );
        let remedy = format!(
            "set the clock if it is wrong, else start a member with `cluster.tls.issuer.ca_key`, or \
             replace {} with a new one: `rivven-node cert issue --ca DIR --node {node}`",
            config.tls_dir.join("node.pem").display()
        );
        Problem::new(ProblemKind::CertificateExpired, cause).with_remedy(remedy)
    })
}

/// Problem to report while an authority above this node may not sign certificates. Earlier releases run with one, so it
/// does not prevent a start.
pub(crate) fn signing_problem(identity: &IdentityWatch) -> Option<Problem> {
    let name = identity.current().authority_without_cert_sign()?;
    let cause = format!(
        "the key usage of the authority `{name}` lacks keyCertSign, so other TLS software refuses \
             the certificates below it"
    );
    let remedy = "issue the certificate of the authority again with `keyUsage=keyCertSign`, and replace it \
             in node.pem or ca.pem";
    Some(Problem::new(ProblemKind::AuthorityMayNotSign, cause).with_remedy(remedy))
}
