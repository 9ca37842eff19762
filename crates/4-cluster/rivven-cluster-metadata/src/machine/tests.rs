//! One log entry changes several modules atomically.

use rivven_kv::{LeaseId, Lifetime};
use rivven_partition::{NodeAddrs, Registration};
use rivven_raft_client::REFOUNDING_GAP;
use rivven_transport::join::TokenId;
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId};

use super::*;
use crate::{
    api_tokens::ApiTokenCommand,
    certificates::{CertificateCommand, Revoke},
    join_tokens::TokenCommand,
};

pub(super) fn state() -> ClusterState {
    ClusterState::new(Arc::new(Published::new()))
}

fn put(key: &str) -> Op {
    Op::Kv(KvCommand::put(key, "v"))
}

/// Refused: the key must exist, but does not.
fn conflict() -> Op {
    Op::Kv(KvCommand::cas("missing", Some(1), Some("v".into())))
}

pub(super) fn registration(node: NodeId) -> Registration {
    let addr = || "node:1".parse().unwrap();
    Registration {
        node,
        instance: InstanceId::from_bytes([1; 16]),
        boot_epoch: BootEpoch(1),
        addrs: NodeAddrs {
            quic: addr(),
            gossip: addr(),
            admin: None,
        },
        zone: None,
        weight: rivven_partition::NORMAL_WEIGHT,
        endpoints: std::collections::BTreeMap::new(),
    }
}

fn register(node: NodeId) -> Op {
    Op::Partitions(PartitionCommand::RegisterNode(registration(node)))
}

const CLUSTER: ClusterId = ClusterId::from_bytes([4; 16]);

pub(super) const TOKEN: TokenId = TokenId::from_bytes([1; 32]);

fn issue() -> Op {
    Op::Tokens(TokenCommand::Issue {
        token: TOKEN,
        node: 4,
        expires_s: 100,
        now_s: 1,
    })
}

fn spend(key: u8) -> Op {
    Op::Tokens(TokenCommand::Spend {
        token: TOKEN,
        node: 4,
        key: [key; 32],
        now_s: 2,
    })
}

pub(super) fn revoke() -> Op {
    Op::Certificates(CertificateCommand::Revoke {
        revoke: Revoke::Holder("client/bill-1".parse().unwrap()),
        reason: "r".into(),
        now_s: 5,
    })
}

pub(super) fn create_api_token() -> Op {
    Op::ApiTokens(ApiTokenCommand::Create {
        cluster: CLUSTER,
        hash: [3; 32],
        token: postcard::from_bytes(b"\x02ci\x00\x01\x01\x02a/\x01\x05\x06\x00").unwrap(),
    })
}

pub(super) fn limit_memory(node: NodeId, capacity: u64) -> Op {
    let limit = memory::MemoryLimit {
        bytes: 100,
        source: "rlimit".into(),
        capacity,
    };
    Op::Memory(MemoryCommand::Record { node, limit })
}

fn delete_topic() -> Op {
    Op::Partitions(PartitionCommand::DeleteTopic {
        name: "missing".into(),
    })
}

fn apply(state: &mut ClusterState, index: u64, ops: Vec<Op>) -> usize {
    let response = state.apply(&ApplyCtx::new(index, 1), ClusterCommand { ops });
    state.batch_applied(index);
    response.results.len()
}

#[test]
fn operations_on_several_modules_take_effect_together_or_not_at_all() {
    let mut state = state();
    assert_eq!(apply(&mut state, 1, vec![put("a"), register(1), put("b")]), 3);
    assert_eq!((state.kv.len(), state.partitions.map().nodes().count()), (2, 1));

    for refused in [conflict(), delete_topic()] {
        let before = (state.kv.revision(), state.partitions.clone());
        let answered = apply(&mut state, 2, vec![put("c"), register(2), refused, put("d")]);
        assert_eq!(answered, 3, "the refusal is the last answer");
        assert_eq!((state.kv.revision(), state.partitions.clone()), before);
        assert_eq!(state.kv.get("c"), None);
    }
}

#[test]
fn a_token_can_be_spent_once_also_after_a_snapshot_is_restored() {
    let mut state = state();
    let answer = |state: &mut ClusterState, op| {
        let command = ClusterCommand { ops: vec![op] };
        match state.apply(&ApplyCtx::new(1, 1), command).results.remove(0) {
            OpResponse::Tokens(answer) => answer,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(answer(&mut state, spend(1)), Err(TokenRefusal::Unknown));
    assert_eq!(answer(&mut state, issue()), Ok(()));
    // The token is not spent, since the whole command is refused.
    apply(&mut state, 2, vec![spend(1), conflict()]);
    assert_eq!(answer(&mut state, spend(2)), Ok(()));
    assert_eq!(answer(&mut state, spend(1)), Err(TokenRefusal::Used));
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&state.snapshot(), &mut bytes).unwrap();
    let mut restored = self::state();
    restored.restore(ClusterState::decode_snapshot(&mut bytes.as_slice()).unwrap());
    assert_eq!(answer(&mut restored, spend(1)), Err(TokenRefusal::Used));
    assert_eq!(answer(&mut restored, spend(2)), Ok(()));
}

#[test]
fn partitions_are_published_when_they_change() {
    let mut state = state();
    let published = Arc::clone(&state.published);
    let changed = published.subscribe();
    apply(&mut state, 1, vec![put("a")]);
    assert!(!changed.has_changed().unwrap());
    apply(&mut state, 2, vec![register(1)]);
    assert!(changed.has_changed().unwrap());
    assert_eq!(published.read(PartitionState::generation), 2);
}

#[test]
fn a_snapshot_restores_both_modules_and_publishes_them() {
    let mut original = state();
    apply(&mut original, 1, vec![put("a"), register(1)]);
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&original.snapshot(), &mut bytes).unwrap();

    let decoded = |mut bytes: &[u8]| ClusterState::decode_snapshot(&mut bytes);
    let mut restored = state();
    restored.restore(decoded(&bytes).unwrap());
    assert_eq!(restored.kv.get("a"), original.kv.get("a"));
    assert_eq!(restored.partitions, original.partitions);
    assert_eq!(restored.published.read(PartitionState::generation), 1);

    for len in 0..bytes.len() {
        assert!(decoded(&bytes[..len]).is_err(), "cut at {len}");
    }
    // Version 1 lacks the number of further modules, and version 0 also the two empty lists of certificates.
    assert_eq!(bytes[0], 2);
    for (version, lacked) in [(1, 1), (0, 1 + 8 + 2)] {
        let mut earlier = bytes[..bytes.len() - lacked].to_vec();
        earlier[0] = version;
        assert_eq!(decoded(&earlier).unwrap().1, original.partitions);
    }
    bytes[0] = 3;
    let error = decoded(&bytes).unwrap_err();
    assert!(error.to_string().contains("unknown version"), "{error}");
}

#[test]
fn a_revocation_stays_after_a_snapshot_is_restored() {
    let mut original = state();
    apply(&mut original, 7, vec![revoke()]);
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&original.snapshot(), &mut bytes).unwrap();
    let mut restored = state();
    restored.restore(ClusterState::decode_snapshot(&mut bytes.as_slice()).unwrap());
    assert!(restored.certificates.revocations.contains_key(&7));
    assert_eq!(restored.published.certificates(), original.certificates);
}

#[test]
fn an_api_token_stays_valid_after_a_snapshot_is_restored() {
    let mut original = state();
    apply(&mut original, 7, vec![create_api_token()]);
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&original.snapshot(), &mut bytes).unwrap();
    let mut restored = state();
    restored.restore(ClusterState::decode_snapshot(&mut bytes.as_slice()).unwrap());
    let book = restored.published.api_tokens();
    assert_eq!(
        book.find(CLUSTER, &[3; 32]).unwrap().access.to_string(),
        "client, write a/"
    );
    for len in 0..bytes.len() {
        assert!(
            ClusterState::decode_snapshot(&mut &bytes[..len]).is_err(),
            "cut at {len}"
        );
    }
}

#[test]
fn no_number_of_a_partition_is_given_out_again_when_the_cluster_begins_anew() {
    let mut state = state();
    let topic = |name: &str| {
        Op::Partitions(PartitionCommand::CreateTopic {
            name: name.into(),
            replication_factor: 1,
            allow_fewer_replicas: false,
            settings: std::collections::BTreeMap::new(),
            assignment: vec![vec![1]],
        })
    };
    apply(&mut state, 1, vec![register(1)]);
    apply(&mut state, 2, vec![topic("orders")]);
    state.refounded(&ApplyCtx::new(3, 1));
    state.batch_applied(3);
    apply(&mut state, 4, vec![topic("late")]);
    let (epochs, topics) = state.published.read(|state| {
        let partition = state.map().partition("orders", 0).unwrap();
        let epochs = (partition.leader_epoch().0, partition.partition_epoch().0);
        (epochs, state.map().topic("late").unwrap().get().id.0)
    });
    assert!(epochs.0 > REFOUNDING_GAP && epochs.1 > REFOUNDING_GAP && topics > 1 << 32);
    assert_eq!(state.partitions.generation(), REFOUNDING_GAP + 4);
}

#[test]
fn a_later_refounding_of_the_same_state_exceeds_all_numbers_of_an_earlier_one() {
    let topic = |name: String| {
        Op::Partitions(PartitionCommand::CreateTopic {
            name,
            replication_factor: 1,
            allow_fewer_replicas: false,
            settings: std::collections::BTreeMap::new(),
            assignment: vec![vec![1]],
        })
    };
    let numbers_after = |at_ms: u64, topics: u64| {
        let mut state = state();
        apply(&mut state, 1, vec![register(1)]);
        apply(&mut state, 2, vec![topic("orders".into())]);
        state.refounded(&ApplyCtx::new(3, 1).refounded_at(at_ms));
        for number in 1..=topics {
            apply(&mut state, 3 + number, vec![topic(format!("t{number}"))]);
        }
        let map = state.partitions.map();
        let partition = map.partition("orders", 0).unwrap();
        [
            state.kv.revision(),
            state.partitions.generation(),
            partition.leader_epoch().0,
            partition.partition_epoch().0,
            map.topic(&format!("t{topics}")).unwrap().get().id.0,
        ]
    };
    let at_ms = 1_800_000_000_000;
    let earlier = numbers_after(at_ms, 100);
    let later = numbers_after(at_ms + 1_000, 1);
    for (earlier, later) in earlier.into_iter().zip(later) {
        assert!(earlier < later && later < 1 << 53, "{earlier}, {later}");
    }
}

#[test]
fn settings_of_quotas_apply_to_clients_and_not_to_members() {
    let mut state = state();
    let defaults = state.quotas;
    assert_eq!(kv_quotas(&defaults), KvQuotas::default());
    assert_eq!(state.client_limits(), ClientLimits::default());
    let changes = |key: &str, value: &str| [(key.to_owned(), Some(value.to_owned()))].into();
    let configure = |key, value| {
        let command = PartitionCommand::ConfigureQuotas {
            changes: changes(key, value),
        };
        Op::Partitions(command)
    };
    // Earlier releases refuse the setting as unknown, and no later one may answer otherwise to the same command.
    let early = PartitionCommand::Configure {
        topic: None,
        changes: changes("client-keys", "1"),
    };
    apply(&mut state, 1, vec![Op::Partitions(early)]);
    assert_eq!(state.quotas, defaults);
    apply(&mut state, 2, vec![configure("client-keys", "1")]);
    apply(&mut state, 3, vec![configure("client-sessions", "7")]);
    assert_eq!((state.quotas.client_keys, state.client_limits().sessions), (1, 7));

    let client = |state: &mut ClusterState, op: Op| {
        let response = state.apply_for(&ApplyCtx::new(4, 1), "client/a", op.into());
        match response.only().unwrap() {
            OpResponse::Kv(KvResponse::Refused(refusal)) => refusal.code,
            other => format!("{other:?}").split(' ').next().unwrap().to_owned(),
        }
    };
    assert!(client(&mut state, put("a")).starts_with("Kv(Written"));
    assert_eq!(client(&mut state, put("b")), "key-quota");
    apply(&mut state, 5, vec![put("b")]);
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&state.snapshot(), &mut bytes).unwrap();
    let mut restored = self::state();
    restored.restore(ClusterState::decode_snapshot(&mut bytes.as_slice()).unwrap());
    assert_eq!(restored.quotas, state.quotas);
    assert_eq!(client(&mut restored, put("c")), "key-quota");
    assert_eq!(restored.published.kv_use().keys, 2);
}

#[test]
fn the_smallest_memory_limits_the_keys_also_after_a_snapshot_is_restored() {
    let mut original = state();
    let limits = vec![limit_memory(1, 1 << 30), limit_memory(2, 400), create_api_token()];
    apply(&mut original, 1, limits);
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&original.snapshot(), &mut bytes).unwrap();
    let mut state = state();
    state.restore(ClusterState::decode_snapshot(&mut bytes.as_slice()).unwrap());
    let mut check = |client: Option<&str>, op: Op, code: Option<&str>| {
        let response = state.apply_of(&ApplyCtx::new(2, 1), client, op.clone().into());
        let refused = match response.only().unwrap() {
            OpResponse::Kv(KvResponse::Refused(refusal)) => Some(refusal.code),
            _ => None,
        };
        assert_eq!(refused.as_deref(), code, "{client:?} {op:?}");
    };
    let client = Some("client/a");
    let full = Some("memory-full");
    check(client, put("a"), None);
    check(client, put("b"), full);
    check(None, put("b"), full);
    check(client, put("rivven/locks/a@1"), full);
    check(None, put("rivven/locks/a@1"), None);
    // Beyond the limit, everything that adds nothing still works.
    check(client, put("a"), None);
    check(client, Op::Kv(KvCommand::put("a", "longer")), full);
    check(client, Op::Kv(KvCommand::Delete { key: "a".into() }), None);
    check(client, put("b"), full);
    check(None, Op::Memory(MemoryCommand::Remove { node: 2 }), None);
    check(client, put("b"), None);
    assert_eq!((state.kv.len(), state.kv.revision()), (2, 5));
}

#[test]
fn a_command_carries_its_namespace_and_an_unknown_one_is_an_error() {
    let command = ClusterCommand {
        ops: vec![put("k"), delete_topic()],
    };
    let bytes = postcard::to_vec(&command).unwrap();
    // Two operations; namespace 1, variant put, "k", "v", unlimited; namespace 2, variant delete topic, "missing".
    assert_eq!(bytes, b"\x02\x01\x00\x01k\x01v\x00\x02\x03\x07missing");
    assert_eq!(postcard::from_bytes::<ClusterCommand>(&bytes).unwrap(), command);
    let revoke = postcard::to_vec(&ClusterCommand { ops: vec![revoke()] }).unwrap();
    // Namespace 4, variant revoke, variant holder, its text, the reason, the time.
    assert_eq!(revoke, b"\x01\x04\x01\x01\x0dclient/bill-1\x01r\x05");
    let token = postcard::to_vec(&ClusterCommand { ops: vec![issue()] }).unwrap();
    // Namespace 3, variant issue, the id, node 4, the end, the time.
    assert_eq!(token, [&[1, 3, 0][..], &[1; 32], &[4, 100, 1]].concat());
    let token = postcard::to_vec(&ClusterCommand { ops: vec![spend(9)] }).unwrap();
    assert_eq!(token, [&[1, 3, 1][..], &[1; 32], &[4], &[9; 32], &[2]].concat());
    let token = postcard::to_vec(&create_api_token()).unwrap();
    // Namespace 5, variant create, cluster, hash, name, role, granted keys, times of creation, expiry and last use.
    let fields = b"\x02ci\x00\x01\x01\x02a/\x01\x05\x06\x00";
    assert_eq!(token, [&[5, 0][..], &[4; 16], &[3; 32], fields].concat());
    // Namespace 7, variant record, node, limit, its source, capacity.
    let limit = postcard::to_vec(&limit_memory(2, 9)).unwrap();
    assert_eq!(limit, b"\x07\x00\x02\x64\x06rlimit\x09");
    assert!(postcard::from_bytes::<ClusterCommand>(b"\x01\x06\x00\x01k\x01v").is_err());
    assert!(postcard::from_bytes::<ClusterCommand>(b"\x01\x01").is_err());
}

#[test]
fn commands_beyond_the_limits_are_refused_before_they_are_proposed() {
    let check = |ops: Vec<Op>, code: Option<&str>| {
        let refused = ClusterState::check(&ClusterCommand { ops }).err();
        assert_eq!(refused.map(|refusal| refusal.code).as_deref(), code);
    };
    check(vec![put("k"); MAX_OPS], None);
    check(vec![put("k"); MAX_OPS + 1], Some("operations-out-of-range"));
    check(vec![], Some("operations-out-of-range"));
    check(vec![put("k"), put("")], Some("empty-key"));
    // Two of the largest responses exceed the size of a message, and 128 of them the memory of a node.
    let txn = || Op::Kv(KvCommand::Txn(rivven_kv::KvTxn::new()));
    check(vec![put("k"), txn()], None);
    check(vec![txn(), txn()], Some("operations-out-of-range"));
}

#[test]
fn a_long_transaction_needs_level_9_and_is_applied_within_the_setting() {
    let txn = |length: usize| {
        let mut txn = rivven_kv::KvTxn::new();
        txn.then = vec![rivven_kv::KvOp::put("k", "v"); length];
        ClusterCommand::from(Op::Kv(KvCommand::Txn(txn)))
    };
    let configure = |value: &str| {
        let changes = [("transaction-operations".to_owned(), Some(value.to_owned()))].into();
        ClusterCommand::from(Op::Partitions(PartitionCommand::Configure {
            topic: None,
            changes,
        }))
    };
    assert_eq!(ClusterState::requires(&txn(128)), None);
    assert_eq!(ClusterState::requires(&txn(129)), Some((RIVVEN_FEATURE, 9)));
    assert_eq!(ClusterState::check(&txn(2_048)), Ok(()));
    let refusal = ClusterState::check(&txn(2_049)).unwrap_err();
    assert_eq!(refusal.code, "operations-out-of-range");

    let mut state = state();
    let steps = [
        (8, configure("200"), false),
        (8, txn(128), true),
        (9, txn(129), false),
        (9, configure("127"), false),
        (9, configure("2049"), false),
        (9, configure("2048"), true),
        (9, txn(2_048), true),
        (9, configure("200"), true),
        (9, txn(200), true),
        (9, txn(201), false),
    ];
    for (index, (level, command, is_applied)) in (1..).zip(steps) {
        let response = state.apply(&ApplyCtx::new(index, 1).at_level(level), command);
        assert_eq!(!response.only().unwrap().is_refusal(), is_applied, "step {index}");
    }
    assert_eq!(state.kv.revision(), 3);
}

#[test]
fn programs_outside_change_and_read_keys_and_nothing_else() {
    let open = |role, ops: &[Op]| {
        let ops = ops.to_vec();
        ClusterState::open_to(role, &ClusterCommand { ops })
    };
    for role in [Role::Client, Role::Operator] {
        assert!(open(role, &[put("a"), conflict()]));
        for other in [register(4), delete_topic(), issue(), spend(1)] {
            assert!(!open(role, &[put("a"), other]), "{role}");
        }
        assert_eq!(state().query(role, &[9]).unwrap_err().code, "malformed-request");
    }
    assert!(!open(Role::Observer, &[put("a")]));
    assert_eq!(
        state().query(Role::Observer, &[9]).unwrap_err().code,
        "role-not-allowed"
    );
}

#[test]
fn from_level_10_on_a_deleted_range_has_the_own_keys_only_if_it_lies_among_them() {
    const KEYS: [&str; 3] = ["r1", "rivven/locks/a@1", "rz"];
    let left = |level, command: KvCommand| {
        let mut state = state();
        apply(&mut state, 1, KEYS.map(put).into());
        let ctx = ApplyCtx::new(2, 1).at_level(level);
        state.apply_for(&ctx, "client/a", Op::Kv(command).into());
        KEYS.map(|key| state.kv.get(key).is_some())
    };
    let alone = |range| KvCommand::DeleteRange { range };
    let in_txn = |range| KvCommand::Txn(rivven_kv::KvTxn::new().then(rivven_kv::KvOp::DeleteRange { range }));
    for delete in [alone, in_txn] {
        assert_eq!(left(9, delete(KeyRange::prefix("r"))), [false; 3]);
        for (range, expected) in [
            (KeyRange::prefix("r"), [false, true, false]),
            (KeyRange::all(), [false, true, false]),
            (KeyRange::prefix("rivven"), [true; 3]),
            (KeyRange::starting_at("rivven/"), [true, true, false]),
            (KeyRange::prefix("rivven/locks/"), [true, false, true]),
        ] {
            assert_eq!(left(10, delete(range.clone())), expected, "{range:?}");
        }
    }
}

#[test]
fn from_level_10_on_a_key_keeps_its_expiry_and_its_lease_counts_only_as_memory() {
    let put = |lifetime| ClusterCommand::from(Op::Kv(KvCommand::put_for("k", "v", lifetime)));
    assert_eq!(
        ClusterState::requires(&put(Lifetime::Keep)),
        Some((RIVVEN_FEATURE, 10))
    );
    assert_eq!(ClusterState::requires(&put(Lifetime::Ttl(1_000))), None);
    let outcome = |level| {
        let mut state = state();
        let ctx = ApplyCtx::new(1, 1).at_level(level);
        state.apply_for(&ctx, "client/a", put(Lifetime::Ttl(1_000)));
        let again = state.apply_for(&ctx, "client/a", put(Lifetime::Lease(LeaseId(1))));
        state.batch_applied(1);
        let is_kept = !again.only().unwrap().is_refusal();
        (
            is_kept,
            state.published.kv_use().leases,
            state.published.memory_needed(),
        )
    };
    let bytes = 2 + 160 + 96 + 256;
    assert_eq!([9, 10].map(outcome), [(false, 1, bytes), (true, 0, bytes)]);
}

#[test]
fn a_client_cannot_trim_a_topic_by_writing_a_key() {
    let mark = ClusterCommand::from(put("rivven/deleted-records/orders/0/0"));
    assert!(!ClusterState::open_to(Role::Client, &mark));
    assert!(ClusterState::open_to(Role::Operator, &mark));
    let may_delete = |prefix: &str| {
        let range = KeyRange::prefix(prefix);
        ClusterState::open_to(Role::Client, &Op::Kv(KvCommand::DeleteRange { range }).into())
    };
    assert_eq!(["", "r", "rivven/locks/"].map(may_delete), [true; 3]);
    assert_eq!(["rivven/", "rivven/d"].map(may_delete), [false; 2]);
}
