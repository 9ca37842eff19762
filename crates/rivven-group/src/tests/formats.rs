//! Golden bytes of `docs/formats/groups.md`. They never change.

use std::{fmt::Debug, time::Duration};

use rivven_cluster::{LeaderEpoch, Position, TopicId, keys::MAX_VALUE_BYTES, transport::Method};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    record::{self, Head, Record, decode, encode, epoch},
    types::{MAX_SHARE, MemberId, Offset, PartitionId, Sources, Subscription},
    wire::{Answer, Heartbeat, Reply, Request, Step},
};

const PARTITION: PartitionId = PartitionId::of(TopicId(7), 3);

fn record() -> Record {
    Record {
        id: Some("p".into()),
        attempt: 1,
        sources: Sources::of_topics(["t"]),
        session: Duration::from_secs(2),
        revoke_timeout: Duration::from_secs(30),
        stamp: 12,
        previous: 10,
        assigned: [(PARTITION, 9)].into(),
        revoking: [(PartitionId::shard(4), 8)].into(),
        revoked_at: 12,
        topics: [(TopicId(7), "t".into())].into(),
        client: None,
        host: None,
    }
}

#[track_caller]
fn check_stored<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, bytes: &[u8]) {
    assert_eq!(encode(value), bytes);
    assert_eq!(&decode::<T>("key", bytes).unwrap(), value);
}

#[track_caller]
fn check_sent(message: &impl Serialize, bytes: &[u8]) {
    assert_eq!(postcard::to_vec(message).unwrap(), bytes);
}

#[test]
fn the_beginning_of_a_group_is_the_last_partition_of_the_topic() {
    assert_eq!(record::began_key("g", "t"), "rivven/groups/g/began/t");
    check_stored(&Some(PARTITION), b"\x01\x01\x01\x07\x03");
    check_stored(&None::<PartitionId>, b"\x01\0");
}

#[test]
fn an_offset_keeps_its_epoch_in_appended_bytes() {
    let position = Position::new(LeaderEpoch(7), 300);
    for (offset, bytes) in [
        (Offset::from(300), &b"\x01\xac\x02\0"[..]),
        (Offset::from(position), b"\x01\xac\x02\0\x01\x07"),
    ] {
        assert_eq!(record::encode_offset(&offset), bytes);
        assert_eq!(record::decode_offset("key", bytes).unwrap(), offset);
        assert_eq!(decode::<Offset>("key", bytes).unwrap(), Offset::from(300));
    }
    assert_eq!(Position::from(Offset::from(position)), position);
}

#[test]
fn keys_and_values_keep_their_bytes() {
    let bytes =
        b"\x01\x01\x01p\x01\x01\x01t\x02\0\x1e\0\x0c\x0a\x01\x01\x07\x03\x09\x01\0\x04\x08\x0c\x01\x07\x01t";
    assert_eq!(Record::decode("key", bytes).unwrap(), record());
    check_stored(&record(), &[bytes, &b"\0"[..]].concat());
    let host = Some("h".into());
    check_stored(
        &Record { host, ..record() },
        &[bytes, &b"\0\x01\x01h"[..]].concat(),
    );
    let client = Some("c".into());
    check_stored(
        &Record { client, ..record() },
        &[bytes, &b"\x01\x01c"[..]].concat(),
    );
    check_stored(&Offset::new(300, "m"), b"\x01\xac\x02\x01m");
    let node = 2;
    let token = 5;
    let after = 9;
    check_stored(&Head { node, token, after }, b"\x01\x02\x05\x09");
    assert_eq!(record::member_key("g", "m"), "rivven/groups/g/members/m");
    assert_eq!(record::active_key("g"), "rivven/groups/g/active");
    assert_eq!(record::offset_key("g", PARTITION), "rivven/groups/g/offsets/7/3");
    assert_eq!(
        record::offset_key("g", PartitionId::shard(4)),
        "rivven/groups/g/offsets/shards/4"
    );
}

#[test]
fn messages_keep_their_bytes() {
    let request = Request::new("g", &MemberId::named("n", "p"), Step::Leave { keeps_share: true });
    let released = b"\x01g\x01n\x01p\x02\x01\0\0\0";
    assert_eq!(postcard::from_bytes::<Request>(released).unwrap(), request);
    let with_client = [released, &b"\0"[..]].concat();
    assert_eq!(postcard::from_bytes::<Request>(&with_client).unwrap(), request);
    let without_host = [released, &b"\0\0"[..]].concat();
    assert_eq!(postcard::from_bytes::<Request>(&without_host).unwrap(), request);
    check_sent(&request, &[released, &b"\0\0\0"[..]].concat());
    let failing = Some(7);
    check_sent(
        &Request {
            failing,
            ..request.clone()
        },
        &[released, &b"\0\0\0\x01\x07"[..]].concat(),
    );
    let host = Some("h".into());
    check_sent(
        &Request {
            host,
            ..request.clone()
        },
        &[released, &b"\0\0\x01\x01h"[..]].concat(),
    );
    let untaken = Some(3);
    check_sent(
        &Request { untaken, ..request },
        &[released, &b"\0\x01\x03\0"[..]].concat(),
    );
    let join = Step::Join {
        attempt: 1,
        replaces: Some("o".into()),
        subscription: Subscription::shards(4).session(Duration::from_secs(2)),
    };
    check_sent(&join, b"\0\x01\x01\x01o\0\x04\x01\x02\0\x1e\0");
    let renew = Step::Renew {
        epoch: 12,
        owned: Some(vec![PARTITION]),
        sources: None,
        wants_assignment: true,
    };
    check_sent(&renew, b"\x01\x0c\x01\x01\x01\x07\x03\0\x01");
    let reply = Reply::new(Answer::Assigned(record().assignment()), 2, vec![1]);
    check_sent(
        &reply,
        b"\x01\x0c\x02\0\x01\x01\x07\x03\x09\x01\x07\x01t\x02\x01\x01",
    );
    let taken = Answer::Taken("o".into());
    let full = Answer::Full("f".into());
    let others = [
        Answer::Unchanged,
        Answer::Left,
        taken,
        Answer::Replaced,
        Answer::Unknown,
        Answer::Fenced,
        full,
    ];
    check_sent(&others, b"\0\x02\x03\x01o\x04\x05\x06\x07\x01f");
}

#[test]
fn an_eviction_is_sent_as_a_replacement_with_an_exact_answer() {
    check_sent(&Step::Evict, b"\x03");
    check_sent(&Reply::new(Answer::Evicted, 2, vec![]), b"\x04\x02\0\x01\x08");
    assert_eq!(postcard::from_bytes::<Reply>(b"\x04\x02\0").unwrap().exact, None);
}

#[test]
fn other_versions_and_absurd_values_are_refused() {
    let endless = Record {
        session: Duration::MAX,
        ..record()
    };
    let bloated = Record {
        topics: [(TopicId(7), "t".repeat(20_000))].into(),
        ..record()
    };
    let later = [&[2], &encode(&record())[1..]].concat();
    for value in [&b""[..], b"\x01", &later, &encode(&endless), &encode(&bloated)] {
        assert_eq!(
            Record::decode("key", value).unwrap_err().code(),
            "group-unreadable"
        );
    }
}

#[test]
fn the_largest_record_fits_a_value_and_a_reply() {
    let names = (0..1_000).map(|topic| format!("{topic:016}"));
    let ids = (0..1_000).map(|topic| TopicId(u64::MAX - topic));
    let partitions = ids.clone().flat_map(|id| {
        (0..)
            .map(move |at| PartitionId::of(id, 999_999 - at))
            .take(MAX_SHARE / 1_000)
    });
    let largest = Record {
        id: Some("p".repeat(200)),
        client: Some("c".repeat(200)),
        host: Some("h".repeat(200)),
        sources: Sources::of_topics(names.clone()),
        assigned: partitions.map(|partition| (partition, u64::MAX)).collect(),
        topics: ids.zip(names).collect(),
        ..record()
    };
    assert!(encode(&largest).len() <= MAX_VALUE_BYTES.min(Heartbeat::MAX_RESPONSE));
}

#[test]
fn epochs_wrap_around_within_an_i32() {
    let last = i32::MAX.unsigned_abs();
    let wrapped = Record {
        stamp: u64::from(last) + 2,
        ..record()
    };
    assert_eq!((epoch(last.into()), epoch(wrapped.stamp)), (last, 2));
    assert_eq!(wrapped.stamp_of(last), Some(last.into()));
    assert_eq!([0, 13, last + 1].map(|epoch| record().stamp_of(epoch)), [None; 3]);
}
