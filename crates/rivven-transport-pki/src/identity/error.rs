//! Errors of certificates and private keys.

use std::{borrow::Cow, io, path::PathBuf};

use rivven_transport_rpc::identity::date_text;
use rivven_types::{
    NodeId,
    internal::{ShellCommand, shell_quoted},
};

use crate::clock::WallClock;

/// Error while reading, verifying or creating an identity. No file is changed unless the variant says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A file of the identity does not exist. Make certificates, or point `tls_dir` at them.
    #[error(
        "{} does not exist; make certificates with `rivven-node cert init --nodes 1,2,3 --out DIR` \
         and give this node its directory DIR/node-<id>, or put the file of your own authority there", path.display()
    )]
    Missing {
        /// Path of the file.
        path: PathBuf,
    },
    /// This process may not read the file. Check owner and mode.
    #[error(
        "cannot read {}: {source}; let the user that runs this process read it, in Kubernetes with `fsGroup`",
        path.display()
    )]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The private key is readable by everybody, or by a group that neither this process nor the file's owner
    /// belongs to. Restrict its mode.
    #[error(
        "the private key {0} can be read by others; run `{1}`, or mount it with `defaultMode: 0440` if \
         it is a secret of Kubernetes", path.display(), ShellCommand::new("chmod 600").operand(path.display())
    )]
    KeyExposed {
        /// Path of the key file.
        path: PathBuf,
    },
    /// The private key is encrypted, and a node cannot ask for its password. Store it decrypted.
    #[error(
        "the private key {0} is encrypted, and a node cannot ask for its password; decrypt it with \
         `openssl pkey {1}`", path.display(), in_place(path)
    )]
    KeyEncrypted {
        /// Path of the key file.
        path: PathBuf,
    },
    /// The cryptography provider cannot sign with keys of this kind. Use another key or another provider.
    #[error(
        "{} holds {kind}, which the cryptography `{provider}` does not sign with; use a key on Ed25519 or P-256, \
         which cert-manager makes with `privateKey: {{algorithm: ECDSA, size: 256}}`, or another `tls_provider`",
        path.display()
    )]
    KeyUnsupported {
        /// Path of the key file.
        path: PathBuf,
        /// Kind of the key, with an article.
        kind: &'static str,
        /// Name of the provider.
        provider: &'static str,
    },
    /// The file is in a binary format or an unsupported bundle. Convert it to PEM.
    #[error(
        "{0} is not in the format that is read, PEM; convert it with `openssl {convert} {1}`",
        path.display(), in_place(path)
    )]
    NotPem {
        /// Path of the file.
        path: PathBuf,
        /// OpenSSL subcommand and options that convert it.
        convert: &'static str,
    },
    /// The file has unexpected content. Replace it.
    #[error(
        "{} is not usable: {}", path.display(),
        with_remedy(cause, "replace it with what `rivven-node cert init` wrote")
    )]
    Malformed {
        /// Path of the file.
        path: PathBuf,
        /// Description of the fault.
        cause: &'static str,
    },
    /// The certificate, or an authority above it, has a property that nodes do not accept. Issue it again without.
    #[error("{} is not usable: {cause}", path.display())]
    #[non_exhaustive]
    Unsupported {
        /// Path of the certificate file.
        path: PathBuf,
        /// Description of the property, and the remedy.
        cause: String,
    },
    /// The certificate has expired. Have the cluster's certificate authority issue a new one.
    #[error(
        "the certificate {} expired on {not_after}, and this machine's clock says {}; issue a new one with \
         `rivven-node cert issue --ca DIR --node ID`, where DIR holds the authority's ca.pem and ca.key",
        path.display(), clock_says()
    )]
    Expired {
        /// Path of the certificate file.
        path: PathBuf,
        /// End of its validity period, for people.
        not_after: String,
    },
    /// The certificate is not valid yet: this machine's clock is slow, or the clock of the issuing machine
    /// was fast. Set the clock, or issue a new certificate.
    #[error(
        "the certificate {} is not valid before {not_before}, and this machine's clock says {}; set the clock, or \
         if it is right issue a new certificate with `rivven-node cert issue --ca DIR --node ID`",
        path.display(), clock_says()
    )]
    NotYetValid {
        /// Path of the certificate file.
        path: PathBuf,
        /// Start of its validity period, for people.
        not_before: String,
    },
    /// The certificate of an intermediate authority has expired. Have the authority above it issue a new one.
    #[error(
        "the certificate of the authority `{authority}` in {0} expired on {not_after}, and this machine's clock says \
         {1}; replace that certificate in {0} by a new one of the same authority",
        path.display(), clock_says()
    )]
    AuthorityExpired {
        /// Path of the file with the node's certificate.
        path: PathBuf,
        /// Name of the authority.
        authority: String,
        /// End of its validity period, for people.
        not_after: String,
    },
    /// The certificate of an intermediate authority is missing. Append it to the node's certificate file.
    #[error(
        "the certificate {path} was signed by `{authority}`, and no certificate of that authority is in {path} or \
         {ca}; append that of the intermediate authority to {path}, or use the {ca} of the cluster that it is of",
        path = path.display(), ca = ca.display()
    )]
    ChainIncomplete {
        /// Path of the file with the node's certificate.
        path: PathBuf,
        /// Path of the file with the authorities.
        ca: PathBuf,
        /// Name of the issuing authority.
        authority: String,
    },
    /// The authority in the file has another key than the one that signed the certificate: it was renewed
    /// with a new key, or it is a different authority with the same name. Issue a new certificate, or keep
    /// the earlier authority's certificate in the file as well.
    #[error(
        "the certificate {} was signed by an earlier key of the authority `{authority}` in {ca}, or by another \
         authority of that name; issue a new certificate, or add the authority's earlier certificate to {ca}",
        path.display(), ca = ca.display()
    )]
    AuthorityRekeyed {
        /// Path of the file with the node's certificate.
        path: PathBuf,
        /// Path of the file with the authorities.
        ca: PathBuf,
        /// Name of the authority.
        authority: String,
    },
    /// The certificate was not signed by the authority in the same directory. The files belong to different
    /// clusters.
    #[error(
        "the certificate {} was not signed by {ca}; use the files of one `rivven-node cert init` together, or put the \
         certificate of your own authority into {ca}",
        path.display(), ca = ca.display()
    )]
    NotSignedByCa {
        /// Path of the certificate file.
        path: PathBuf,
        /// Path of the authority's certificate.
        ca: PathBuf,
    },
    /// The private key belongs to another certificate. The files belong to different nodes.
    #[error(
        "the private key {} does not belong to the certificate {}; use the files of one directory together{}",
        key.display(), path.display(),
        if path.file_stem().is_some_and(|name| name == "ca") {
            ". If it is the key of an intermediate authority, add its certificate to that file on all nodes"
        } else {
            ""
        }
    )]
    KeyMismatch {
        /// Path of the certificate file.
        path: PathBuf,
        /// Path of the key file.
        key: PathBuf,
    },
    /// The new certificate names another node or cluster than the one in use, which stays in use.
    #[error(
        "the new certificate is of node {found}, or of another cluster, and this is node {ours}; a running node \
         keeps its name: restore the certificate of node {ours}"
    )]
    OtherNode {
        /// Node id in use.
        ours: NodeId,
        /// Node id in the new certificate.
        found: NodeId,
    },
    /// A file to be written exists. Nothing was written.
    #[error("{} exists already and is never overwritten; go on with it if it is of your cluster, or else choose an empty directory", path.display())]
    Exists {
        /// Path of the file.
        path: PathBuf,
    },
    /// A file could not be written. Files written before it stay; remove the directory and retry.
    #[error(
        "cannot write {}: {source}; {}, then try again", path.display(),
        if rivven_disk::is_full(source) { "make room on the disk" } else { "let this user write there" }
    )]
    Unwritable {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The list of nodes to certify is invalid. Nothing was written.
    #[error("cannot make certificates for these nodes: {cause}; name 1 to 10000 different ids above 0")]
    BadNodes {
        /// Description of the fault.
        cause: BadNodes,
    },
    /// A certificate could not be created, for instance because its dates are out of range.
    #[error("cannot make a certificate: {cause}")]
    Issue {
        /// Error of the encoder.
        cause: String,
    },
    /// A certificate signing request cannot be granted. No certificate was made.
    #[error(
        "the certificate request is not usable: {}",
        with_remedy(cause, "make a new one with the key of the node")
    )]
    BadRequest {
        /// Description of the fault.
        cause: &'static str,
    },
    /// A list of authorities to trust was refused. Those in use stay.
    #[error(
        "the new list of trusted authorities was refused: {}",
        with_remedy(cause, "run `rivven-node cert rotate-ca` again")
    )]
    TrustRefused {
        /// Description of the fault.
        cause: &'static str,
    },
    /// No rights were named for a client or operator, and the authority's directory cannot tell which ones it had. Nothing
    /// was written.
    #[error(
        "this directory cannot tell which rights {holder} had so far; name them with --role, --read and --write"
    )]
    RightsUnknown {
        /// Holder of the certificate.
        holder: super::Holder,
    },
    /// Keys were granted to a holder with the role admin, whom they would not restrict. Nothing was written.
    #[error("an admin may use all keys; choose another role with --role, or name no prefixes")]
    AdminWithKeys,
    /// The operating system gave no randomness. Nothing was written.
    #[error(transparent)]
    Entropy(#[from] rivven_crypto::EntropyError),
}

/// Message with a remedy: `cause` if it names one itself, else `cause` followed by `usual`.
fn with_remedy<'a>(cause: &'a str, usual: &str) -> Cow<'a, str> {
    if cause.contains("; ") {
        cause.into()
    } else {
        format!("{cause}; {usual}").into()
    }
}

/// Date and time of this machine, UTC, for messages about certificates: the clock may be the cause.
#[must_use]
pub fn clock_says() -> String {
    date_text(WallClock::now().as_secs())
}

/// Fault of a list of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadNodes {
    /// The list is empty.
    #[error("there are none")]
    None,
    /// The list is longer than the largest cluster.
    #[error("there are {0}")]
    TooMany(usize),
    /// The list names a node twice.
    #[error("node {0} is named twice")]
    Twice(NodeId),
    /// The list contains 0, which is not a valid node id.
    #[error("0 is no node id")]
    Zero,
}

impl IdentityError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Missing { .. } => "identity-missing",
            Self::Unreadable { .. } => "identity-unreadable",
            Self::KeyExposed { .. } => "identity-key-exposed",
            Self::KeyEncrypted { .. } => "identity-key-encrypted",
            Self::KeyUnsupported { .. } => "identity-key-unsupported",
            Self::NotPem { .. } => "identity-not-pem",
            Self::Malformed { .. } | Self::Unsupported { .. } => "identity-malformed",
            Self::Expired { .. } => "certificate-expired",
            Self::NotYetValid { .. } => "certificate-not-yet-valid",
            Self::AuthorityExpired { .. } => "authority-expired",
            Self::ChainIncomplete { .. } => "certificate-chain-incomplete",
            Self::NotSignedByCa { .. } | Self::AuthorityRekeyed { .. } => "certificate-not-signed-by-ca",
            Self::KeyMismatch { .. } => "identity-key-mismatch",
            Self::OtherNode { .. } => "identity-other-node",
            Self::Exists { .. } => "identity-exists",
            Self::Unwritable { .. } => "identity-unwritable",
            Self::BadNodes { .. } => "identity-bad-nodes",
            Self::Issue { .. } => "identity-issue-failed",
            Self::BadRequest { .. } => "bad-certificate-request",
            Self::TrustRefused { .. } => "trust-refused",
            Self::AdminWithKeys => "bad-grant",
            Self::RightsUnknown { .. } => "rights-unknown",
            Self::Entropy(_) => "no-entropy",
        }
    }
}

/// End of a command of `openssl` that replaces the file at `path` by its output.
fn in_place(path: &std::path::Path) -> String {
    let old = path.display().to_string();
    let new = format!("{old}.new");
    let replace = ShellCommand::new("mv").operand(&new).operand(&old);
    format!(
        "-in {} -out {} && {replace}",
        shell_quoted(&old),
        shell_quoted(&new)
    )
}
