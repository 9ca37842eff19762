//! Tests of a program that embeds a node: its own recorder, its own server, and its own methods.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use axum::{Router, body::Body};
use cluster_rig::Rig;
use http_body_util::BodyExt as _;
use hyper::Request;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use rivven_admin::{AdminToken, HealthService, TOKEN_BYTES};
use rivven_cluster::{
    configuration::AuditTarget,
    identity::{Access, AccessRole, KeyGrant, Principal, Rights, Role},
    transport::{self, CallCtx},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tower_service::Service as _;

#[path = "embedded/pictures.rs"]
mod pictures;
#[path = "embedded/serve.rs"]
mod serve;

const LIMIT: Duration = Duration::from_secs(60);

/// Recorder of another program. Series are named like `name label=value`; histograms have no value.
#[derive(Clone, Default)]
struct OwnRecorder(Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>);

impl OwnRecorder {
    fn series(&self, name: String) -> Arc<AtomicU64> {
        Arc::clone(self.0.lock().unwrap().entry(name).or_default())
    }

    fn of(&self, key: &Key) -> Arc<AtomicU64> {
        let labels = key
            .labels()
            .map(|label| format!(" {}={}", label.key(), label.value()));
        self.series(labels.fold(key.name().to_owned(), |name, label| name + &label))
    }

    async fn reaches(&self, name: &str, expected: f64) {
        let value = || Some(self.0.lock().unwrap().get(name)?.load(Ordering::Relaxed));
        let reached = async {
            while value() != Some(expected.to_bits()) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(timeout(LIMIT, reached).await.is_ok(), "{name} is not {expected}");
    }
}

impl Recorder for OwnRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.of(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.of(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.series(format!("{}_bucket", key.name()));
        Histogram::noop()
    }
}

/// Status and body of the answer to a request such as `GET /admin/livez`.
async fn ask(router: &mut Router, request: &str, token: Option<&AdminToken>) -> (u16, String) {
    let (method, path) = request.split_once(' ').unwrap();
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "shop.example");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {}", token.reveal()));
    }
    let response = router
        .call(request.body(Body::from("hello")).unwrap())
        .await
        .unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.into()).unwrap())
}

#[tokio::test]
async fn a_program_serves_the_api_and_records_every_series_of_the_alerts() {
    let rig = Rig::new(1);
    let mut config = rig.config(1);
    // A folder in place of the audit log is a problem of the node.
    let audit = rig.path().join("audit.log");
    std::fs::create_dir(&audit).unwrap();
    (config.audit.target, config.audit.file) = (Some(AuditTarget::File), Some(audit.clone()));
    config.audit.keys = Some(true);
    let recorder = OwnRecorder::default();
    let token = AdminToken::from_random([3; TOKEN_BYTES]);
    let mut tasks = JoinSet::new();
    let started = serve::start(config, token.clone(), recorder.clone(), &mut tasks);
    let (cluster, router) = started.await.unwrap();
    cluster.wait_ready(LIMIT).await.unwrap();

    let mut router = router.nest_service("/health", HealthService::new(cluster.clone()));
    for (request, token, status, text) in [
        (
            "PUT /admin/v1/kv/a%2Fb?if_revision=0",
            Some(&token),
            200,
            "revision",
        ),
        ("GET /admin/v1/kv/a/b", Some(&token), 200, "hello"),
        ("GET /admin/v1/kv/a/b", None, 401, "token-missing"),
        ("GET /admin/", None, 200, "<!doctype html>"),
        ("GET /admin/v1/openapi.json", None, 200, "/v1/txn"),
        ("GET /health/livez", None, 200, "livez check passed"),
    ] {
        let answer = ask(&mut router, request, token).await;
        assert!(
            answer.0 == status && answer.1.contains(text),
            "{request}: {answer:?}"
        );
    }

    let problem = "rivven_node_problem code=audit-failed";
    recorder.reaches(problem, 1.0).await;
    recorder.reaches("rivven_node_ready", 1.0).await;
    let recorded = recorder.0.lock().unwrap().clone();
    let recorded: BTreeSet<_> = recorded
        .keys()
        .filter_map(|name| name.split(' ').next())
        .collect();
    let alerts = include_str!("../../../docs/monitoring/alerts.yml");
    // This program stores no records. The tests of `rivven-node` check the other alerts.
    let (alerts, _) = alerts.split_once("name: rivven-streams").unwrap();
    let words = alerts.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    let used: BTreeSet<_> = words.filter(|word| word.starts_with("rivven_")).collect();
    let missing: Vec<_> = used.difference(&recorded).collect();
    assert!(used.len() >= 15 && missing.is_empty(), "{missing:?} of {used:?}");

    std::fs::remove_dir(&audit).unwrap();
    ask(&mut router, "DELETE /admin/v1/kv/a/b", Some(&token)).await;
    recorder.reaches(problem, 0.0).await;
    cluster.kill().await;
}

#[tokio::test]
async fn a_declared_method_serves_a_client_only_what_its_grant_covers() {
    let router = transport::Router::new();
    router.register::<pictures::Picture, _, _>(async |_, name| Ok(name.into_bytes()));
    let grant = KeyGrant {
        prefix: "pictures/cat/".to_owned(),
        may_write: false,
    };
    let client = Arc::new(Principal {
        name: "client/app".to_owned(),
        address: None,
        access: Access::new(AccessRole::Client, vec![grant]).unwrap(),
    });
    let ask = async |name: &str| {
        let caller = transport::Caller {
            peer: transport::PeerIdentity {
                node: 1,
                instance: transport::InstanceId::from_bytes([1; 16]),
                boot_epoch: transport::BootEpoch(1),
            },
            role: Some(Role::Client),
            deadline: CallCtx::timeout(Duration::from_secs(5)).deadline,
            trace: None,
            rights: Rights::of(Arc::clone(&client)),
        };
        let body = postcard::to_vec(name).unwrap().into();
        router
            .dispatch(caller, <pictures::Picture as transport::Method>::ID, body)
            .await
    };
    assert!(ask("cat").await.unwrap().ends_with(b"cat"));
    assert_eq!(ask("dog").await.unwrap_err().code, "not-granted");
}
