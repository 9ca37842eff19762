//! Tests that no log entry stops a node permanently: any entry that can be decoded can be applied, and the
//! resulting state can be restored.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, prelude::*};
use rivven_raft_client::{
    Refounding, RefoundingCause, SessionId,
    command::{NAMESPACE_APPLICATION, NAMESPACE_CLIENT, NAMESPACE_SESSION, NAMESPACE_SYSTEM},
    system::{
        Refound,
        membership::{JoinRequest, MemberCommand, MemberRole},
    },
};
use rivven_raft_store::EntryCodec;
use rivven_types::{ClusterId, InstanceId};

use super::{altered::altered, *};
use crate::{
    keys::{KeyRange, KvCommand, KvCompare, KvOp, KvStore, KvTxn, LeaseId, Lifetime},
    types::{Member, Membership, codec::LogCodec, log_id},
};

fn system_commands() -> Vec<SystemCommand> {
    let node = 1;
    let instance = InstanceId::from_bytes([1; 16]);
    let role = MemberRole::Auto;
    let addr = || "a:1".parse().unwrap();
    let session = SessionId(2);
    let join = MemberCommand::Join(JoinRequest {
        node,
        instance,
        addr: addr(),
        zone: "z".into(),
        role,
        priority: 1,
    });
    let leave = MemberCommand::Leave {
        node,
        instance: Some(instance),
        forced: None,
    };
    let replace = MemberCommand::Replace {
        node,
        lost: Some(instance),
        forced: Some("r".into()),
    };
    let refound = Refound {
        record: Refounding::new(
            RefoundingCause::Recovered,
            1,
            node,
            instance,
            ClusterId::from_bytes([7; 16]),
            vec![1, 2],
            1,
            1,
        ),
        addr: addr(),
        lost: BTreeMap::from([(2, None)]),
    };
    vec![
        SystemCommand::Tick { now_ms: 1 },
        SystemCommand::OpenSession { ttl_ms: 5 },
        SystemCommand::RenewSession { session },
        SystemCommand::CloseSession { session },
        SystemCommand::Finalize {
            feature: "rivven".into(),
            level: 2,
            checked: false,
        },
        SystemCommand::Member(join),
        SystemCommand::Member(MemberCommand::Order { node, role }),
        SystemCommand::Member(MemberCommand::Welcome { node, role: None }),
        SystemCommand::Member(leave),
        SystemCommand::Member(replace),
        SystemCommand::Member(MemberCommand::Forget { node }),
        SystemCommand::Refound(Box::new(refound)),
    ]
}

fn kv_commands() -> Vec<KvCommand> {
    let lease = LeaseId(1);
    let txn = KvTxn::new()
        .when(KvCompare::mod_revision("a", 1))
        .then(KvOp::put("a", "v"))
        .then(KvOp::delete("b"))
        .then(KvOp::get("a"))
        .otherwise(KvOp::DeleteRange {
            range: KeyRange::prefix("a"),
        });
    vec![
        KvCommand::put("a", "v"),
        KvCommand::put_for("b", "v", Lifetime::Ttl(1)),
        KvCommand::put_for("a", "w", Lifetime::Lease(lease)),
        KvCommand::delete("a"),
        KvCommand::cas("a", Some(1), Some("v".into())),
        KvCommand::DeleteRange {
            range: KeyRange::all(),
        },
        KvCommand::Txn(txn),
        KvCommand::GrantLease { ttl_ms: 1 },
        KvCommand::RenewLease { lease },
        KvCommand::RevokeLease { lease },
        KvCommand::Compact { revision: 1 },
    ]
}

/// Entries of every kind in their encoded form.
fn entries() -> Vec<Vec<u8>> {
    let command = |namespace, body: Vec<u8>| {
        let body = body.into();
        EntryPayload::Normal(LogCommand { namespace, body })
    };
    let member = Member::unbound("a:1".parse().unwrap());
    let membership = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, member)]));
    let mut payloads = vec![EntryPayload::Blank, EntryPayload::Membership(membership.unwrap())];
    for system in system_commands() {
        payloads.push(EntryPayload::Normal(system.to_log().unwrap()));
    }
    let tag = SessionTag {
        session: SessionId(1),
        seq: 1,
    };
    for kv in kv_commands() {
        let body = postcard::to_vec(&kv).unwrap();
        payloads.push(command(NAMESPACE_SESSION, [&tag.encode()[..], &body].concat()));
        payloads.push(command(NAMESPACE_APPLICATION, body));
    }
    let clients = payloads.clone().into_iter().filter_map(|payload| match payload {
        EntryPayload::Normal(LogCommand { namespace, body }) => {
            let name = [&b"\x08client/a"[..], &namespace.to_le_bytes(), &body].concat();
            Some(command(NAMESPACE_CLIENT, name))
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    payloads.extend(clients.collect::<Vec<_>>());
    let encoded = payloads.into_iter().map(|payload| {
        let mut bytes = Vec::new();
        let log_id = log_id(1, 1);
        LogCodec::encode_entry(&LogEntry { log_id, payload }, &mut bytes).unwrap();
        bytes
    });
    encoded.collect()
}

/// Returns whether a leader of any release can write this entry. A leader proposes only commands that it can
/// decode, and marks a level as checked only if every member supports it.
fn is_written(entry: &LogEntry) -> bool {
    let EntryPayload::Normal(LogCommand { namespace, body }) = &entry.payload else {
        return true;
    };
    is_written_command(*namespace, body)
}

fn is_written_command(namespace: u16, body: &Bytes) -> bool {
    let is_kv = |body: &[u8]| postcard::from_bytes::<KvCommand>(body).is_ok();
    match namespace {
        NAMESPACE_CLIENT => ClientCommand::decode(body)
            .is_some_and(|command| is_written_command(command.namespace, &command.body)),
        NAMESPACE_SYSTEM => match SystemCommand::from_log(body) {
            Ok(SystemCommand::Finalize { checked, .. }) => !checked,
            command => command.is_ok(),
        },
        NAMESPACE_SESSION => SessionTag::decode(body).is_some_and(|(_, body)| is_kv(&body)),
        NAMESPACE_APPLICATION => is_kv(body),
        _ => false,
    }
}

fn encoded(system: &System, machine: &dyn ErasedSnapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    system.encode(&mut bytes).unwrap();
    machine.encode(&mut bytes).unwrap();
    bytes
}

proptest! {
    #[test]
    fn a_node_gets_past_every_entry_and_can_start_again_behind_it(
        entries in vec(altered(entries()), 1..60),
    ) {
        let features = Features::default().of_application(false);
        let machine_type = MachineType::of::<KvStore>();
        let rule = SnapshotRule::Entries(1);
        let shared = Shared::erased(erase(KvStore::new()), machine_type, features.clone(), rule);
        let mut state = shared.state.try_write().unwrap();
        for (index, bytes) in (1..).zip(entries) {
            let Ok(entry) = LogCodec::decode_entry(log_id(1, index), &bytes) else { continue };
            if is_written(&entry) {
                let applied = state.apply(entry.clone());
                prop_assert!(applied.is_ok(), "{:?}: {:?}", entry, applied);
            }
        }
        let snapshot = encoded(&state.system, &*state.machine.snapshot());
        let restored = Decoded::read(machine_type, features, &mut &*snapshot);
        let restored = restored.map_err(TestCaseError::fail)?;
        prop_assert_eq!(encoded(&restored.system, &*restored.machine), snapshot);
        let mut place = Vec::new();
        LogCodec::encode_membership(&state.membership, &mut place).unwrap();
        prop_assert_eq!(&LogCodec::decode_membership(&place).unwrap(), &state.membership);
    }
}
