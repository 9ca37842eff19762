//! File layout of certificates and keys, and creation of all files of a cluster.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use rivven_crypto::{KeyKind, PrivateKey, Provider, random_bytes};
use rivven_transport_seal::{datagram::GossipKey, internal::FileMode};
use rivven_types::{ClusterId, NodeId};
use rustls_pki_types::CertificateDer;
use zeroize::Zeroizing;

use super::{
    Access, AccessRole, BadNodes, CertificateAuthority, CertificateName, HostName, IdentityError, KeyGrants,
    Label, NodeIdentity, SanTemplate, Subject, Validity,
    authority::NODE_LIFE,
    check::{self, VerifyOptions},
    earlier_rights::{self, EarlierRights},
    files::{
        CA_FILE, CA_KEY_FILE, CERT_FILE, Files, GOSSIP_KEY_FILE, KEY_FILE, private_key, read_key, read_text,
    },
    permit::{FoundingPermit, PERMIT_FILE},
    request,
    x509::Certificate,
};

/// Maximum number of nodes in a cluster.
const MAX_NODES: usize = 10_000;

/// Name of `node`'s directory in the output of [`write_cluster`].
#[must_use]
pub fn node_dir_name(node: NodeId) -> String {
    format!("node-{node}")
}

/// Name of `subject`'s directory in the output of [`issue_to`]: role, hyphen, and id or name.
#[must_use]
pub fn subject_dir_name(subject: &Subject) -> String {
    format!("{}-{}", subject.role(), subject.id())
}

/// Creates a new cluster: the authority, and certificate, key and gossip key for each node.
///
/// Writes `out/ca.pem`, `out/ca.key`, and `out/node-<id>/{ca.pem,node.pem,node.key,gossip.key}`. Copy
/// `out/node-<id>` to the `tls_dir` of that node. Keys have mode 600. Nothing is overwritten.
///
/// Each node's directory also gets `founding.permit`, with which these nodes found one cluster within a week.
///
/// # Errors
/// [`IdentityError`]; `Exists` and `BadNodes` before anything is written.
pub fn write_cluster(out: &Path, nodes: &[NodeId]) -> Result<ClusterId, IdentityError> {
    write_cluster_with(out, nodes, &SanTemplate::default(), KeyKind::default())
}

/// [`write_cluster`] with certificate names that follow `template`, and keys of `kind` for authority and
/// nodes.
///
/// # Errors
/// As [`write_cluster`].
pub fn write_cluster_with(
    out: &Path,
    nodes: &[NodeId],
    template: &SanTemplate,
    kind: KeyKind,
) -> Result<ClusterId, IdentityError> {
    check_nodes(nodes)?;
    let names = nodes.iter().map(|node| node_dir_name(*node));
    let targets = [CA_FILE, CA_KEY_FILE].map(str::to_owned).into_iter().chain(names);
    if let Some(path) = targets.map(|name| out.join(name)).find(|path| path.exists()) {
        return Err(IdentityError::Exists { path });
    }
    let cluster = ClusterId::from_random(random_bytes()?);
    let authority = CertificateAuthority::generate_of(cluster, kind)?;
    let authority = authority.with_template(template.clone());
    let gossip = GossipKey::generate()?.to_text();
    let permit = FoundingPermit::new(cluster, nodes).to_text();
    create_dir(out)?;
    create(out, CA_KEY_FILE, &authority.key_pem(), FileMode::Secret)?;
    create(out, CA_FILE, authority.cert_pem(), FileMode::Public)?;
    earlier_rights::begin(out)?;
    for node in nodes {
        let dir = out.join(node_dir_name(*node));
        let issued = authority.issue(*node)?;
        create_dir(&dir)?;
        create(&dir, CA_FILE, authority.cert_pem(), FileMode::Public)?;
        create(&dir, CERT_FILE, issued.cert_pem(), FileMode::Public)?;
        create(&dir, KEY_FILE, issued.key_pem(), FileMode::Secret)?;
        create(&dir, GOSSIP_KEY_FILE, &gossip, FileMode::Secret)?;
        create(&dir, PERMIT_FILE, &permit, FileMode::Public)?;
    }
    Ok(authority.cluster())
}

/// Creates a new cluster whose nodes get their certificates from the first of `founders`, which is an issuer.
///
/// Writes the authority to `ca_dir`, in the layout of [`write_cluster`]. Writes `ca.pem`, `gossip.key` and the permit to
/// `tls_dir`, that of the issuer. Keys are P-256, which all HTTPS clients accept.
///
/// # Errors
/// [`IdentityError`]. Nothing is overwritten.
pub fn write_issuer(
    ca_dir: &Path,
    tls_dir: &Path,
    founders: &[NodeId],
) -> Result<CertificateAuthority, IdentityError> {
    check_nodes(founders)?;
    let cluster = ClusterId::from_random(random_bytes()?);
    let authority = CertificateAuthority::generate_of(cluster, KeyKind::P256)?;
    create_dir(ca_dir)?;
    create(ca_dir, CA_KEY_FILE, &authority.key_pem(), FileMode::Secret)?;
    create(ca_dir, CA_FILE, authority.cert_pem(), FileMode::Public)?;
    earlier_rights::begin(ca_dir)?;
    let gossip = GossipKey::generate()?.to_text();
    let permit = FoundingPermit::new(cluster, founders).to_text();
    create_dir(tls_dir)?;
    create(tls_dir, CA_FILE, authority.cert_pem(), FileMode::Public)?;
    create(tls_dir, GOSSIP_KEY_FILE, &gossip, FileMode::Secret)?;
    create(tls_dir, PERMIT_FILE, &permit, FileMode::Public)?;
    Ok(authority)
}

/// Result of [`issue_node`] or [`issue_to`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issued {
    /// The holder had a key and got a new certificate for it. Only `node.pem` changed.
    Renewed,
    /// The holder is new. Its directory with all files was created.
    Added,
}

/// Issues a certificate, valid for one year, for `node` of the cluster that [`write_cluster`] created in
/// `out`.
///
/// If the node's directory exists, the node keeps its key and only `node.pem` is replaced. Otherwise the
/// directory is created, with the gossip key copied from another node's directory if one has it.
///
/// # Errors
/// [`IdentityError`]: files missing or inconsistent, `BadNodes` for node 0, or not writable. An existing
/// certificate is replaced atomically.
pub fn issue_node(out: &Path, node: NodeId) -> Result<Issued, IdentityError> {
    issue_to(out, &Subject::Node(node), &SanTemplate::default())
}

/// [`issue_node`] for any subject, with a name that follows `template`.
///
/// Directories of operators and clients contain no gossip key. They keep the
/// rights of their earlier certificate, even if their directory was deleted.
///
/// # Errors
/// As [`issue_node`]; `Unsupported` if the existing certificate follows another template;
/// `RightsUnknown` if `out` cannot tell whether the holder had a certificate.
pub fn issue_to(out: &Path, subject: &Subject, template: &SanTemplate) -> Result<Issued, IdentityError> {
    issue_with_access(out, subject, template, AccessChange::default())
}

/// Permissions of an operator or client that differ from those of its earlier certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessChange {
    /// Role. Default: that of the earlier certificate, or [`AccessRole::Admin`] for an operator and
    /// [`AccessRole::Client`] for a client.
    pub role: Option<AccessRole>,
    /// Granted keys. Default: those of the earlier certificate, unless a role other than [`AccessRole::Client`] is given.
    pub keys: Option<KeyGrants>,
}

/// [`issue_to`] for a client that may use only the keys in `grants`. Without grants, it may use all keys; [`issue_to`]
/// keeps the grants of an earlier certificate.
///
/// # Errors
/// As [`issue_to`].
pub fn issue_client(
    out: &Path,
    client: Label,
    template: &SanTemplate,
    grants: KeyGrants,
) -> Result<Issued, IdentityError> {
    let access = AccessChange {
        role: None,
        keys: Some(grants),
    };
    issue_with_access(out, &Subject::Client(client), template, access)
}

/// [`issue_to`] with a role and granted keys for an operator or client.
///
/// # Errors
/// As [`issue_to`].
pub fn issue_with_access(
    out: &Path,
    subject: &Subject,
    template: &SanTemplate,
    access: AccessChange,
) -> Result<Issued, IdentityError> {
    issue(out, subject, template, access, &[])
}

/// [`issue_to`] for a node whose certificate names `hosts`. Without hosts, it keeps those of its earlier certificate.
///
/// # Errors
/// As [`issue_to`].
pub fn issue_for_hosts(
    out: &Path,
    node: NodeId,
    template: &SanTemplate,
    hosts: &[HostName],
) -> Result<Issued, IdentityError> {
    issue(
        out,
        &Subject::Node(node),
        template,
        AccessChange::default(),
        hosts,
    )
}

fn issue(
    out: &Path,
    subject: &Subject,
    template: &SanTemplate,
    access: AccessChange,
    hosts: &[HostName],
) -> Result<Issued, IdentityError> {
    if subject.is_member() {
        check_nodes(&[subject.node()])?;
    }
    let ca = out.join(CA_FILE);
    let ca_key = out.join(CA_KEY_FILE);
    let ca_pem = read_text(&ca)?;
    let authority = CertificateAuthority::load(&ca_pem, &ca, &ca_key)?.with_template(template.clone());
    let name = subject_dir_name(subject);
    let dir = out.join(&name);
    let files = Files::in_dir(&dir);
    check_template(&files, template)?;
    let earlier = match EarlierRights::read(out, &name, subject, template) {
        EarlierRights::Unknown if !subject.is_member() && access == AccessChange::default() => {
            let holder = subject.clone().into();
            return Err(IdentityError::RightsUnknown { holder });
        }
        EarlierRights::Unknown | EarlierRights::None => None,
        EarlierRights::Known(earlier) => Some(earlier),
    };
    access.check(subject, earlier.as_ref())?;
    let authority = access.apply(authority, earlier).with_hosts(hosts);
    if files.key.exists() {
        let renewed = renew(&files, &authority, subject, template)?;
        earlier_rights::keep(out, &name, subject, &renewed)?;
        files.replace_certificate(&renewed)?;
        return Ok(Issued::Renewed);
    }
    let gossip = subject
        .is_member()
        .then(|| any_gossip_key(out))
        .transpose()?
        .flatten();
    let issued = authority.issue_to(subject)?;
    earlier_rights::keep(out, &name, subject, issued.cert_pem())?;
    create_dir(&dir)?;
    create(&dir, CA_FILE, &ca_pem, FileMode::Public)?;
    create(&dir, CERT_FILE, issued.cert_pem(), FileMode::Public)?;
    create(&dir, KEY_FILE, issued.key_pem(), FileMode::Secret)?;
    if let Some(gossip) = gossip {
        create(&dir, GOSSIP_KEY_FILE, &gossip, FileMode::Secret)?;
    }
    Ok(Issued::Added)
}

impl AccessChange {
    /// Refuses granted keys for a holder that becomes or stays an admin.
    fn check(&self, subject: &Subject, earlier: Option<&Access>) -> Result<(), IdentityError> {
        let is_admin = match self.role.or(earlier.map(Access::role)) {
            Some(role) => role == AccessRole::Admin,
            None => matches!(subject, Subject::Operator(_)),
        };
        if is_admin && self.keys.as_ref().is_some_and(|keys| !keys.list().is_empty()) {
            return Err(IdentityError::AdminWithKeys);
        }
        Ok(())
    }

    /// Lets `authority` issue a certificate with these permissions, and otherwise with `earlier` ones.
    fn apply(self, authority: CertificateAuthority, earlier: Option<Access>) -> CertificateAuthority {
        let earlier_keys = earlier.as_ref().and_then(Access::keys).cloned();
        // A client without grants may use all keys, so dropping them would widen its rights.
        let keeps_keys = matches!(self.role, None | Some(AccessRole::Client));
        let keys = self.keys.or(earlier_keys.filter(|_| keeps_keys));
        let role = self.role.or(earlier.map(|earlier| earlier.role()));
        let authority = authority.with_key_grants(keys.unwrap_or_default());
        match role {
            Some(role) => authority.with_role(role),
            None => authority,
        }
    }
}

/// Certificates in the holder's file; none if it is missing or damaged.
fn earlier_chain(files: &Files) -> Vec<CertificateDer<'static>> {
    let chain = files
        .read_certificate()
        .and_then(|text| check::certificates(&text, &files.certificate));
    chain.unwrap_or_default()
}

/// Refuses to replace a certificate whose name follows another template.
fn check_template(files: &Files, template: &SanTemplate) -> Result<(), IdentityError> {
    let chain = earlier_chain(files);
    if !chain.is_empty() && chain.iter().all(|der| template.name_of(der).is_err()) {
        return Err(files.wrong_template());
    }
    Ok(())
}

/// Issues a certificate, PEM, for the existing key in `files`, whether the old certificate is expired, not yet
/// valid or damaged.
///
/// That of an operator or client keeps the date of the earlier one, so that a revocation of its holder also covers keys
/// that no member has seen. Members renew their certificates by the length of their life, and their keys are known.
fn renew(
    files: &Files,
    authority: &CertificateAuthority,
    subject: &Subject,
    template: &SanTemplate,
) -> Result<String, IdentityError> {
    let provider = Provider::default();
    let ca = read_text(&files.ca)?;
    let key = read_key(&files.key)?;
    let earlier = earlier_chain(files);
    let leaf = earlier.iter().find(|der| template.name_of(der).is_ok());
    let name = CertificateName {
        cluster: authority.cluster(),
        subject: subject.clone(),
    };
    let private = private_key(&key, &files.key, &provider)?;
    let read = leaf.and_then(|leaf| Certificate::read(leaf).ok());
    let hosts = read.map(|read| read.hosts()).unwrap_or_default();
    let request = request::of(&private, &hosts)?;
    let mut life = Validity::from_now(NODE_LIFE);
    let since = leaf.filter(|_| !subject.is_member());
    if let Some(since) = since.and_then(|leaf| key_since(leaf, &private)) {
        life.not_before = life.not_before.min(since);
    }
    let renewed = authority.sign_request(&request, name, life)?;
    // Verified before it is written: an invalid certificate file would prevent the next start.
    let options = VerifyOptions::of(template, &provider);
    NodeIdentity::assemble([&ca, &renewed, &key], files, options, None)?;
    Ok(renewed)
}

/// Beginning of the validity of `certificate`, if it is for `key`.
fn key_since(certificate: &CertificateDer<'_>, key: &PrivateKey) -> Option<Duration> {
    let certificate = Certificate::read(certificate).ok()?;
    let is_own = certificate.key.bytes == key.public_key();
    is_own.then_some(certificate.not_before)
}

/// Reads the gossip key from any node's directory. A node without one gets the current keys from its peers.
fn any_gossip_key(out: &Path) -> Result<Option<Zeroizing<String>>, IdentityError> {
    let entries = fs::read_dir(out).map_err(|source| IdentityError::Unreadable {
        path: out.to_path_buf(),
        source,
    })?;
    let found = entries
        .take(MAX_NODES)
        .flatten()
        .map(|entry| entry.path().join(GOSSIP_KEY_FILE))
        .find(|path| path.exists());
    found.map(|path| read_key(&path)).transpose()
}

fn check_nodes(nodes: &[NodeId]) -> Result<(), IdentityError> {
    let mut seen = BTreeSet::new();
    let cause = if nodes.is_empty() {
        BadNodes::None
    } else if nodes.len() > MAX_NODES {
        BadNodes::TooMany(nodes.len())
    } else if nodes.contains(&0) {
        BadNodes::Zero
    } else if let Some(twice) = nodes.iter().find(|node| !seen.insert(**node)) {
        BadNodes::Twice(*twice)
    } else {
        return Ok(());
    };
    Err(IdentityError::BadNodes { cause })
}

fn create(dir: &Path, name: &str, text: &str, mode: FileMode) -> Result<(), IdentityError> {
    let path = dir.join(name);
    mode.create(&path, text)
        .map_err(|source| IdentityError::Unwritable { path, source })
}

fn create_dir(path: &Path) -> Result<(), IdentityError> {
    rivven_disk::create_dir(path).map_err(|source| IdentityError::Unwritable {
        path: path.to_path_buf(),
        source,
    })
}
