//! Codes of certificates and keys.

codes! {
    OF_CERTIFICATES = "certificates";

    IDENTITY_MISSING = "identity-missing", Usage {
        "a file of the TLS directory does not exist"
            => "run `rivven-node cert init --nodes 1,2,3 --out DIR`, then use `--tls-dir DIR/node-<id>`",
    }
    IDENTITY_UNREADABLE = "identity-unreadable", Usage {
        "this process may not read the file" => "check its owner and mode",
    }
    IDENTITY_KEY_EXPOSED = "identity-key-exposed", Usage {
        "other users can read the private key. Either all users can read it, or a group can that includes \
         neither the process nor the file's owner"
            => "run `chmod 600` on the file. In Kubernetes, use `defaultMode: 0440` and `fsGroup`",
    }
    IDENTITY_MALFORMED = "identity-malformed", Usage {
        "the file contains no usable certificate or key, or one with a property that nodes [do not \
         accept](operating/certificates.md#what-an-authority-may-have)"
            => "the message names the fault",
    }
    IDENTITY_KEY_ENCRYPTED = "identity-key-encrypted", Usage {
        "the private key is encrypted, and a node cannot ask for its password"
            => "decrypt it with `openssl pkey -in FILE -out NEW` and replace the file",
    }
    IDENTITY_KEY_UNSUPPORTED = "identity-key-unsupported", Usage {
        "the cryptography provider cannot sign with this kind of key, such as RSA or P-384"
            => "use an Ed25519 or P-256 key, or another `tls_provider`; see \
                [cryptography](cryptography.md#what-is-used)",
    }
    IDENTITY_NOT_PEM = "identity-not-pem", Usage {
        "the certificate or key is in DER, PKCS #7 or another binary format"
            => "run the conversion command in the message",
    }
    CERTIFICATE_CHAIN_INCOMPLETE = "certificate-chain-incomplete", Usage {
        "neither `node.pem` nor `ca.pem` contains the certificate of the authority that signed the node's \
         certificate"
            => "append the intermediate authority's certificate to `node.pem`",
    }
    AUTHORITY_EXPIRED = "authority-expired", Usage {
        "an intermediate certificate in `node.pem` has expired"
            => "replace it by a new certificate of the same authority",
    }
    IDENTITY_KEY_MISMATCH = "identity-key-mismatch", Usage {
        "the private key does not belong to the certificate"
            => "use the files of one directory together. An intermediate authority that issues \
                certificates must be in `ca.pem`",
    }
    IDENTITY_EXISTS = "identity-exists", Usage {
        "`cert init` would overwrite a file"
            => "if the file belongs to your cluster, keep using it, because a new authority would make a \
                different cluster. To create a new cluster, choose an empty directory",
    }
    IDENTITY_UNWRITABLE = "identity-unwritable", Usage {
        "`cert init` cannot write a file; files written before it remain"
            => "check permissions and free space, remove the directory, repeat",
    }
    IDENTITY_OTHER_NODE = "identity-other-node", Usage {
        "the certificate that replaced the one in use names another node or cluster; the old one stays in \
         use"
            => "restore this node's certificate",
    }
    BAD_SAN_TEMPLATE = "bad-san-template", Usage {
        "the template of certificate names is invalid"
            => "use a URI with `{cluster}`, `{role}` and `{id}`, each a whole path segment",
    }
    IDENTITY_BAD_NODES = "identity-bad-nodes", Usage {
        "the list of nodes is empty, too long, contains 0, or names a node twice"
            => "list distinct ids above 0",
    }
    IDENTITY_ISSUE_FAILED = "identity-issue-failed", Usage {
        "the name constraints of the authority refuse the certificate, or it could not be encoded"
            => "use [another authority](operating/certificates.md#what-an-authority-may-have); report any \
                other cause as a bug",
    }
    CERTIFICATE_EXPIRED = "certificate-expired", Usage, Refused {
        "the certificate has expired. If a running node lists this code in `problems`, no issuer has \
         renewed the certificate yet"
            => "start a member that issues certificates. Or run `rivven-node cert issue --ca DIR --node \
                ID`, and replace `node.pem`",
        "the caller's certificate has expired; the peer serves only its renewal" => "renew it",
    }
    KEY_NOT_GRANTED = "key-not-granted", Denied {
        "the certificate of the client [does not allow](operating/secure.md#clients-with-few-keys) a key \
         that the command uses, and nothing was changed. The message lists the allowed keys"
            => "use those keys, or another certificate",
        "the token or certificate of an HTTP request does not allow these keys"
            => "use one with the prefix of these keys",
    }
    BAD_GRANT = "bad-grant", Usage {
        "`cert issue` got more than 64 key prefixes, one above 512 bytes, or any for an admin"
            => "use fewer or shorter prefixes, or name another role",
        "a new token has an invalid key prefix, or the role `admin` with prefixes"
            => "use fewer or shorter prefixes, or name another role",
    }
    AUTHORITY_IN_USE = "authority-in-use", Conflict {
        "the next step of `cert rotate-ca` would lock out the holders of some certificates, so the step \
         did not begin. The message lists these holders"
            => "do what the message says for each holder, and repeat the command. To lock them out \
                anyway, add `--force`",
    }
    AUTHORITY_INCOMPLETE = "authority-incomplete", Unavailable {
        "this step of `cert rotate-ca` could not change some members. The message lists them"
            => "do what the message says for each member, and repeat the command",
    }
    AUTHORITY_OF_OTHER_CLUSTER = "authority-of-other-cluster", Conflict {
        "the directory given to `cert rotate-ca` belongs to another cluster than the nodes; nothing was \
         changed"
            => "name the directory with the `ca.key` of this cluster",
    }
    AUTHORITY_CHANGED_ELSEWHERE = "authority-changed-elsewhere", Conflict {
        "a member trusts an authority that is missing from the directory given to `cert rotate-ca`. \
         Nothing was changed"
            => "run `cert rotate-ca` with the directory in which the rotation began. [The \
                manual](errors.md#certificates-and-keys) has the other cases",
    }
    RIGHTS_UNKNOWN = "rights-unknown", Usage {
        "`cert issue` names no rights for a client or operator, and the directory of the authority cannot \
         tell which rights that holder had"
            => "name them with `--role`, `--read` and `--write`",
    }
    TRUST_REFUSED = "trust-refused", Conflict {
        "a node has refused a change of its trusted authorities or of its certificate. The change is \
         older than what the node has, or no trusted authority has signed it, or another change is \
         already running"
            => "run `rivven-node cert rotate-ca` again, with the directory in which the change began",
    }
    MEMBER_NOT_REMOVED = "member-not-removed", Conflict {
        "the certificate to revoke belongs to a member, which would be cut off"
            => "[remove the member](operating/scale.md#remove-a-node) first, or give it a certificate \
                with a new key",
    }
    BAD_REVOCATION = "bad-revocation", Invalid {
        "the request names no serial number or holder, or a malformed one"
            => "take it from `rivven-node cert list`",
    }
    REVOCATIONS_FULL = "revocations-full", Conflict {
        "the cluster has 10,000 revocations, which is the limit. It never deletes one by itself"
            => "run `rivven-node cert unrevoke --ended`, which deletes the revocations of certificates \
                that are no longer valid. If there are none, [replace the \
                authority](operating/certificates.md#change-the-authority), which ends all earlier \
                certificates",
    }
    CERTIFICATE_NOT_SEEN = "certificate-not-seen", NotFound {
        "the revocation is in force, but no member has seen such a certificate, so no connection was \
         closed"
            => "check the name: `rivven-node cert list` shows the certificates that were used",
    }
    UNKNOWN_REVOCATION = "unknown-revocation", NotFound {
        "there is no revocation with this number" => "see `rivven-node cert list`",
    }
    BAD_CERTIFICATE_REQUEST = "bad-certificate-request", Usage {
        "a certificate signing request is not signed by its own key, or the key is neither Ed25519 nor \
         P-256"
            => "create a new request",
    }
    RENEWAL_FAILED = "renewal-failed", Unavailable {
        "no issuer renewed the certificate; the current one stays in use, and the node retries"
            => "check the issuer's error in the message; `cert issue` renews manually",
    }
    JOIN_TOKEN_UNREADABLE = "join-token-unreadable", Usage {
        "the text is not a join token, or is damaged" => "copy the whole token again",
    }
    JOIN_TOKEN_VERSION = "join-token-version", Usage {
        "the token has the format of another release" => "use that release, or create a new token",
    }
    JOIN_TOKEN_MALFORMED = "join-token-malformed", Usage {
        "the token has a valid checksum but invalid content" => "create a new token",
    }
    JOIN_TOKEN_NOT_MADE = "join-token-not-made", Invalid {
        "the request for a token has no node id above 0, or not 1 to 4 addresses"
            => "give an id and 1 to 4 reachable addresses",
    }
    JOIN_TOKEN_UNKNOWN = "join-token-unknown", Unauthenticated {
        "the cluster never issued this token, it was revoked, or it expired long ago" => "create a new token",
    }
    JOIN_TOKEN_EXPIRED = "join-token-expired", Unauthenticated {
        "the token has expired" => "create a new token",
    }
    NO_ISSUER = "no-issuer", Unavailable {
        "no reachable member issues certificates"
            => "set `cluster.tls.issuer.ca_key` on a member, or create certificates manually",
    }
    JOIN_TOKEN_LIFE = "join-token-life", Invalid {
        "the requested lifetime is not 1 minute to 7 days" => "choose a value in this range",
    }
    NO_ADDRESS = "no-address", Usage {
        "the configuration has no address at which others reach the issuer of a token"
            => "set `cluster.advertise_address`",
    }
    JOIN_TOKEN_USED = "join-token-used", Denied {
        "this node has already used the token with another directory, and so with another key"
            => "use that directory",
        "someone else has used the token"
            => "treat the node's identity as stolen, and see [security](SECURITY.md#join-tokens)",
    }
    JOIN_TOKEN_OTHER_NODE = "join-token-other-node", Denied {
        "the token was created for another node" => "use this node's token",
    }
    JOIN_TOKENS_FULL = "join-tokens-full", Conflict {
        "1,024 join tokens are outstanding" => "wait until some expire",
    }
    JOIN_UNAVAILABLE = "join-unavailable", Unavailable {
        "the issuer cannot check tokens now, usually because there is no leader"
            => "wait; the joining node retries",
    }
    JOIN_OTHER_AUTHORITY = "join-other-authority", Conflict {
        "the server's certificate was not signed by the authority in the token; the token's secret was \
         not sent"
            => "check the address; create a new token if the authority was replaced",
    }
    JOIN_UNREACHABLE = "join-unreachable", Unavailable {
        "no issuer could be reached; the token remains valid"
            => "check the last issuer's error in the message",
    }
    JOIN_INTERRUPTED = "join-interrupted", Unknown {
        "the issuer did not answer; the token may be used up by the key in the directory"
            => "repeat the command with the same token and directory",
    }
    CERTIFICATE_NOT_YET_VALID = "certificate-not-yet-valid", Usage {
        "the validity period has not begun: this machine's clock is slow, or the issuer's was fast"
            => "correct the clock, or run `rivven-node cert issue`",
    }
    CERTIFICATE_NOT_SIGNED_BY_CA = "certificate-not-signed-by-ca", Usage {
        "`ca.pem` lacks the authority whose key signed the node's certificate"
            => "use files from the same run of `cert init`. If you have given the authority a new key, \
                keep its earlier certificate in `ca.pem` until all nodes have new certificates",
    }
    NODE_ID_MISMATCH = "node-id-mismatch", Usage {
        "the certificate names another node than `cluster.node_id`" => "correct one of them",
    }
    IDENTITY_MISMATCH = "identity-mismatch", Failed {
        "the certificate, the configuration and the data directory do not name the same node"
            => "use this node's certificate",
        "a program has given its transport another instance id or cluster id than its new data directory \
         has"
            => "take the `LocalIdentity` from the `NodeDir`",
    }
    TLS_SETUP_FAILED = "tls-setup-failed", Failed {
        "TLS rejects the certificate or the key" => "create new ones",
    }
    BAD_PRIVATE_KEY = "bad-private-key", Usage {
        "the file is not an Ed25519 or P-256 key in PEM" => "use the key that `cert init` wrote",
    }
    GOSSIP_KEY_UNREADABLE = "gossip-key-unreadable", Usage {
        "`gossip.key` cannot be read" => "copy it from the output of `cert init`; all nodes share it",
    }
    GOSSIP_KEY_EXPOSED = "gossip-key-exposed", Usage {
        "other users can read `gossip.key`, as for `identity-key-exposed`" => "`chmod 600`",
    }
    GOSSIP_KEY_MALFORMED = "gossip-key-malformed", Usage {
        "the file does not contain 64 hexadecimal digits" => "copy it again",
    }
    GOSSIP_KEYS_IO = "gossip-keys-io", Unavailable {
        "`gossip.keys` in the data directory cannot be read or written; the node uses no keys that are \
         not durable"
            => "check owner and mode of the directory",
    }
    GOSSIP_KEYS_EXPOSED = "gossip-keys-exposed", Failed {
        "other users can read `gossip.keys`"
            => "`chmod 600`, and replace the keys with `rivven-node gossip-keys rotate`",
    }
    GOSSIP_KEYS_MALFORMED = "gossip-keys-malformed", Failed {
        "the gossip keys are damaged or have the format of another release"
            => "remove `gossip.keys` from the data directory, or run one release on all nodes",
    }
    GOSSIP_KEYS_TOO_FAR_AHEAD = "gossip-keys-too-far-ahead", Failed {
        "the node has rejected gossip keys from a peer, because their version is implausibly far above \
         that of its own keys"
            => "find the node that created the keys. If the keys are genuine, remove `gossip.keys` from \
                this node's data directory, and restart this node",
    }
    QUIC_KEY_IO = "quic-key-io", Failed {
        "`quic.key` cannot be read or written" => "check its owner and mode",
    }
    QUIC_KEY_EXPOSED = "quic-key-exposed", Failed {
        "other users can read `quic.key`" => "`chmod 600`, or remove it; the node creates a new one",
    }
    QUIC_KEY_MALFORMED = "quic-key-malformed", Failed {
        "`quic.key` is damaged or has the format of a later release"
            => "remove it; the node creates a new one",
    }
    UNKNOWN_PROVIDER = "unknown-provider", Usage {
        "`tls_provider` names no cryptography provider" => "use `rust-crypto`, `ring` or `aws-lc-rs`",
    }
    PROVIDER_NOT_BUILT = "provider-not-built", Usage {
        "this build does not contain the provider in `tls_provider`"
            => "build with the feature that the message names, or remove the setting",
    }
    NO_ENTROPY = "no-entropy", Unavailable {
        "the operating system provides no random numbers" => "check the sandbox of the process",
    }
}
