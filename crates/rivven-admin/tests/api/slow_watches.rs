//! Watches whose readers stall, on a simulated node with little memory.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use cluster_rig::Rig;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, Full};
use hyper::{Method, Request, body::Body, header};
use rivven_admin::{AdminOptions, AdminService, AdminToken, TOKEN_BYTES};
use rivven_cluster::{TopicSpec, transport::admission::Admission};
use tokio::time::sleep;

use super::{Api, coordination::Caller, frame};

const MIB: usize = 1 << 20;

/// Time in which a node computes its budget again.
const BUDGET_INTERVAL: Duration = Duration::from_secs(11);

/// Starts a node whose budget has about 20 MiB.
async fn small_node() -> (Api, Admission) {
    let rig = Rig::simulated(1);
    rig.machine(1).set_memory(160 << 20);
    let cluster = rig.start_all().await.remove(0);
    let token = AdminToken::from_random([3; TOKEN_BYTES]);
    let options = AdminOptions {
        token: token.clone(),
        host_names: Vec::new(),
        metrics: None,
    };
    let admission = cluster.router().admission().clone();
    let api = Api {
        service: AdminService::new(cluster.clone(), options)
            .with_anonymous_access(rivven_cluster::AnonymousAccess::Read),
        cluster,
        token,
        rig,
    };
    (api, admission)
}

async fn watch(api: &Api, path: &str) -> impl Body<Data = Bytes, Error = Infallible> + Unpin + use<> {
    let request = Request::get(path)
        .header(header::HOST, "localhost")
        .header(header::ACCEPT, "text/event-stream");
    let request = request.body(Full::new(Bytes::new())).unwrap();
    api.service.handle(request).await.into_body()
}

/// Reads a watch up to its event `end`.
async fn rest(body: impl Body<Data = Bytes, Error = Infallible>) -> String {
    String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_oldest_snapshot_ends_when_the_replaced_values_exceed_the_budget() {
    let (api, admission) = small_node().await;
    let kv = api.cluster.kv();
    let overwrite = async || {
        let mut revision = 0;
        for key in 0..12 {
            revision = kv.put(format!("k/{key}"), vec![7; MIB / 4]).await.unwrap();
        }
        revision
    };
    let mut revision = overwrite().await;
    sleep(BUDGET_INTERVAL).await;
    let mut stalled = Vec::new();
    for _ in 0..3 {
        let mut body = watch(&api, "/v1/watch?prefix=k/").await;
        assert!(frame(&mut body).await.starts_with("event: snapshot"));
        stalled.push(body);
        revision = overwrite().await;
    }
    assert!((8 * MIB..admission.memory_limit()).contains(&admission.memory_used()));
    kv.compact(revision).await.unwrap();
    for (body, is_complete) in stalled.into_iter().zip([false, true, true]) {
        let text = rest(body).await;
        assert_eq!(text.contains(r#""more":false"#), is_complete);
        assert!(text.contains(r#"{"code":"compacted""#));
    }
    assert_eq!(admission.memory_used(), 0);
}

#[tokio::test(start_paused = true)]
async fn large_updates_wait_while_stalled_readers_have_the_share_of_their_caller() {
    let (api, admission) = small_node().await;
    let admin = Caller(&api, api.token.reveal());
    let lease = api.cluster.kv().grant_lease(Duration::from_hours(1)).await;
    let campaign = format!("POST /v1/elections/e?lease={}", lease.unwrap().0);
    admin.ok(&campaign, "v".repeat(MIB)).await;
    let revision = api.cluster.kv().put("large", vec![7; MIB]).await.unwrap();
    let mut sending = Vec::new();
    let mut waiting = Vec::new();
    for _ in 0..10 {
        let mut body = watch(&api, &format!("/v1/watch?prefix=large&from_revision={revision}")).await;
        match frame(&mut body).await.starts_with("event: changes") {
            true => sending.push(body),
            false => waiting.push(body),
        }
    }
    assert!(!sending.is_empty() && !waiting.is_empty());
    assert!((sending.len() * MIB..admission.memory_limit() / 2).contains(&admission.memory_used()));

    let mut small = watch(&api, "/v1/watch?prefix=small").await;
    assert!(frame(&mut small).await.starts_with("event: snapshot"));
    assert_eq!(api.ask(Method::GET, "/v1/kv/large", "").await.body.len(), MIB);
    let leaders = rest(watch(&api, "/v1/elections/e").await).await;
    assert!(leaders.contains(r#"{"code":"overloaded""#), "{leaders:.200}");

    drop(sending);
    for mut body in waiting {
        let change = format!("event: changes\nid: {revision}\n");
        assert!(frame(&mut body).await.starts_with(&change));
    }
    let mut leaders = watch(&api, "/v1/elections/e").await;
    assert!(frame(&mut leaders).await.starts_with("event: leader"));
    assert!(admission.memory_used() > 2 * MIB);
    drop(leaders);
    assert_eq!(admission.memory_used(), 0);
}

#[tokio::test(start_paused = true)]
async fn stalled_watches_of_assignments_count_their_map_once() {
    let (api, admission) = small_node().await;
    let topic = TopicSpec::new(100).replication_factor(1);
    api.cluster
        .partitions()
        .create_topic("orders", topic)
        .await
        .unwrap();
    sleep(BUDGET_INTERVAL).await;
    let mut first = watch(&api, "/v1/assignments").await;
    let mut second = watch(&api, "/v1/assignments").await;
    admission.set_memory_limit(0);
    assert!(first.frame().now_or_never().is_none());
    admission.set_memory_limit(MIB);
    for body in [&mut first, &mut second] {
        assert!(frame(body).await.starts_with("event: snapshot"));
        assert_eq!(admission.memory_used(), 640 + 100 * 128);
    }
    for body in [&mut first, &mut second] {
        assert!(body.frame().now_or_never().is_none());
    }
    assert_eq!(
        admission.memory_used(),
        0,
        "a watch that is up to date holds no old map"
    );
}
