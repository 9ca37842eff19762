//! Default quotas of clients, and the limits of sessions and leases.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cluster_rig::Rig;
use futures_util::future::try_join_all;
use rivven_cluster::{
    Consistency, Kv, ReadError, WriteError,
    identity::{Access, Principal, Rights},
    keys::{KvCommand, KvResponse, KvStore, Lifetime},
    monitoring::ProblemKind,
    raft::{self, keys::KvQuotas},
};

use super::{HOUR, Limit, keys::all_puts, shows};
use crate::operator::healthy_cluster;

/// Handle that acts for the client with this number.
fn of_client(number: usize, kv: &Kv) -> Kv {
    let principal = Principal {
        name: format!("client/{number}"),
        address: None,
        access: Access::ADMIN,
    };
    kv.on_behalf_of(Rights::of(Arc::new(principal)))
}

/// Fills the quota of one client, then the share of all clients, then the rest as a member. `add` adds up to 100 of
/// the `things`.
async fn fill(rig: &Rig, things: &str, add: impl AsyncFn(Kv, usize, usize) -> Result<(), WriteError>) {
    let kv = rig.node(1).kv();
    let [one, clients, all] =
        [" of one client", " of all clients", ""].map(|of| Limit::of(&format!("{things}{of}")));
    for used in (0..all.value).step_by(100) {
        let client = used / one.value;
        if used == one.value {
            one.refuses(add(of_client(0, &kv), used, 1).await);
        } else if used == clients.value {
            clients.refuses(add(of_client(client + 1, &kv), used, 1).await);
        }
        if used < clients.value {
            add(of_client(client, &kv), used, 100).await.unwrap();
        } else {
            add(kv.clone(), used, 100).await.unwrap();
        }
    }
    all.refuses(add(kv, all.value, 1).await);
    shows(rig, ProblemKind::StateNearlyFull, all.value, things).await;
}

/// Reaches the limit "sessions of one client".
/// Reaches the limit "sessions of all clients".
/// Reaches the limit "sessions".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn all_sessions_are_opened() {
    let rig = healthy_cluster(1).await;
    let open = async |kv: Kv, _, count| {
        try_join_all((0..count).map(|_| kv.open_session(HOUR)))
            .await
            .map(drop)
    };
    fill(&rig, "sessions", open).await;
}

/// Reaches the limit "leases of one client".
/// Reaches the limit "leases of all clients".
/// Reaches the limit "leases".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn all_leases_are_granted() {
    let rig = healthy_cluster(1).await;
    let grant = async |kv: Kv, _, count| {
        try_join_all((0..count).map(|_| kv.grant_lease(HOUR)))
            .await
            .map(drop)
    };
    fill(&rig, "leases", grant).await;
}

/// Reaches the limit "requests per second of one client to one node".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn a_request_beyond_the_rate_fails_if_it_cannot_wait() {
    let rig = healthy_cluster(1).await;
    let limit = Limit::of("requests per second of one client to one node");
    let kv = of_client(0, &rig.node(1).kv()).with_timeout(Duration::ZERO);
    // The simulated clock stands still meanwhile.
    for _ in 0..limit.value {
        kv.get("k", Consistency::Stale).await.unwrap();
    }
    match kv.get("k", Consistency::Stale).await {
        Err(ReadError::Raft(raft::ReadError::Refused(refusal))) => limit.is_named(&refusal.code, &refusal),
        other => panic!("{other:?}"),
    }
}

/// Executes the commands as a client with the default quotas, or as a member. The last one is a client's in any case,
/// and that client is refused one more key.
fn fill_store(limit: &Limit, commands: impl Iterator<Item = KvCommand>, as_member: bool) {
    let mut store = KvStore::new();
    let quotas = KvQuotas::default();
    let mut commands = commands.peekable();
    while let Some(command) = commands.next() {
        let response = if as_member && commands.peek().is_some() {
            store.execute(command)
        } else {
            store.execute_for("client/0", &quotas, command)
        };
        assert!(!response.is_refusal(), "{response:?}");
    }
    match store.execute_for("client/0", &quotas, KvCommand::put("more", "")) {
        KvResponse::Refused(refusal) => limit.is_named(&refusal.code, &refusal),
        other => panic!("{other:?}"),
    }
}

/// Reaches the limit "bytes of one client".
/// Reaches the limit "bytes of all".
#[test]
fn the_store_is_filled_with_bytes() {
    // With its key, each counts as 1 MiB. All share their memory.
    let value = Bytes::from(vec![7; (1 << 20) - 160 - 8]);
    for (name, as_member) in [("bytes of one client", false), ("bytes of all", true)] {
        let limit = Limit::of(name);
        let commands = (0..limit.value >> 20).map(|key| KvCommand::put(format!("{key:08}"), value.clone()));
        fill_store(&limit, commands, as_member);
    }
}

fn fill_with_keys(name: &str, as_member: bool) {
    let limit = Limit::of(name);
    let commands = all_puts(limit.value, Lifetime::Unlimited).map(KvCommand::Txn);
    fill_store(&limit, commands, as_member);
}

/// Reaches the limit "keys of one client".
#[test]
#[ignore = "`cargo xtask ci --long` runs it"]
fn a_client_fills_its_quota_of_keys() {
    fill_with_keys("keys of one client", false);
}

/// Reaches the limit "keys of all".
#[test]
#[ignore = "needs 3 GiB of memory; `cargo xtask ci --long` runs it"]
fn the_store_is_filled_with_keys() {
    fill_with_keys("keys of all", true);
}
