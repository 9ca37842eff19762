//! Actions that a node records by itself, or for callers over QUIC. The admin API declares those of its routes.

macro_rules! actions {
    ($($name:ident = $action:literal, $event:literal;)+) => {
        $(
            #[doc = concat!("Recorded when ", $event, ".")]
            pub const $name: &str = $action;
        )+

        /// Each action of the audit log that a node records without the admin API, with its event.
        pub const AUDIT_ACTIONS: &[(&str, &str)] = &[$(($name, $event)),+];
    };
}

actions! {
    MEMBER_ADD = "member.add", "a member is added";
    MEMBER_REMOVE = "member.remove", "a member is removed";
    MEMBER_REPLACE = "member.replace", "a member's data directory is replaced";
    MEMBER_PROMOTE = "member.promote", "a learner becomes a voter";
    MEMBER_DEMOTE = "member.demote", "a voter becomes a learner";
    MEMBER_CHANGE = "member.change", "a member is changed in another way";
    MEMBER_JOIN = "member.join", "a node asks to join, or has a new address, zone, role or data directory";
    CLUSTER_FOUND = "cluster.found", "the cluster is founded";
    CLUSTER_RECOVER = "cluster.recover", "the cluster is recovered from one surviving node";
    TOPIC_CHANGE = "topic.change", "a topic is changed";
    SETTING_CHANGE = "setting.change", "settings of the cluster are changed";
    FEATURE_FINALIZE = "feature.finalize", "a feature level is finalised";
    CERTIFICATE_ISSUE = "certificate.issue", "a certificate is issued";
    CERTIFICATE_RENEW = "certificate.renew", "a certificate is renewed";
    CERTIFICATE_RECORD = "certificate.record", "a node sees a certificate for the first time";
    CERTIFICATE_CHANGE = "certificate.change", "a client is refused a change of the list of certificates";
    JOIN_TOKEN_CHANGE = "join-token.change", "a client is refused a change of the join tokens";
    TOKEN_CHANGE = "token.change", "a client is refused a change of the named tokens";
    GOSSIP_KEY_ROTATE = "gossip-key.rotate", "the gossip key is replaced";
    AUTHORITY_CHANGE = "authority.change", "a change of the trusted authorities is requested, or their file has changed";
    BACKUP_SAVE = "backup.save", "a backup is saved on schedule";
    BACKUP_RESTORE = "backup.restore", "a backup is restored";
    KEY_PUT = "key.put", "a key is written";
    KEY_DELETE = "key.delete", "a key is deleted";
    KEY_DELETE_RANGE = "key.delete-range", "a range of keys is deleted";
    KEY_COMPACT = "key.compact", "the history of the keys is discarded";
    KEY_CHANGE = "key.change", "keys are changed in another way";
    KEY_READ = "key.read", "a read of keys is denied";
    SESSION_OPEN = "session.open", "a session is opened";
    SESSION_CLOSE = "session.close", "a session is closed";
    LEASE_GRANT = "lease.grant", "a lease is created";
    LEASE_REVOKE = "lease.revoke", "a lease is revoked";
    AUDIT_LOST = "audit.lost", "earlier entries could not be written";
    CONNECT = "connect", "a connection is refused";
    REQUEST = "request", "a read or a method is denied, or a change has no action of its own";
}
