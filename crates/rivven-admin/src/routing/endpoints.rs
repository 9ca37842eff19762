//! Declaration of every endpoint. Routing, permissions, admission, the audit log, the OpenAPI document and the client
//! all read this table.

use hyper::Method;
use rivven_cluster::{access::TrustChange, monitoring::DebugInfo, topics::RebalanceAction};
use serde_json::Value;

use super::{costs, endpoint::Endpoint, route::Route, schema::Described as _};
#[cfg(feature = "states")]
use crate::handlers::state_json;
#[cfg(feature = "streams")]
use crate::handlers::{groups, records, topic_offsets};
use crate::{
    access::permission::Permission,
    api::*,
    error::{BYTES, EVENT_STREAM, ErrorBody, JSON, TEXT},
    handlers::{
        Raw, authorities, certificates, cluster, drain, keys, map_view, members, nodes, page, partitions,
        quotas, snapshot, tokens, watch,
    },
    handlers::{assignment_watch, leases, locks, long_poll, openapi, states, txn},
    health::{self, PROMETHEUS},
};

const HTML: &str = "text/html";
const SVG: &str = "image/svg+xml";

/// Makes an [`Endpoint`] for clients and a [`Route`] for the server from each row:
///
/// ```text
/// /// Summary in the OpenAPI document.
/// NAME: METHOD "path", permission, COST, request body => answer body, handler, "action in the audit log";
/// ```
///
/// `COST` is one of [`costs`]. `()` stands for no body.
/// The types of the handler must be those of its row. Only reads may omit the action.
/// [`Route::path`] explains the parameter of a path. The answer may be followed by other possible ones (`| Body`), and
/// by a media type other than JSON (`as BYTES`), with the data of its events (`as EVENT_STREAM[Body]`).
macro_rules! endpoints {
    (@option) => { None };
    (@option $value:expr) => { Some($value) };
    ($(
        #[doc = $summary:literal]
        $(#[cfg($condition:meta)])?
        $name:ident: $method:ident $path:literal, $permission:ident, $cost:ident, $request:ty => $answer:ty $(| $other:ty)*
        $(as $media:ident $([$($event:ty),*])?)?, $handler:expr $(, $action:literal)?;
    )*) => {
        $(
            #[doc = concat!("`", stringify!($method), " ", $path, "`:", $summary)]
            $(#[cfg($condition)])?
            pub const $name: Endpoint<$answer, $request> = Endpoint::new(Method::$method, $path);
        )*

        pub(crate) static ROUTES: &[Route] = &[$($(#[cfg($condition)])? Route {
            name: stringify!($name),
            summary: $summary.trim_ascii(),
            method: stringify!($method),
            path: $path,
            permission: Permission::$permission,
            cost: costs::$cost,
            action: endpoints!(@option $($action)?),
            request: <$request>::describe,
            answers: &[<$answer>::describe $(, <$other>::describe)*],
            media: endpoints!(@option $($media)?),
            events: &[$($($(<$event>::describe),*)?)?],
            prepare: |params| params.prepare::<$answer, $request>($handler),
        }),*];
    };
}

endpoints! {
    // Node and cluster.
    /// Show the state of the cluster as a web page.
    PAGE: GET "/", Open, CORE_READ, () => Raw as HTML, page::show;
    /// Check that the node needs no restart.
    LIVEZ: GET "/livez", Open, CORE_READ, () => Raw as TEXT, health::livez;
    /// Run one of the liveness checks.
    LIVEZ_CHECK: GET "/livez/{*check}", Open, CORE_READ, () => Raw as TEXT, health::livez;
    /// Check that the node can serve requests.
    READYZ: GET "/readyz", Open, CORE_READ, () => Raw as TEXT, health::readyz;
    /// Run one of the readiness checks.
    READYZ_CHECK: GET "/readyz/{*check}", Open, CORE_READ, () => Raw as TEXT, health::readyz;
    /// Read the metrics of the node in the Prometheus text format.
    METRICS: GET "/metrics", Metrics, CORE_READ, () => Raw as PROMETHEUS, health::scrape;
    /// Read the description of this API.
    OPENAPI: GET "/v1/openapi.json", Open, CORE_READ, () => Raw as JSON, openapi;
    /// Read or follow the role, term and log indexes of the node.
    STATUS: GET "/v1/status", View, CORE_READ, () => StatusBody as EVENT_STREAM[StatusBody], watch::status;
    /// Read the health of the cluster, with a remedy for each fault.
    HEALTH: GET "/v1/health", View, CORE_READ, () => HealthBody, cluster::health;
    /// Take measurements on all nodes, and list what to correct.
    // Every node writes to its disk for it.
    DOCTOR: GET "/v1/doctor", Manage, CORE_READ, () => DiagnosisBody, cluster::doctor;
    /// Collect the health report and the configuration of every node.
    DEBUG: GET "/v1/debug", Manage, CORE_READ, () => DebugInfo, cluster::debug_info;
    /// List the finalised feature levels, and those that each member supports.
    FEATURES: GET "/v1/features", View, CORE_READ, () => FeaturesBody, cluster::features;
    /// Finalise a feature level that every member supports.
    FINALIZE_FEATURE: POST "/v1/features/{*name}", Manage, CORE_WRITE, () => FinalizedBody,
        cluster::finalize_feature, "feature.finalize";
    /// Transfer Raft leadership to another voter.
    TRANSFER_LEADER: POST "/v1/leader/transfer", Manage, CORE_WRITE, () => TransferBody,
        drain::transfer_leader, "leader.transfer";
    /// List the settings of the cluster, with defaults and valid values.
    SETTINGS: GET "/v1/settings", View, CORE_READ, () => SettingsBody, |params| map_view(params, nodes::settings);
    /// Change or unset settings of the cluster.
    CONFIGURE: PATCH "/v1/settings", Manage, CORE_WRITE,
        ConfigureBody => ChangedBody, nodes::configure, "setting.change";
    /// List the quotas, and the usage of each client.
    QUOTAS: GET "/v1/quotas", View, CORE_READ, () => QuotasBody, quotas::list;
    /// Download a backup of the replicated state.
    SNAPSHOT: GET "/v1/snapshot", Administer, CORE_READ, () => Raw as BYTES, snapshot::save, "backup.read";
    /// List the restores and recoveries of the cluster.
    REFOUNDINGS: GET "/v1/refoundings", View, CORE_READ, () => RefoundingsBody, snapshot::refoundings;

    // Credentials.
    /// Replace the key that encrypts gossip.
    ROTATE_GOSSIP_KEYS: POST "/v1/gossip-keys", Administer, CORE_WRITE, () => GossipKeysBody,
        cluster::rotate_gossip_keys, "gossip-key.rotate";
    /// List the join tokens that have not expired, without their secrets.
    JOIN_TOKENS: GET "/v1/join-tokens", View, CORE_READ, () => JoinTokensBody, certificates::join_tokens;
    /// Create a token with which a new node gets its certificate.
    // Anyone who can create join tokens can impersonate any node.
    CREATE_JOIN_TOKEN: POST "/v1/join-tokens", Administer, CORE_WRITE, MakeJoinTokenBody => JoinTokenBody,
        cluster::make_join_token, "join-token.create";
    /// Revoke a join token before it expires.
    REVOKE_JOIN_TOKEN: DELETE "/v1/join-tokens/{token}", Administer, CORE_WRITE, () => Value,
        certificates::revoke_join_token, "join-token.revoke";
    /// List the certificates that members have seen, and the revocations.
    CERTIFICATES: GET "/v1/certificates", View, CORE_READ, () => CertificatesBody, certificates::list;
    /// Revoke one certificate, or all of a holder.
    REVOKE: POST "/v1/revocations", Administer, CORE_WRITE, RevokeBody => RevokedBody,
        certificates::revoke, "certificate.revoke";
    /// Take back a revocation of certificates.
    UNREVOKE: DELETE "/v1/revocations/{id}", Administer, CORE_WRITE, () => RevokedBody,
        certificates::unrevoke, "certificate.unrevoke";
    /// List the certificate authorities that each member trusts.
    // Names files of issuers.
    AUTHORITIES: GET "/v1/authorities", Administer, CORE_READ, () => AuthoritiesBody, authorities::list;
    /// Change the certificate authorities that a member trusts.
    CHANGE_TRUST: POST "/v1/authorities/{id}", Administer, CORE_WRITE, TrustChange => Value,
        authorities::change, "authority.change";
    /// List the named API tokens, without their secrets.
    TOKENS: GET "/v1/tokens", View, CORE_READ, () => TokensBody, tokens::list;
    /// Create a named API token with a role.
    CREATE_TOKEN: POST "/v1/tokens", Administer, CORE_WRITE, CreateTokenBody => CreatedTokenBody,
        tokens::create, "token.create";
    /// Revoke a named API token.
    REVOKE_TOKEN: DELETE "/v1/tokens/{*name}", Administer, CORE_WRITE, () => Value, tokens::revoke, "token.revoke";

    // Members. With `plan=true`, a change needs only `View` and answers with a `MemberPlanBody`.
    /// List the members according to gossip.
    MEMBERS: GET "/v1/members", View, CORE_READ, () => MembersBody, cluster::members;
    /// List the members according to the Raft leader, with pending changes.
    MEMBERSHIP: GET "/v1/membership", View, CORE_READ, () => MembershipBody, members::list;
    /// Readmit a removed node, or set the role of a new one.
    ADD_MEMBER: POST "/v1/members/{id}", Manage, CORE_WRITE, () => MemberChangedBody | MemberPlanBody,
        members::add, "member.add";
    /// Remove a member from the cluster.
    // With `revoke=true`, it needs `Administer`.
    REMOVE_MEMBER: DELETE "/v1/members/{id}", Manage, CORE_WRITE, () => MemberChangedBody | MemberPlanBody,
        members::remove, "member.remove";
    /// Replace the lost data directory of a member by a new one.
    REPLACE_MEMBER: POST "/v1/members/{id}/replace", Manage, CORE_WRITE, () => MemberChangedBody | MemberPlanBody,
        members::replace, "member.replace";
    /// Make a member a voter.
    PROMOTE_MEMBER: POST "/v1/members/{id}/promote", Manage, CORE_WRITE, () => MemberChangedBody | MemberPlanBody,
        members::promote, "member.promote";
    /// Make a member an observer.
    DEMOTE_MEMBER: POST "/v1/members/{id}/demote", Manage, CORE_WRITE, () => MemberChangedBody | MemberPlanBody,
        members::demote, "member.demote";

    // Topics and partitions.
    /// List all topics.
    TOPICS: GET "/v1/topics", View, CORE_READ, () => TopicsBody, partitions::topics;
    /// Read or follow the replicas and leaders of one topic.
    TOPIC: GET "/v1/topics/{*name}", View, CORE_READ,
        () => AssignmentsBody as EVENT_STREAM[AssignmentEventBody, ErrorBody],
        assignment_watch::of_topic;
    /// Create a topic and place its partitions.
    CREATE_TOPIC: POST "/v1/topics", Manage, CORE_WRITE, NewTopicBody => CreatedTopicBody,
        partitions::create_topic, "topic.create";
    /// Change the partition count, replication factor or settings of a topic.
    CHANGE_TOPIC: PATCH "/v1/topics/{*name}", Manage, CORE_WRITE, ChangeTopicBody => ChangedBody,
        partitions::change_topic, "topic.change";
    /// Delete a topic with its partitions.
    DELETE_TOPIC: DELETE "/v1/topics/{*name}", Manage, CORE_WRITE, () => ChangedBody,
        partitions::delete_topic, "topic.delete";
    /// Read or follow the replicas and leaders of all partitions.
    ASSIGNMENTS: GET "/v1/assignments", View, CORE_READ,
        () => AssignmentsBody as EVENT_STREAM[AssignmentEventBody, ErrorBody],
        assignment_watch::all;
    /// List the last elections of replicas that were not in sync.
    UNCLEAN_ELECTIONS: GET "/v1/unclean-elections", View, CORE_READ, () => UncleanElectionsBody,
        |params| map_view(params, partitions::unclean_elections);
    /// Elect a replica that is not in sync, and lose the records that it lacks.
    ELECT_UNCLEAN: POST "/v1/unclean-elections", Manage, CORE_WRITE, () => ChangedBody,
        partitions::elect_unclean, "partition.elect-unclean";
    /// Ask the replicas of a partition where their data ends.
    POSITIONS: GET "/v1/positions", View, CORE_READ, () => PositionsBody, partitions::positions;
    /// Read the progress of the rebalance, and of all other copies of replicas.
    REBALANCE: GET "/v1/rebalance", View, CORE_READ, () => ProgressBody, partitions::rebalance;
    /// List the moves that a rebalance would make.
    PLAN_REBALANCE: GET "/v1/rebalance/plan", View, CORE_READ, () => SizedPlanBody, partitions::plan_rebalance;
    /// Plan and start a rebalance of partitions across nodes, or the move of one replica.
    START_REBALANCE: POST "/v1/rebalance", Manage, CORE_WRITE, () => SizedPlanBody,
        partitions::start_rebalance, "rebalance.start";
    /// Pause a running rebalance.
    PAUSE_REBALANCE: POST "/v1/rebalance/{id}/pause", Manage, CORE_WRITE, () => ChangedBody,
        |params| partitions::control_rebalance(params, RebalanceAction::Pause), "rebalance.pause";
    /// Continue a paused rebalance.
    RESUME_REBALANCE: POST "/v1/rebalance/{id}/resume", Manage, CORE_WRITE, () => ChangedBody,
        |params| partitions::control_rebalance(params, RebalanceAction::Resume), "rebalance.resume";
    /// Cancel a rebalance, and return its partitions to their earlier replicas.
    CANCEL_REBALANCE: POST "/v1/rebalance/{id}/cancel", Manage, CORE_WRITE, () => ChangedBody,
        |params| partitions::control_rebalance(params, RebalanceAction::Cancel), "rebalance.cancel";

    // Nodes.
    /// List the registered nodes, with their zones, weights and numbers of replicas.
    NODES: GET "/v1/nodes", View, CORE_READ, () => NodesBody, nodes::list;
    /// Set the share of a node in replicas and leaders.
    SET_WEIGHT: PUT "/v1/nodes/{id}/weight", Manage, CORE_WRITE, () => ChangedBody, nodes::set_weight, "node.weight";
    /// Restore the configured weight of a node.
    RESET_WEIGHT: DELETE "/v1/nodes/{id}/weight", Manage, CORE_WRITE, () => ChangedBody,
        nodes::reset_weight, "node.weight";
    /// Move leaderships away from a node, so that it is safe to stop.
    DRAIN: POST "/v1/nodes/{id}/drain", Manage, CORE_WRITE, () => DrainBody, drain::drain, "node.drain";
    /// Let a drained node lead again.
    RESUME: POST "/v1/nodes/{id}/resume", Manage, CORE_WRITE, () => ResumedBody, drain::resume, "node.resume";
    /// Read the shares of the active nodes in the hash ring.
    RING: GET "/v1/ring", View, CORE_READ, () => RingBody, nodes::ring;
    /// Draw the hash ring.
    RING_SVG: GET "/v1/ring.svg", View, CORE_READ, () => Raw as SVG, nodes::ring_svg;

    // States of the program.
    /// Make all replicas of a state leave out the command at which they have stopped.
    SKIP_COMMAND: POST "/v1/states/{name}", Administer, CORE_WRITE, () => ChangedStateBody, states::skip, "state.skip";
    /// Forget a state that no node runs any more.
    DELETE_STATE: DELETE "/v1/states/{name}", Administer, CORE_WRITE,
        () => ChangedStateBody, states::delete, "state.delete";
    /// Answer a query of a state that serves JSON.
    #[cfg(feature = "states")]
    QUERY_STATE: GET "/v1/states/{name}/query", ReadKeys, STATE_READ, () => StateAnswerBody,
        state_json::query, "key.read";
    /// Apply a command to a state that serves JSON.
    #[cfg(feature = "states")]
    PROPOSE_COMMAND: POST "/v1/states/{name}/commands", ChangeKeys, STATE_WRITE, Value => StateAnswerBody,
        state_json::propose, "key.state-command";

    // Records and consumer groups.
    /// Append records to a topic, each to the partition of its key.
    #[cfg(feature = "streams")]
    APPEND_RECORDS: POST "/v1/records/{*topic}", ChangeKeys, RECORD_APPEND, AppendBody => AppendedBody,
        records::append, "key.append-records";
    /// Read records of a partition from an offset or a time on, or wait for some (long poll).
    #[cfg(feature = "streams")]
    READ_RECORDS: GET "/v1/records/{*topic}", ReadKeys, RECORD_READ, () => RecordsBody, records::read, "key.read";
    /// Delete the records of a partition below an offset.
    #[cfg(feature = "streams")]
    DELETE_RECORDS: DELETE "/v1/records/{*topic}", ChangeKeys, SERVICE_WRITE, () => DeletedRecordsBody,
        records::delete, "records.delete";
    /// Read the offsets, the size, the leader and the lag of each partition of a topic.
    #[cfg(feature = "streams")]
    TOPIC_OFFSETS: GET "/v1/offsets/{*topic}", View, GROUP_READ, () => TopicOffsetsBody, topic_offsets::describe;
    /// List the consumer groups, with their members and lag.
    #[cfg(feature = "streams")]
    GROUPS: GET "/v1/groups", View, GROUP_READ, () => GroupsBody, groups::list;
    /// Read the members of a consumer group, and its offset and lag in each partition.
    #[cfg(feature = "streams")]
    GROUP: GET "/v1/groups/{*name}", View, GROUP_READ, () => GroupBody, groups::describe;
    /// Set the offsets of a consumer group without members.
    #[cfg(feature = "streams")]
    RESET_GROUP: POST "/v1/groups/{*name}", ChangeKeys, SERVICE_WRITE, () => ResetBody, groups::reset, "group.reset";
    /// Delete a consumer group without members, and its offsets.
    #[cfg(feature = "streams")]
    DELETE_GROUP: DELETE "/v1/groups/{*name}", ChangeKeys, SERVICE_WRITE,
        () => DeletedGroupBody, groups::delete, "group.delete";
    /// Stop a member of a consumer group, so that its partitions move to the others.
    #[cfg(feature = "streams")]
    EVICT_MEMBER: DELETE "/v1/group-members/{*name}", ChangeKeys, SERVICE_WRITE,
        () => EvictedBody, groups::evict, "group.evict";
    /// Delete many consumer groups without members, or their offsets in one topic.
    #[cfg(feature = "streams")]
    DELETE_GROUPS: DELETE "/v1/groups", ChangeKeys, GROUPS_DELETE,
        () => DeletedGroupsBody, groups::bulk::delete, "group.delete";

    // Keys.
    /// List a page of the keys with a prefix, and their values.
    KEYS: GET "/v1/kv", ReadKeys, CORE_READ, () => ListingBody, keys::list, "key.read";
    /// Read the value of a key.
    GET_KEY: GET "/v1/kv/{*key}", ReadKeys, CORE_READ, () => Raw as BYTES, keys::get, "key.read";
    /// Write a key, optionally with a condition or a lifetime.
    PUT_KEY: PUT "/v1/kv/{*key}", ChangeKeys, CORE_WRITE, Raw => ChangedBody, keys::put, "key.put";
    /// Delete the keys with a prefix.
    DELETE_KEYS: DELETE "/v1/kv", ChangeKeys, CORE_WRITE, () => DeletedKeysBody, txn::delete_prefix, "key.delete-range";
    /// Delete a key, optionally with a condition.
    DELETE_KEY: DELETE "/v1/kv/{*key}", ChangeKeys, CORE_WRITE, () => ChangedBody, keys::delete, "key.delete";
    /// Follow the keys with a prefix as server-sent events.
    WATCH: GET "/v1/watch", ReadKeys, CORE_READ, () => Raw as EVENT_STREAM[ListingBody, ChangesBody, ErrorBody],
        watch::keys, "key.read";
    /// Wait for changes of the keys with a prefix (long poll).
    POLL_CHANGES: GET "/v1/changes", ReadKeys, CORE_READ, () => PolledChangesBody, long_poll::changes, "key.read";
    /// Open a session, in which a repeated write is applied once.
    OPEN_SESSION: POST "/v1/sessions", Sessions, CORE_WRITE, () => SessionBody, keys::open_session, "session.open";
    /// Keep an unused session from expiring.
    RENEW_SESSION: POST "/v1/sessions/{id}", Sessions, CORE_WRITE, () => SessionBody,
        keys::renew_session, "session.renew";
    /// Close a session before it expires.
    CLOSE_SESSION: DELETE "/v1/sessions/{id}", Sessions, CORE_WRITE, () => SessionBody,
        keys::close_session, "session.close";
    /// Compare, read and write several keys atomically.
    TXN: POST "/v1/txn", Sessions, CORE_WRITE, TxnBody => TxnDoneBody, txn::run, "key.txn";

    // Leases, locks and elections.
    /// Create a lease for keys, locks and elections.
    GRANT_LEASE: POST "/v1/leases", Sessions, CORE_WRITE, () => LeaseIdBody, leases::grant, "lease.grant";
    /// Read the time to live of a lease, and its number of keys.
    LEASE: GET "/v1/leases/{id}", Sessions, CORE_READ, () => LeaseStateBody, leases::show;
    /// Restart the time to live of a lease.
    RENEW_LEASE: POST "/v1/leases/{id}", Sessions, CORE_WRITE, () => LeaseIdBody, leases::renew, "lease.renew";
    /// End a lease, which deletes its keys and releases its locks.
    REVOKE_LEASE: DELETE "/v1/leases/{id}", Sessions, CORE_WRITE, () => LeaseIdBody, leases::revoke, "lease.revoke";
    /// Take a lock or wait for it, and get its fencing token.
    LOCK: POST "/v1/locks/{*name}", ChangeKeys, CORE_WRITE, () => ContenderBody, locks::lock, "key.put";
    /// Read the fencing token of the holder of a lock.
    LOCK_HOLDER: GET "/v1/locks/{*name}", ReadKeys, CORE_READ, () => LockHolderBody, locks::holder, "key.read";
    /// Release a lock, or leave its queue.
    UNLOCK: DELETE "/v1/locks/{*name}", ChangeKeys, CORE_WRITE, () => ChangedBody, locks::unlock, "key.delete";
    /// Run for leader with a value, and get the fencing token once elected.
    CAMPAIGN: POST "/v1/elections/{*name}", ChangeKeys, CORE_WRITE, Raw => ContenderBody, locks::campaign, "key.put";
    /// Read or follow the leader of an election, or wait for another one (long poll).
    ELECTION_LEADER: GET "/v1/elections/{*name}", ReadKeys, CORE_READ,
        () => LockHolderBody as EVENT_STREAM[LockHolderBody, ErrorBody], locks::leader, "key.read";
    /// Give up the leadership or candidacy in an election.
    RESIGN: DELETE "/v1/elections/{*name}", ChangeKeys, CORE_WRITE, () => ChangedBody, locks::resign, "key.delete";
}
