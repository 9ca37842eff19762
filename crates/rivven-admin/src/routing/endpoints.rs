//! Declaration of every endpoint. Routing, permissions, the audit log, the OpenAPI document and the client all read
//! this table.

use hyper::Method;
use rivven_cluster::{RebalanceAction, TrustChange};
use serde_json::Value;

use super::{endpoint::Endpoint, route::Route, schema::Described as _};
use crate::{
    access::permission::Permission,
    api::*,
    error::{BYTES, EVENT_STREAM, ErrorBody, JSON, TEXT},
    handlers::{
        Raw, authorities, certificates, cluster, drain, keys, map_view, members, nodes, page, partitions,
        quotas, snapshot, tokens, view, watch,
    },
    handlers::{assignment_watch, leases, locks, openapi, txn},
    health::{self, PROMETHEUS},
};

const HTML: &str = "text/html";
const SVG: &str = "image/svg+xml";

/// Makes an [`Endpoint`] for clients and a [`Route`] for the server from each row:
///
/// ```text
/// NAME: METHOD "path", permission, request body => answer body, handler, "action in the audit log";
/// ```
///
/// `()` stands for no body. The types of the handler must be those of its row. Only reads may omit the action.
/// [`Route::path`] explains the parameter of a path. The answer may be followed by other possible ones (`| Body`), and
/// by a media type other than JSON (`as BYTES`), with the data of its events (`as EVENT_STREAM[Body]`).
macro_rules! endpoints {
    (@option) => { None };
    (@option $value:expr) => { Some($value) };
    ($(
        $name:ident: $method:ident $path:literal, $permission:ident, $request:ty => $answer:ty $(| $other:ty)*
        $(as $media:ident $([$($event:ty),*])?)?, $handler:expr $(, $action:literal)?;
    )*) => {
        $(
            #[doc = concat!("`", stringify!($method), " ", $path, "`")]
            pub const $name: Endpoint<$answer, $request> = Endpoint::new(Method::$method, $path);
        )*

        pub(crate) static ROUTES: &[Route] = &[$(Route {
            name: stringify!($name),
            method: stringify!($method),
            path: $path,
            permission: Permission::$permission,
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
    PAGE: GET "/", Open, () => Raw as HTML, page::show;
    LIVEZ: GET "/livez", Open, () => Raw as TEXT, health::livez;
    LIVEZ_CHECK: GET "/livez/{*check}", Open, () => Raw as TEXT, health::livez;
    READYZ: GET "/readyz", Open, () => Raw as TEXT, health::readyz;
    READYZ_CHECK: GET "/readyz/{*check}", Open, () => Raw as TEXT, health::readyz;
    METRICS: GET "/metrics", Metrics, () => Raw as PROMETHEUS, health::scrape;
    OPENAPI: GET "/v1/openapi.json", Open, () => Raw as JSON, openapi;
    STATUS: GET "/v1/status", View, () => StatusBody as EVENT_STREAM[StatusBody], watch::status;
    HEALTH: GET "/v1/health", View, () => HealthBody, cluster::health;
    // Every node writes to its disk for it.
    DOCTOR: GET "/v1/doctor", Manage, () => DiagnosisBody, cluster::doctor;
    FEATURES: GET "/v1/features", View, () => FeaturesBody, cluster::features;
    FINALIZE_FEATURE: POST "/v1/features/{*name}", Manage, () => FinalizedBody,
        cluster::finalize_feature, "feature.finalize";
    TRANSFER_LEADER: POST "/v1/leader/transfer", Manage, () => TransferBody,
        drain::transfer_leader, "leader.transfer";
    SETTINGS: GET "/v1/settings", View, () => SettingsBody, |params| map_view(params, nodes::settings);
    CONFIGURE: PATCH "/v1/settings", Manage, ConfigureBody => ChangedBody, nodes::configure, "setting.change";
    QUOTAS: GET "/v1/quotas", View, () => QuotasBody, quotas::list;
    SNAPSHOT: GET "/v1/snapshot", Administer, () => Raw as BYTES, snapshot::save, "backup.read";
    REFOUNDINGS: GET "/v1/refoundings", View, () => RefoundingsBody, snapshot::refoundings;

    // Credentials.
    ROTATE_GOSSIP_KEYS: POST "/v1/gossip-keys", Administer, () => GossipKeysBody,
        cluster::rotate_gossip_keys, "gossip-key.rotate";
    JOIN_TOKENS: GET "/v1/join-tokens", View, () => JoinTokensBody, certificates::join_tokens;
    // Anyone who can create join tokens can impersonate any node.
    CREATE_JOIN_TOKEN: POST "/v1/join-tokens", Administer, MakeJoinTokenBody => JoinTokenBody,
        cluster::make_join_token, "join-token.create";
    REVOKE_JOIN_TOKEN: DELETE "/v1/join-tokens/{token}", Administer, () => Value,
        certificates::revoke_join_token, "join-token.revoke";
    CERTIFICATES: GET "/v1/certificates", View, () => CertificatesBody, certificates::list;
    REVOKE: POST "/v1/revocations", Administer, RevokeBody => RevokedBody,
        certificates::revoke, "certificate.revoke";
    UNREVOKE: DELETE "/v1/revocations/{id}", Administer, () => RevokedBody,
        certificates::unrevoke, "certificate.unrevoke";
    // Names files of issuers.
    AUTHORITIES: GET "/v1/authorities", Administer, () => AuthoritiesBody, authorities::list;
    CHANGE_TRUST: POST "/v1/authorities/{id}", Administer, TrustChange => Value,
        authorities::change, "authority.change";
    TOKENS: GET "/v1/tokens", View, () => TokensBody, tokens::list;
    CREATE_TOKEN: POST "/v1/tokens", Administer, CreateTokenBody => CreatedTokenBody,
        tokens::create, "token.create";
    REVOKE_TOKEN: DELETE "/v1/tokens/{*name}", Administer, () => Value, tokens::revoke, "token.revoke";

    // Members. With `plan=true`, a change needs only `View` and answers with a `MemberPlanBody`.
    MEMBERS: GET "/v1/members", View, () => MembersBody, cluster::members;
    MEMBERSHIP: GET "/v1/membership", View, () => MembershipBody, members::list;
    ADD_MEMBER: POST "/v1/members/{id}", Manage, () => MemberChangedBody | MemberPlanBody,
        members::add, "member.add";
    // With `revoke=true`, it needs `Administer`.
    REMOVE_MEMBER: DELETE "/v1/members/{id}", Manage, () => MemberChangedBody | MemberPlanBody,
        members::remove, "member.remove";
    REPLACE_MEMBER: POST "/v1/members/{id}/replace", Manage, () => MemberChangedBody | MemberPlanBody,
        members::replace, "member.replace";
    PROMOTE_MEMBER: POST "/v1/members/{id}/promote", Manage, () => MemberChangedBody | MemberPlanBody,
        members::promote, "member.promote";
    DEMOTE_MEMBER: POST "/v1/members/{id}/demote", Manage, () => MemberChangedBody | MemberPlanBody,
        members::demote, "member.demote";

    // Topics and partitions.
    TOPICS: GET "/v1/topics", View, () => TopicsBody, partitions::topics;
    TOPIC: GET "/v1/topics/{*name}", View, () => AssignmentsBody as EVENT_STREAM[AssignmentEventBody, ErrorBody],
        assignment_watch::of_topic;
    CREATE_TOPIC: POST "/v1/topics", Manage, CreateTopicBody => CreatedTopicBody,
        partitions::create_topic, "topic.create";
    CHANGE_TOPIC: PATCH "/v1/topics/{*name}", Manage, ChangeTopicBody => ChangedBody,
        partitions::change_topic, "topic.change";
    DELETE_TOPIC: DELETE "/v1/topics/{*name}", Manage, () => ChangedBody,
        partitions::delete_topic, "topic.delete";
    ASSIGNMENTS: GET "/v1/assignments", View, () => AssignmentsBody as EVENT_STREAM[AssignmentEventBody, ErrorBody],
        assignment_watch::all;
    UNCLEAN_ELECTIONS: GET "/v1/unclean-elections", View, () => UncleanElectionsBody,
        |params| map_view(params, partitions::unclean_elections);
    ELECT_UNCLEAN: POST "/v1/unclean-elections", Manage, () => ChangedBody,
        partitions::elect_unclean, "partition.elect-unclean";
    POSITIONS: GET "/v1/positions", View, () => PositionsBody, partitions::positions;
    REBALANCE: GET "/v1/rebalance", View, () => RebalanceBody, |_| view(partitions::rebalance);
    PLAN_REBALANCE: GET "/v1/rebalance/plan", View, () => PlanBody, partitions::plan_rebalance;
    START_REBALANCE: POST "/v1/rebalance", Manage, () => PlanBody,
        partitions::start_rebalance, "rebalance.start";
    PAUSE_REBALANCE: POST "/v1/rebalance/{id}/pause", Manage, () => ChangedBody,
        |params| partitions::control_rebalance(params, RebalanceAction::Pause), "rebalance.pause";
    RESUME_REBALANCE: POST "/v1/rebalance/{id}/resume", Manage, () => ChangedBody,
        |params| partitions::control_rebalance(params, RebalanceAction::Resume), "rebalance.resume";
    CANCEL_REBALANCE: POST "/v1/rebalance/{id}/cancel", Manage, () => ChangedBody,
        |params| partitions::control_rebalance(params, RebalanceAction::Cancel), "rebalance.cancel";

    // Nodes.
    NODES: GET "/v1/nodes", View, () => NodesBody, nodes::list;
    SET_WEIGHT: PUT "/v1/nodes/{id}/weight", Manage, () => ChangedBody, nodes::set_weight, "node.weight";
    RESET_WEIGHT: DELETE "/v1/nodes/{id}/weight", Manage, () => ChangedBody,
        nodes::reset_weight, "node.weight";
    DRAIN: POST "/v1/nodes/{id}/drain", Manage, () => DrainBody, drain::drain, "node.drain";
    RESUME: POST "/v1/nodes/{id}/resume", Manage, () => ResumedBody, drain::resume, "node.resume";
    RING: GET "/v1/ring", View, () => RingBody, nodes::ring;
    RING_SVG: GET "/v1/ring.svg", View, () => Raw as SVG, nodes::ring_svg;

    // Keys.
    KEYS: GET "/v1/kv", ReadKeys, () => ListingBody, keys::list, "key.read";
    GET_KEY: GET "/v1/kv/{*key}", ReadKeys, () => Raw as BYTES, keys::get, "key.read";
    PUT_KEY: PUT "/v1/kv/{*key}", ChangeKeys, Raw => ChangedBody, keys::put, "key.put";
    DELETE_KEYS: DELETE "/v1/kv", ChangeKeys, () => DeletedKeysBody, txn::delete_prefix, "key.delete-range";
    DELETE_KEY: DELETE "/v1/kv/{*key}", ChangeKeys, () => ChangedBody, keys::delete, "key.delete";
    WATCH: GET "/v1/watch", ReadKeys, () => Raw as EVENT_STREAM[ListingBody, ChangesBody, ErrorBody],
        watch::keys, "key.read";
    OPEN_SESSION: POST "/v1/sessions", Sessions, () => SessionBody, keys::open_session, "session.open";
    RENEW_SESSION: POST "/v1/sessions/{id}", Sessions, () => SessionBody,
        keys::renew_session, "session.renew";
    CLOSE_SESSION: DELETE "/v1/sessions/{id}", Sessions, () => SessionBody,
        keys::close_session, "session.close";
    TXN: POST "/v1/txn", Sessions, TxnBody => TxnDoneBody, txn::run, "key.txn";

    // Leases, locks and elections.
    GRANT_LEASE: POST "/v1/leases", Sessions, () => LeaseIdBody, leases::grant, "lease.grant";
    LEASE: GET "/v1/leases/{id}", Sessions, () => LeaseStateBody, leases::show;
    RENEW_LEASE: POST "/v1/leases/{id}", Sessions, () => LeaseIdBody, leases::renew, "lease.renew";
    REVOKE_LEASE: DELETE "/v1/leases/{id}", Sessions, () => LeaseIdBody, leases::revoke, "lease.revoke";
    LOCK: POST "/v1/locks/{*name}", ChangeKeys, () => ContenderBody, locks::lock, "key.put";
    LOCK_HOLDER: GET "/v1/locks/{*name}", ReadKeys, () => LockHolderBody, locks::holder, "key.read";
    UNLOCK: DELETE "/v1/locks/{*name}", ChangeKeys, () => ChangedBody, locks::unlock, "key.delete";
    CAMPAIGN: POST "/v1/elections/{*name}", ChangeKeys, Raw => ContenderBody, locks::campaign, "key.put";
    ELECTION_LEADER: GET "/v1/elections/{*name}", ReadKeys,
        () => LockHolderBody as EVENT_STREAM[LockHolderBody, ErrorBody], locks::leader, "key.read";
    RESIGN: DELETE "/v1/elections/{*name}", ChangeKeys, () => ChangedBody, locks::resign, "key.delete";
}
