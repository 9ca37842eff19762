//! Appends and reads, and their errors.

use std::time::Duration;

use futures_util::future::join_all;
use rivven_cluster::{
    Client, ClientConfig, Outcome, Position, TopicSpec,
    identity::{self, KeyGrant, KeyGrants, Label, SanTemplate},
};
use rivven_log::{LogClient, LogError, MAX_RECORD_BYTES, PartitionLog, Reader, RestoredEpochs, Sequence};
use tokio::time::{sleep, timeout};

use crate::nodes::{LogNodes, TIMEOUT, append, check, record, until};

fn code<T>(result: Result<T, LogError>) -> String {
    let error = result.err().unwrap();
    assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    error.code().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_stored_once_and_in_order_through_the_death_of_the_leader() {
    let mut rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    let batch = (
        Sequence {
            producer: 7,
            number: 0,
        },
        [record(0), record(1)],
    );
    assert_eq!(log.append_numbered(batch.0, batch.1.clone()).await.unwrap(), 0);
    let [leader, follower, _] = rig.whole(2).await;
    let on_node = LogClient::from(rig.node(follower))
        .partition("log", 0)
        .await
        .unwrap();
    let mut tail = on_node.follow(2);
    let reader = async {
        for offset in 2..400 {
            assert!(tail.next().await.unwrap().value == record(offset));
        }
    };
    let killer = async {
        until("half is written", || {
            rig.replica(leader).filter(|of| of.offsets.end > 200)
        })
        .await;
        rig.kill(leader).await;
    };
    tokio::join!(append(&log, 2..400), reader, killer);
    assert_eq!(
        on_node.append_numbered(batch.0, batch.1).await.unwrap(),
        0,
        "the new leader knows it"
    );

    rig.boot(leader).await;
    rig.whole(400).await;
    let copied = rig.stores[&leader]
        .disk
        .written
        .load(std::sync::atomic::Ordering::SeqCst);
    // Its last batch may have been truncated, and copied again.
    assert!(
        copied <= 210 * 10_100,
        "{copied} bytes are more than the difference"
    );
    check(&log, 0..400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_appends_share_batches_and_more_readers_than_calls_leave_room_for_them() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    let readers = join_all((0..400).map(|_| log.read(0, 0, TIMEOUT)));
    let writers = async {
        assert!(
            log.read(0, 0, Duration::from_millis(300))
                .await
                .unwrap()
                .records
                .is_empty()
        );
        join_all((0..2_000).map(|number| log.append(number.to_string()))).await
    };
    let (reads, offsets) = tokio::join!(readers, writers);
    assert!(reads.into_iter().all(|read| read.unwrap().records[0].offset == 0));
    let records = log.read(0, usize::MAX, Duration::ZERO).await.unwrap().records;
    assert_eq!(records.len(), 2_000);
    for (number, offset) in offsets.into_iter().enumerate() {
        assert_eq!(
            records[usize::try_from(offset.unwrap()).unwrap()].value,
            number.to_string()
        );
    }
    let written = rig.stores[&1]
        .disk
        .written
        .load(std::sync::atomic::Ordering::SeqCst);
    assert!(
        written < 2_000 * 30,
        "{written} bytes: each record has a batch of its own"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_readers_with_a_handle_each_leave_slots_for_appends_and_keys() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    let mut readers = Vec::new();
    for _ in 0..400 {
        readers.push(LogClient::from(&rig.client).partition("log", 0).await.unwrap());
    }
    let reads = join_all(readers.iter().map(|log| log.read(0, 0, TIMEOUT)));
    let (reads, ()) = tokio::join!(reads, write_beside_readers(&rig, &log));
    assert!(reads.into_iter().all(|read| read.unwrap().records.len() == 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_readers_on_a_node_leave_slots_for_its_replication() {
    let rig = LogNodes::start(2).await;
    let node = rig.any();
    let partitions = rig.any().partitions();
    let spec = TopicSpec::new(2)
        .replication_factor(2)
        .setting("min-in-sync-replicas", "2");
    partitions.create_topic("both", spec).await.unwrap();
    let led_by = |id| {
        (0..2).find(|number| {
            partitions
                .leader("both", *number)
                .is_ok_and(|leader| leader.node == id)
        })
    };
    let (own, other) = until("each node leads a partition", || led_by(1).zip(led_by(2))).await;
    let open = async |number| LogClient::from(node).partition("both", number).await.unwrap();
    let readers = join_all((0..300).map(|_| open(other))).await;
    let log = open(own).await;
    log.append("before").await.unwrap();
    tokio::select! {
        biased;
        _ = join_all(readers.iter().map(|log| log.read(0, 0, TIMEOUT))) => panic!("the readers have ended"),
        () = write_beside_readers(&rig, &log) => {}
    }
}

/// Writes a key and a record, in less time than an idle read waits at the leader.
async fn write_beside_readers(rig: &LogNodes, log: &PartitionLog) {
    sleep(Duration::from_secs(1)).await;
    let writes = async {
        rig.client.kv().put("key", "value").await.unwrap();
        log.append("first").await.unwrap();
    };
    timeout(Duration::from_secs(7), writes).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_and_missing_permissions_get_clear_errors() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    let logs = LogClient::from(&rig.client);
    assert_eq!(
        code(log.append(vec![0; MAX_RECORD_BYTES + 1]).await),
        "records-too-large"
    );
    assert_eq!(code(log.append_all(Vec::<String>::new()).await), "invalid-append");
    assert_eq!(log.append(vec![1; MAX_RECORD_BYTES]).await.unwrap(), 0);
    assert_eq!(log.append("").await.unwrap(), 1);
    assert_eq!(
        log.read(0, 0, Duration::ZERO).await.unwrap().records[0]
            .value
            .len(),
        MAX_RECORD_BYTES
    );
    for offset in [3, u64::MAX] {
        let error = log.read(offset, 0, TIMEOUT).await.unwrap_err().to_string();
        assert!(error.contains("begins at 0 and ends at 2"), "{error}");
    }
    let numbered =
        async |producer, number| code(log.append_numbered(Sequence { producer, number }, ["x"]).await);
    assert_eq!(
        [numbered(0, 0).await, numbered(1, 1).await],
        ["invalid-append", "out-of-sequence"]
    );
    for logs in [logs, LogClient::from(rig.any())] {
        assert_eq!(code(logs.partition("other", 0).await), "unknown-topic");
        assert_eq!(code(logs.partition("log", 1).await), "unknown-partition");
    }

    let partitions = rig.any().partitions();
    partitions.create_topic("log2", TopicSpec::new(1)).await.unwrap();
    let grants = KeyGrants::new(vec![KeyGrant {
        prefix: "rivven/topics/log/".into(),
        may_write: false,
    }]);
    let certs = rig.path().join("certs");
    let guest = Label::new("guest").unwrap();
    identity::issue_client(&certs, guest, &SanTemplate::default(), grants.unwrap()).unwrap();
    let mut config = ClientConfig::dev(rig.path()).unwrap();
    config.tls_dir = certs.join("client-guest");
    let guest = LogClient::from(&Client::connect(config).await.unwrap());
    let granted = guest.partition("log", 0).await.unwrap();
    let other = guest.partition("log2", 0).await.unwrap();
    assert_eq!(granted.offsets().await.unwrap(), 0..2);
    assert_eq!(code(granted.append("x").await), "topic-not-granted");
    assert_eq!(code(other.offsets().await), "topic-not-granted");

    partitions.delete_topic("log").await.unwrap();
    until("the files are deleted", || {
        rig.segments(1).is_empty().then_some(())
    })
    .await;
    // A client learns of a deletion a moment after the nodes.
    let logs = LogClient::from(&rig.client);
    let is_forgotten = async {
        while logs.partition("log", 0).await.is_ok() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, is_forgotten).await.unwrap();
    let again = rig.create(&[]).await;
    assert_eq!(code(log.append("x").await), "unknown-topic");
    check(&again, 0..0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_hold_in_calls_for_many_partitions_and_for_deletions() {
    let rig = LogNodes::plain(1).await;
    for topic in ["own", "other"] {
        let spec = TopicSpec::new(32).replication_factor(1);
        rig.any().partitions().create_topic(topic, spec).await.unwrap();
    }
    let unrestricted = LogClient::from(rig.any()).with_timeout(TIMEOUT);
    let hidden = unrestricted.partitions("other").await.unwrap();
    for log in &hidden {
        log.append("secret").await.unwrap();
    }
    let grants = KeyGrants::new(vec![KeyGrant {
        prefix: "rivven/topics/own/".into(),
        may_write: true,
    }]);
    let certs = rig.path().join("certs");
    let guest = Label::new("guest").unwrap();
    identity::issue_client(&certs, guest, &SanTemplate::default(), grants.unwrap()).unwrap();
    let mut config = ClientConfig::dev(rig.path()).unwrap();
    config.tls_dir = certs.join("client-guest");
    let guest = LogClient::from(&Client::connect(config).await.unwrap()).with_timeout(TIMEOUT);
    let own = guest.partitions("own").await.unwrap();
    let other = guest.partitions("other").await.unwrap();

    // With 64 appends in flight, the client puts batches of both topics into the same calls.
    let pairs = own.iter().zip(&other);
    let appends = pairs.map(|(own, other)| async { tokio::join!(own.append("x"), other.append("x")) });
    for (granted, refused) in join_all(appends).await {
        assert_eq!(granted.unwrap(), 0);
        assert_eq!(code(refused), "topic-not-granted");
    }

    let mut reader = Reader::default();
    for log in own.iter().chain(&other) {
        reader.insert(log, Position::EMPTY);
    }
    for _ in 0..own.len() + other.len() {
        let ((topic, _), fetched) = timeout(TIMEOUT, reader.next()).await.unwrap();
        if topic == own[0].topic_id() {
            assert_eq!(fetched.unwrap().records[0].value, "x");
        } else {
            assert_eq!(code(fetched), "topic-not-granted");
        }
    }

    // The right to append does not include the right to restore, which would pass the gate of a topic being restored.
    let restored = own[0].restore(0, &[], RestoredEpochs::Saved).await;
    assert_eq!(code(restored), "role-not-allowed");

    // The right to append does not include the right to delete.
    assert_eq!(code(own[0].delete_before(1).await), "topic-not-granted");
    assert_eq!(own[0].offsets().await.unwrap(), 0..1);
    for log in &hidden {
        assert_eq!(log.offsets().await.unwrap(), 0..1);
    }
}
