//! Tests of joining over real connections.

use std::{
    net::Ipv4Addr,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use rivven_crypto::SigningKey;
use rivven_transport_pki::{
    identity::{CertificateName, Validity},
    internal::{WallClock, make as make_request, unchecked},
    join::{
        Join, JoinRequest, JoinToken, KeyHash, MemoryLedger, TokenId, TokenLedger, TokenRefusal, TokenSpec,
    },
};
use rivven_transport_rpc::{CallCtx, MethodSpec, Router, Transport};
use rivven_transport_seal::datagram::GossipKey;
use rivven_types::{ClusterId, NodeId, PeerAddr};
use tokio::time::Instant;

use crate::{
    Method, Rejection,
    identity::{
        CA_FILE, CERT_FILE, CertificateAuthority, GOSSIP_KEY_FILE, KEY_FILE, Label, NodeIdentity, NodeName,
        SanTemplate, Subject,
    },
    issuer::{Issuer, Renew},
    join::join,
    quic::{JoinCallError, Lookups, call_issuer},
    tests::{self, Echo, Events, echo, from_issued, identity, quic},
};

const TIMEOUT: Duration = Duration::from_secs(20);

fn authority(cluster: u8) -> CertificateAuthority {
    CertificateAuthority::generate(ClusterId::from_bytes([cluster; 16])).unwrap()
}

fn hour() -> Validity {
    Validity::from_now(Duration::from_hours(1))
}

fn now_s() -> u64 {
    WallClock::now().as_secs()
}

fn copy(ca: &CertificateAuthority) -> CertificateAuthority {
    CertificateAuthority::from_pem(ca.cert_pem(), &ca.key_pem()).unwrap()
}

fn member(identity: NodeIdentity, router: &Router) -> Transport {
    let settings = quic(identity).bind((Ipv4Addr::LOCALHOST, 0).into());
    settings.router(router.clone()).start().unwrap()
}

/// Cluster with one node, which is an issuer.
struct Cluster {
    ca: CertificateAuthority,
    ledger: Arc<MemoryLedger>,
    transport: Transport,
    router: Router,
    dir: tempfile::TempDir,
}

impl Cluster {
    fn new() -> Self {
        let ca = authority(1);
        let ledger = Arc::new(MemoryLedger::new());
        let this = Self::with_ledger(ca, Arc::clone(&ledger) as _);
        Self { ledger, ..this }
    }

    fn with_ledger(ca: CertificateAuthority, ledger: Arc<dyn TokenLedger>) -> Self {
        let identity = identity(&ca, 1);
        let router = tests::router(&Events::default());
        let transport = member(identity.clone(), &router);
        Issuer::new(copy(&ca))
            .admit(ledger, identity.into(), Some(GossipKey::from_bytes([9; 32])))
            .serve(&router);
        Self {
            ca,
            ledger: Arc::default(),
            transport,
            router,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn addr(&self) -> PeerAddr {
        self.transport.local_addr().unwrap().into()
    }

    /// Creates a token that is not in the ledger.
    fn unknown(&self, node: NodeId, addresses: Vec<PeerAddr>) -> JoinToken {
        let spec = TokenSpec {
            cluster: self.ca.cluster(),
            authority: self.ca.fingerprint(),
            node,
            expires_s: now_s() + 600,
            addresses,
        };
        JoinToken::generate(spec).unwrap()
    }

    fn token(&self, node: NodeId) -> JoinToken {
        let token = self.unknown(node, vec![self.addr()]);
        self.ledger.issue(token.id(), node, token.expires_s()).unwrap();
        token
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn refused(&self, token: &JoinToken) -> String {
        let error = join(token, &self.dir("refused"), TIMEOUT).await.unwrap_err();
        assert!(!self.dir("refused").join(CERT_FILE).exists());
        error.code().to_owned()
    }
}

/// Joins with the given signing request.
async fn ask(cluster: &Cluster, token: &JoinToken, request: Vec<u8>) -> Result<(), JoinCallError> {
    let asked = JoinRequest {
        node: token.node(),
        secret: token.secret().clone(),
        request,
    };
    let body = postcard::to_vec(&asked).unwrap();
    let until = Instant::now() + TIMEOUT;
    call_issuer(
        (&cluster.addr(), &Lookups::default()),
        token.authority(),
        MethodSpec::of::<Join>(),
        &body,
        until,
    )
    .await
    .map(drop)
}

fn code(error: &JoinCallError) -> &str {
    match error {
        JoinCallError::Rejected(rejection) => &rejection.code,
        JoinCallError::Unreachable(cause)
        | JoinCallError::Interrupted(cause)
        | JoinCallError::Untrusted(cause) => cause,
    }
}

#[tokio::test]
async fn joining_creates_a_complete_directory_for_a_member() {
    let cluster = Cluster::new();
    let dir = cluster.dir("node-4");
    join(&cluster.token(4), &dir, TIMEOUT).await.unwrap();
    let identity = NodeIdentity::load(&dir).unwrap();
    assert_eq!((identity.cluster(), identity.node()), (cluster.ca.cluster(), 4));
    let gossip_key = GossipKey::load(&dir.join(GOSSIP_KEY_FILE)).unwrap();
    assert_eq!(gossip_key.to_text(), GossipKey::from_bytes([9; 32]).to_text());
    let four = member(identity, &Router::new());
    four.set_address(1, cluster.addr());
    assert_eq!(echo(&four, 1, CallCtx::timeout(TIMEOUT)).await.unwrap().0, 4);
    // A complete directory is never overwritten.
    let error = join(&cluster.token(4), &dir, TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), "identity-exists", "{error}");
}

#[tokio::test]
async fn each_kind_of_invalid_token_is_refused_with_its_own_code() {
    let cluster = Cluster::new();
    let unissued = cluster.unknown(4, vec![cluster.addr()]);
    assert_eq!(cluster.refused(&unissued).await, "join-token-unknown");
    let late = cluster.unknown(4, vec![cluster.addr()]);
    cluster.ledger.issue(late.id(), 4, now_s() + 1).unwrap();
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    assert_eq!(cluster.refused(&late).await, "join-token-expired");
    let others = cluster.unknown(4, vec![cluster.addr()]);
    cluster.ledger.issue(others.id(), 5, now_s() + 600).unwrap();
    assert_eq!(cluster.refused(&others).await, "join-token-other-node");
    let token = cluster.token(4);
    join(&token, &cluster.dir("first"), TIMEOUT).await.unwrap();
    assert_eq!(cluster.refused(&token).await, "join-token-used");
}

/// Starts a false issuer, and counts the join requests it receives.
fn impostor(identity: NodeIdentity) -> (Transport, Arc<Mutex<u32>>) {
    let heard = Arc::new(Mutex::new(0));
    let router = Router::new();
    let counted = Arc::clone(&heard);
    router.register::<Join, _, _>(move |_, _| {
        *counted.lock().unwrap() += 1;
        async move { Err(Rejection::new("caught", "")) }
    });
    (member(identity, &router), heard)
}

#[tokio::test]
async fn the_secret_is_not_sent_to_a_server_of_another_authority() {
    let cluster = Cluster::new();
    let foreign = authority(1);
    let both = format!("{}{}", foreign.cert_pem(), cluster.ca.cert_pem());
    let of_foreign = foreign.issue(1).unwrap();
    let name = CertificateName {
        cluster: cluster.ca.cluster(),
        subject: Subject::Client(Label::new("app").unwrap()),
    };
    let client = cluster.ca.issue_as(name.clone(), hour()).unwrap();
    let ended = Validity {
        not_before: Duration::from_secs(1_000),
        not_after: Duration::from_secs(2_000),
    };
    let node = NodeName {
        cluster: cluster.ca.cluster(),
        node: 1,
    };
    let expired = cluster.ca.issue_as(node, ended).unwrap();
    for identity in [
        from_issued(&foreign, &of_foreign),
        // Presents the right authority, which has not signed its certificate.
        NodeIdentity::from_pem(&both, of_foreign.cert_pem(), of_foreign.key_pem()).unwrap(),
        // Certified by the right authority, but not a member, or expired.
        unchecked(name, cluster.ca.cert_pem(), &client).unwrap(),
        unchecked(node, cluster.ca.cert_pem(), &expired).unwrap(),
    ] {
        let (transport, heard) = impostor(identity);
        let token = cluster.unknown(4, vec![transport.local_addr().unwrap().into()]);
        let error = join(&token, &cluster.dir("node-4"), TIMEOUT).await.unwrap_err();
        assert_eq!(error.code(), "join-other-authority", "{error}");
        assert_eq!(*heard.lock().unwrap(), 0);
    }
    // Tokens of another cluster are refused here.
    let spec = TokenSpec {
        cluster: ClusterId::from_bytes([2; 16]),
        authority: authority(2).fingerprint(),
        node: 4,
        expires_s: now_s() + 600,
        addresses: vec![cluster.addr()],
    };
    let other = JoinToken::generate(spec).unwrap();
    assert_eq!(cluster.refused(&other).await, "join-other-authority");
    // The key created for the failed attempts is used by the successful one.
    join(&cluster.token(4), &cluster.dir("node-4"), TIMEOUT)
        .await
        .unwrap();
}

#[tokio::test]
async fn of_two_nodes_with_the_same_token_one_joins() {
    let cluster = Cluster::new();
    for round in 0..2 {
        let token = cluster.token(4);
        let dirs = ["a", "b", "c"].map(|name| cluster.dir(&format!("{name}-{round}")));
        let joins = dirs.iter().map(|dir| join(&token, dir, TIMEOUT));
        let outcomes = futures_util::future::join_all(joins).await;
        let refused = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let codes: Vec<_> = refused.map(|error| error.code().to_owned()).collect();
        assert_eq!(codes, ["join-token-used"; 2], "{outcomes:?}");
    }
}

#[tokio::test]
async fn a_refused_request_does_not_spend_the_token() {
    let cluster = Cluster::new();
    let token = cluster.token(4);
    let error = ask(&cluster, &token, vec![1, 2, 3]).await.unwrap_err();
    assert_eq!(code(&error), "bad-certificate-request");
    let error = ask(&cluster, &token, vec![0; Join::MAX_REQUEST])
        .await
        .unwrap_err();
    assert_eq!(code(&error), "request-too-large");
    join(&token, &cluster.dir("node-4"), TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn after_a_lost_answer_the_same_directory_can_use_the_token_again() {
    let cluster = Cluster::new();
    let token = cluster.token(4);
    let dir = cluster.dir("node-4");
    let absent = cluster.unknown(4, vec!["127.0.0.1:9".parse().unwrap()]);
    let error = join(&absent, &dir, Duration::from_millis(300)).await.unwrap_err();
    assert_eq!(error.code(), "join-unreachable", "{error}");
    // The key exists; the answer to its first request is lost.
    let key = SigningKey::from_pem(&std::fs::read_to_string(dir.join(KEY_FILE)).unwrap()).unwrap();
    ask(&cluster, &token, make_request(&key).unwrap()).await.unwrap();
    assert_eq!(cluster.refused(&token).await, "join-token-used");
    join(&token, &dir, TIMEOUT).await.unwrap();
    assert_eq!(NodeIdentity::load(&dir).unwrap().node(), 4);
    assert!(dir.join(CA_FILE).exists());
}

/// Ledger that is unavailable for the first two requests.
struct Recovering(MemoryLedger, AtomicU32);

impl TokenLedger for Recovering {
    fn consume(&self, token: TokenId, node: NodeId, key: KeyHash) -> BoxFuture<'_, Result<(), TokenRefusal>> {
        if self.1.fetch_add(1, Ordering::Relaxed) < 2 {
            let cause = "no leader".into();
            return async move { Err(TokenRefusal::Unavailable { cause }) }.boxed();
        }
        self.0.consume(token, node, key)
    }
}

#[tokio::test]
async fn joining_retries_while_the_issuer_is_temporarily_unavailable() {
    let ledger = Arc::new(Recovering(MemoryLedger::new(), AtomicU32::new(0)));
    let cluster = Cluster::with_ledger(authority(1), Arc::clone(&ledger) as _);
    let token = cluster.unknown(4, vec![cluster.addr()]);
    ledger.0.issue(token.id(), 4, token.expires_s()).unwrap();
    join(&token, &cluster.dir("node-4"), TIMEOUT).await.unwrap();
    assert_eq!(ledger.1.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn joining_tries_the_next_address_if_one_does_not_answer() {
    let ledger = Arc::new(MemoryLedger::new());
    let cluster = Cluster::with_ledger(authority(1), Arc::clone(&ledger) as _);
    let absent = "127.0.0.1:9".parse().unwrap();
    let token = cluster.unknown(4, vec![absent, cluster.addr()]);
    ledger.issue(token.id(), 4, token.expires_s()).unwrap();
    join(&token, &cluster.dir("node-4"), TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn after_several_wrong_tokens_requests_are_refused_unread() {
    let cluster = Cluster::new();
    let key = SigningKey::generate().unwrap();
    let mut codes = Vec::new();
    for _ in 0..8 {
        let wrong = cluster.unknown(4, vec![cluster.addr()]);
        let error = ask(&cluster, &wrong, make_request(&key).unwrap())
            .await
            .unwrap_err();
        codes.push(code(&error).to_owned());
    }
    let (read, unread) = codes.split_at(5);
    assert!(read.iter().all(|code| code == "join-token-unknown"), "{codes:?}");
    assert!(
        unread.iter().all(|code| code.contains("wait a minute")),
        "{codes:?}"
    );
    // Calls of members are not limited.
    let own = echo(&cluster.transport, 1, CallCtx::timeout(TIMEOUT)).await;
    assert_eq!(own.unwrap().0, 1);
}

#[tokio::test]
async fn a_caller_without_a_certificate_can_only_join_and_only_if_that_is_served() {
    let cluster = Cluster::new();
    let pin = cluster.ca.fingerprint();
    let until = || Instant::now() + TIMEOUT;
    let greeted = call_issuer(
        (&cluster.addr(), &Lookups::default()),
        &pin,
        MethodSpec::of::<Echo>(),
        &[],
        until(),
    )
    .await;
    assert_eq!(code(&greeted.unwrap_err()), "certificate-required");
    let renew = MethodSpec::of::<Renew>();
    let renewed = call_issuer((&cluster.addr(), &Lookups::default()), &pin, renew, &[], until()).await;
    assert_eq!(code(&renewed.unwrap_err()), "certificate-required");
    // The caller is not registered as a peer.
    assert_eq!(cluster.transport.peer(0), None);
    cluster.router.clear();
    let token = cluster.token(4);
    let error = join(&token, &cluster.dir("node-4"), Duration::from_millis(300))
        .await
        .unwrap_err();
    assert_eq!(error.code(), "join-unreachable", "{error}");
    assert!(error.to_string().contains("issues no certificates"), "{error}");
}

#[tokio::test]
async fn members_renew_and_do_not_join() {
    let cluster = Cluster::new();
    let asked = JoinRequest {
        node: 4,
        secret: cluster.token(4).secret().clone(),
        request: make_request(&SigningKey::generate().unwrap()).unwrap(),
    };
    assert!(!format!("{asked:?}").contains("secret: ["), "{asked:?}");
    let two = member(identity(&cluster.ca, 2), &Router::new());
    two.set_address(1, cluster.addr());
    let error = two
        .call::<Join>(1, &asked, CallCtx::timeout(TIMEOUT))
        .await
        .unwrap_err();
    assert_eq!(error.code(), "role-not-allowed", "{error}");
}

#[tokio::test]
async fn joining_works_with_another_name_template() {
    let template: SanTemplate = "spiffe://example.org/{cluster}/{role}/{id}".parse().unwrap();
    let ca = authority(1).with_template(template.clone());
    let issued = ca.issue(1).unwrap();
    let identity =
        NodeIdentity::from_pem_with(ca.cert_pem(), issued.cert_pem(), issued.key_pem(), &template).unwrap();
    let ledger = Arc::new(MemoryLedger::new());
    let router = Router::new();
    let transport = member(identity.clone(), &router);
    Issuer::new(copy(&ca).with_template(template.clone()))
        .admit(Arc::clone(&ledger) as _, identity.into(), None)
        .serve(&router);
    let spec = TokenSpec {
        cluster: ca.cluster(),
        authority: ca.fingerprint(),
        node: 4,
        expires_s: now_s() + 600,
        addresses: vec![transport.local_addr().unwrap().into()],
    };
    let token = JoinToken::generate(spec).unwrap();
    ledger.issue(token.id(), 4, token.expires_s()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    join(&token, dir.path(), TIMEOUT).await.unwrap();
    assert_eq!(
        NodeIdentity::load_as(dir.path(), &template, &crate::Provider::default())
            .unwrap()
            .node(),
        4
    );
    assert!(!dir.path().join(GOSSIP_KEY_FILE).exists());
}
