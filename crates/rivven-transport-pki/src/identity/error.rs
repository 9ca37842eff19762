//! Errors of certificates and private keys.

use std::{io, path::PathBuf};

use rivven_transport_rpc::identity::date_text;
use rivven_types::{
    NodeId, explain,
    internal::{ShellCommand, shell_quoted},
};

use crate::clock::WallClock;

/// Error while reading, verifying or creating an identity. No file is changed unless the variant says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A file of the identity does not exist. Make certificates, or point `tls_dir` at them.
    Missing {
        /// Path of the file.
        path: PathBuf,
    },
    /// This process may not read the file. Check owner and mode.
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The private key is readable by everybody, or by a group that neither this process nor the file's owner
    /// belongs to. Restrict its mode.
    KeyExposed {
        /// Path of the key file.
        path: PathBuf,
    },
    /// The private key is encrypted, and a node cannot ask for its password. Store it decrypted.
    KeyEncrypted {
        /// Path of the key file.
        path: PathBuf,
    },
    /// The cryptography provider cannot sign with keys of this kind. Use another key or another provider.
    KeyUnsupported {
        /// Path of the key file.
        path: PathBuf,
        /// Kind of the key, with an article.
        kind: &'static str,
        /// Name of the provider.
        provider: &'static str,
    },
    /// The file is in a binary format or an unsupported bundle. Convert it to PEM.
    NotPem {
        /// Path of the file.
        path: PathBuf,
        /// OpenSSL subcommand and options that convert it.
        convert: &'static str,
    },
    /// The file has unexpected content. Replace it.
    Malformed {
        /// Path of the file.
        path: PathBuf,
        /// Description of the fault.
        cause: &'static str,
    },
    /// The key, the certificate, or an authority above it, has a property that nodes do not accept.
    #[non_exhaustive]
    Unsupported {
        /// Path of the file.
        path: PathBuf,
        /// Description of the property.
        cause: String,
        /// Way to get a file without it.
        remedy: &'static str,
    },
    /// The certificate has expired. Have the cluster's certificate authority issue a new one.
    Expired {
        /// Path of the certificate file.
        path: PathBuf,
        /// End of its validity period, for people.
        not_after: String,
    },
    /// The certificate is not valid yet: this machine's clock is slow, or the clock of the issuing machine
    /// was fast. Set the clock, or issue a new certificate.
    NotYetValid {
        /// Path of the certificate file.
        path: PathBuf,
        /// Start of its validity period, for people.
        not_before: String,
    },
    /// The certificate of an intermediate authority has expired. Have the authority above it issue a new one.
    AuthorityExpired {
        /// Path of the file with the node's certificate.
        path: PathBuf,
        /// Name of the authority.
        authority: String,
        /// End of its validity period, for people.
        not_after: String,
    },
    /// The certificate of an intermediate authority is missing. Append it to the node's certificate file.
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
    NotSignedByCa {
        /// Path of the certificate file.
        path: PathBuf,
        /// Path of the authority's certificate.
        ca: PathBuf,
    },
    /// The private key belongs to another certificate. The files belong to different nodes.
    KeyMismatch {
        /// Path of the certificate file.
        path: PathBuf,
        /// Path of the key file.
        key: PathBuf,
    },
    /// The new certificate names another node or cluster than the one in use, which stays in use.
    OtherNode {
        /// Node id in use.
        ours: NodeId,
        /// Node id in the new certificate.
        found: NodeId,
    },
    /// A file to be written exists. Nothing was written.
    Exists {
        /// Path of the file.
        path: PathBuf,
    },
    /// A file could not be written. Files written before it stay; remove the directory and retry.
    Unwritable {
        /// Path of the file.
        path: PathBuf,
        /// Operating system error.
        source: io::Error,
    },
    /// The list of nodes to certify is invalid. Nothing was written.
    BadNodes {
        /// Description of the fault.
        cause: BadNodes,
    },
    /// A certificate could not be created, for instance because its dates are out of range.
    Issue {
        /// Error of the encoder.
        cause: String,
    },
    /// A certificate signing request cannot be granted. No certificate was made.
    BadRequest {
        /// Description of the fault.
        cause: &'static str,
    },
    /// The node's key is of a kind that members do not certify. No certificate was requested.
    KeyNotCertified,
    /// A list of authorities to trust was refused, because another change of them has begun. Those in use stay.
    TrustChanging,
    /// A list of authorities to trust was refused. Those in use stay.
    TrustRefused {
        /// Description of the fault.
        cause: &'static str,
    },
    /// No rights were named for a client or operator, and the authority's directory cannot tell which ones it had. Nothing
    /// was written.
    RightsUnknown {
        /// Holder of the certificate.
        holder: super::Holder,
    },
    /// Keys were granted to a holder with the role admin, whom they would not restrict. Nothing was written.
    AdminWithKeys,
    /// The operating system gave no randomness. Nothing was written.
    #[error(transparent)]
    Entropy(#[from] rivven_crypto::EntropyError),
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

explain! {
    impl IdentityError -> &'static str {
        Self::Missing { path } => IDENTITY_MISSING("{} does not exist", path.display())
            remedy(
                "make certificates with `rivven-node cert init --nodes 1,2,3 --out DIR` and give this \
                 node its directory DIR/node-<id>, or put the file of your own authority there",
            ),
        Self::Unreadable { path, source } => IDENTITY_UNREADABLE("cannot read {}: {source}", path.display())
            remedy("let the user that runs this process read it, in Kubernetes with `fsGroup`"),
        Self::KeyExposed { path } => IDENTITY_KEY_EXPOSED("the private key {} can be read by others", path.display())
            remedy(
                "run `{}`, or mount it with `defaultMode: 0440` if it is a secret of Kubernetes",
                ShellCommand::new("chmod 600").operand(path.display()),
            ),
        Self::KeyEncrypted { path } => IDENTITY_KEY_ENCRYPTED(
                "the private key {} is encrypted, and a node cannot ask for its password", path.display(),
            )
            remedy("decrypt it with `openssl pkey {}`", in_place(path)),
        Self::KeyUnsupported { path, kind, provider } => IDENTITY_KEY_UNSUPPORTED(
                "{} holds {kind}, which the cryptography `{provider}` does not sign with",
                path.display(),
            )
            remedy(
                "use a key on Ed25519 or P-256, which cert-manager makes with `privateKey: {{algorithm: \
                 ECDSA, size: 256}}`, or another `tls_provider`",
            ),
        Self::NotPem { path, convert } => IDENTITY_NOT_PEM("{} is not in the format that is read, PEM", path.display())
            remedy("convert it with `openssl {convert} {}`", in_place(path)),
        Self::Malformed { path, cause } => IDENTITY_MALFORMED("{} is not usable: {cause}", path.display())
            remedy("replace it with what `rivven-node cert init` wrote"),
        Self::Unsupported { path, cause, remedy } =>
            IDENTITY_MALFORMED("{} is not usable: {cause}", path.display()) remedy("{remedy}"),
        Self::Expired { path, not_after } => CERTIFICATE_EXPIRED(
                "the certificate {} expired on {not_after}, and this machine's clock says {}",
                path.display(),
                clock_says(),
            )
            remedy(
                "issue a new one with `rivven-node cert issue --ca DIR --node ID`, where DIR holds the \
                 authority's ca.pem and ca.key",
            ),
        Self::NotYetValid { path, not_before } => CERTIFICATE_NOT_YET_VALID(
                "the certificate {} is not valid before {not_before}, and this machine's clock says {}",
                path.display(),
                clock_says(),
            )
            remedy(
                "set the clock, or if it is right issue a new certificate with `rivven-node cert issue \
                 --ca DIR --node ID`",
            ),
        Self::AuthorityExpired { path, authority, not_after } => AUTHORITY_EXPIRED(
                "the certificate of the authority `{authority}` in {} expired on {not_after}, and this \
                 machine's clock says {}",
                path.display(),
                clock_says(),
            )
            remedy(
                "replace that certificate in {} by a new one of the same authority",
                path.display(),
            ),
        Self::ChainIncomplete { path, ca, authority } => CERTIFICATE_CHAIN_INCOMPLETE(
                "the certificate {path} was signed by `{authority}`, and no certificate of that authority \
                 is in {path} or {ca}",
                path = path.display(),
                ca = ca.display(),
            )
            remedy(
                "append that of the intermediate authority to {path}, or use the {ca} of the cluster that \
                 it is of",
                path = path.display(),
                ca = ca.display(),
            ),
        Self::AuthorityRekeyed { path, ca, authority } => CERTIFICATE_NOT_SIGNED_BY_CA(
                "the certificate {} was signed by an earlier key of the authority `{authority}` in {ca}, \
                 or by another authority of that name",
                path.display(),
                ca = ca.display(),
            )
            remedy(
                "issue a new certificate, or add the authority's earlier certificate to {ca}",
                ca = ca.display(),
            ),
        Self::NotSignedByCa { path, ca } => CERTIFICATE_NOT_SIGNED_BY_CA(
                "the certificate {} was not signed by {ca}",
                path.display(),
                ca = ca.display(),
            )
            remedy(
                "use the files of one `rivven-node cert init` together, or put the certificate of your \
                 own authority into {ca}",
                ca = ca.display(),
            ),
        Self::KeyMismatch { path, key } => IDENTITY_KEY_MISMATCH(
                "the private key {} does not belong to the certificate {}",
                key.display(),
                path.display(),
            )
            remedy("use the files of one directory together{}", intermediate_advice(path)),
        Self::OtherNode { ours, found } => IDENTITY_OTHER_NODE(
                "the new certificate is of node {found}, or of another cluster, and this is node {ours}",
            )
            remedy("a running node keeps its name: restore the certificate of node {ours}"),
        Self::Exists { path } =>
            IDENTITY_EXISTS("{} exists already and is never overwritten", path.display())
            remedy("go on with it if it is of your cluster, or else choose an empty directory"),
        Self::Unwritable { path, source } => IDENTITY_UNWRITABLE("cannot write {}: {source}", path.display())
            remedy(
                "{}, then try again",
                if rivven_disk::is_full(source) { "make room on the disk" } else { "let this user write there" },
            ),
        Self::BadNodes { cause } => IDENTITY_BAD_NODES("cannot make certificates for these nodes: {cause}")
            remedy("name 1 to 10000 different ids above 0"),
        Self::Issue { cause } => IDENTITY_ISSUE_FAILED("cannot make a certificate: {cause}"),
        Self::BadRequest { cause } => BAD_CERTIFICATE_REQUEST("the certificate request is not usable: {cause}")
            remedy("make a new one with the key of the node"),
        Self::KeyNotCertified => BAD_CERTIFICATE_REQUEST(
                "the certificate request is not usable: members certify Ed25519 and P-256 keys alone, and \
                 this node has another one",
            )
            remedy(
                "have the authority that certified it issue the next certificate, and set \
                 `cluster.tls.renewal: manual`",
            ),
        Self::TrustRefused { cause } => TRUST_REFUSED("the new list of trusted authorities was refused: {cause}")
            remedy("run `rivven-node cert rotate-ca` again"),
        Self::TrustChanging => TRUST_REFUSED(
                "the new list of trusted authorities was refused: another change of the authority is under way",
            )
            remedy("continue with the directory in which that one began"),
        Self::RightsUnknown { holder } =>
            RIGHTS_UNKNOWN("this directory cannot tell which rights {holder} had so far")
            remedy("name them with --role, --read and --write"),
        Self::AdminWithKeys => BAD_GRANT("an admin may use all keys")
            remedy("choose another role with --role, or name no prefixes"),
        Self::Entropy(error) => from(error),
    }
}

/// Further remedy if a key does not belong to the certificates at `path`, and these are the authorities.
fn intermediate_advice(path: &std::path::Path) -> &'static str {
    match path.file_stem().is_some_and(|name| name == "ca") {
        true => {
            ". If it is the key of an intermediate authority, add its certificate to that file on all nodes"
        }
        false => "",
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
