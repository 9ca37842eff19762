//! Refounding: restart of a group with a single member, after restoring a backup or recovering from a lost
//! quorum.

use std::collections::{BTreeMap, VecDeque};

use rivven_types::{ClusterId, InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use crate::machine::numbering::{REFOUNDING_GAP, continue_at};

/// Maximum number of refoundings kept in the state. The oldest are dropped first.
pub const MAX_REFOUNDINGS: usize = 16;

/// Reason for a refounding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RefoundingCause {
    /// A backup was restored as a new cluster.
    Restored,
    /// The quorum was lost, and the group continues from the log of one surviving member.
    Recovered,
    /// A backup was restored in place of its lost cluster, which keeps its id and its certificates.
    RestoredInPlace,
}

impl RefoundingCause {
    /// Name as in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Recovered => "recovered",
            Self::RestoredInPlace => "restored-in-place",
        }
    }
}

/// Record of a refounding, kept in the replicated state for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Refounding {
    /// Reason.
    pub cause: RefoundingCause,
    /// Time in milliseconds since 1970, from the clock of the machine that ran the command.
    pub at_ms: u64,
    /// The remaining member.
    pub node: NodeId,
    /// Its data directory.
    pub instance: InstanceId,
    /// Cluster from which the history comes. After a recovery, the group's own cluster.
    pub cluster: ClusterId,
    /// Voters before the refounding.
    pub voters: Vec<NodeId>,
    /// Term of the last entry that was kept.
    pub last_term: u64,
    /// Index of the last entry that was kept.
    pub last_index: u64,
}

impl Refounding {
    #[doc(hidden)]
    #[must_use]
    #[expect(clippy::too_many_arguments, reason = "one for each field")]
    pub const fn new(
        cause: RefoundingCause,
        at_ms: u64,
        node: NodeId,
        instance: InstanceId,
        cluster: ClusterId,
        voters: Vec<NodeId>,
        last_term: u64,
        last_index: u64,
    ) -> Self {
        Self {
            cause,
            at_ms,
            node,
            instance,
            cluster,
            voters,
            last_term,
            last_index,
        }
    }
}

/// Command that refounds a group. It is appended offline to the log of a stopped node, never proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refound {
    /// Record that the state keeps of it.
    pub record: Refounding,
    /// Address of the remaining member.
    pub addr: PeerAddr,
    /// Other members with their data directories, to be fenced. Includes the remaining member's own id if its
    /// data directory has changed.
    pub lost: BTreeMap<NodeId, Option<InstanceId>>,
}

impl Refound {
    /// Level of the feature `rivven` from which on numbers continue at the time of a refounding.
    pub(crate) const TIMED_LEVEL: u32 = 7;
}

/// Refoundings of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refoundings {
    /// Total number of refoundings.
    count: u64,
    /// Most recent ones, oldest first.
    kept: VecDeque<Refounding>,
    /// Offset that is added to a log index to form a session id.
    pub(crate) offset: u64,
}

impl Refoundings {
    /// Records a refounding whose numbers continue by the time `at_ms`.
    pub(crate) fn add(&mut self, record: Refounding, at_ms: u64) {
        let last_id = record.last_index.saturating_add(self.offset);
        self.offset = continue_at(last_id, at_ms).saturating_sub(record.last_index);
        self.count = self.count.saturating_add(1);
        self.keep(record);
    }

    /// Total number of refoundings.
    pub const fn count(&self) -> u64 {
        self.count
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Refounding> {
        self.kept.iter()
    }

    pub(crate) fn starting_at(count: u64) -> Self {
        let kept = VecDeque::new();
        let offset = count.saturating_mul(REFOUNDING_GAP);
        Self { count, kept, offset }
    }

    pub(crate) fn keep(&mut self, record: Refounding) {
        if self.kept.len() == MAX_REFOUNDINGS {
            self.kept.pop_front();
        }
        self.kept.push_back(record);
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, collections::BTreeSet};

    use rivven_kv::{KvCommand, KvResponse, KvStore};

    use super::*;
    use crate::{
        ApplyCtx, SessionId, StateMachine,
        system::{
            Features, System, SystemCommand, SystemResponse,
            membership::{DEFAULT_PRIORITY, JoinRequest, MemberCommand, MemberRole},
        },
    };

    fn disk(byte: u8) -> InstanceId {
        InstanceId::from_bytes([byte; 16])
    }

    fn join(node: NodeId, byte: u8) -> MemberCommand {
        MemberCommand::Join(JoinRequest {
            node,
            instance: disk(byte),
            addr: format!("node{node}:1").parse().unwrap(),
            zone: "z".into(),
            role: MemberRole::Auto,
            priority: DEFAULT_PRIORITY,
        })
    }

    /// Refounds with node 2 in the data directory `own`. Nodes 1, 3 and 4 are lost; the data directory of
    /// node 4 is unknown.
    fn refound(cause: RefoundingCause, own: u8) -> Refound {
        Refound {
            record: Refounding {
                cause,
                at_ms: 1,
                node: 2,
                instance: disk(own),
                cluster: ClusterId::from_bytes([7; 16]),
                voters: vec![1, 2, 3],
                last_term: 3,
                last_index: 9,
            },
            addr: "new:1".parse().unwrap(),
            lost: BTreeMap::from([(1, Some(disk(1))), (3, Some(disk(33))), (4, None)]),
        }
    }

    /// Members 1, 2 and 3; the records and the Raft membership disagree on the data directory of 3. Node 9
    /// was removed.
    fn before() -> System {
        let mut system = System::default();
        for (node, byte) in [(1, 1), (2, 2), (3, 3), (9, 9)] {
            system.members.apply(join(node, byte)).unwrap();
        }
        system.members.apply(MemberCommand::Forget { node: 9 }).unwrap();
        system
    }

    #[test]
    fn a_recovery_leaves_one_member_and_shuts_the_others_out_by_their_disks() {
        let mut system = before();
        system.refound(refound(RefoundingCause::Recovered, 2));
        let own = system.members.get(2).unwrap();
        assert_eq!(system.members.count(), 1);
        assert_eq!((own.instance, own.zone.as_str()), (Some(disk(2)), "z"));
        assert_eq!(system.members.fenced(), [9, 1, 3, 33].map(disk).into());
        // Removed ids stay blocked. Node 4 is blocked as well, because its old data directory could not be
        // recognised.
        assert_eq!(system.members.removed(), BTreeSet::from([9, 4]));
        assert!(system.members.admit(1, disk(1)).is_err());
        assert_eq!(system.members.admit(1, disk(100)), Ok(()));
    }

    #[test]
    fn a_restore_below_level_10_shuts_out_the_old_disk_of_its_own_id_too_and_frees_every_id() {
        let mut system = before();
        let mut restored = refound(RefoundingCause::Restored, 20);
        // The Raft membership may know a data directory that the records lack.
        restored.lost.insert(2, Some(disk(22)));
        system.refound(restored);
        let own = system.members.get(2).unwrap();
        assert_eq!((own.instance, own.zone.as_str()), (Some(disk(20)), ""));
        assert_eq!(system.members.fenced(), [9, 1, 3, 33, 2, 22].map(disk).into());
        assert!(system.members.removed().is_empty());
        assert_eq!(system.members.admit(9, disk(90)), Ok(()));
    }

    /// [`before`] at the level of names, where node 5 is named and node 3 is leaving.
    fn with_names() -> System {
        let mut system = before();
        let level = MemberCommand::NAMES_LEVEL;
        let finalized = system.features.finalize(crate::RIVVEN_FEATURE, level, true);
        finalized.unwrap().unwrap();
        let naming = system.members.naming([1, 5, 9].into()).unwrap();
        assert_eq!(naming, MemberCommand::Name { nodes: [5].into() });
        system.members.apply(naming).unwrap();
        let leave = MemberCommand::Leave {
            node: 3,
            instance: None,
            forced: None,
        };
        system.members.apply(leave).unwrap();
        system
    }

    /// Code with which the group refuses `node` with a new data directory; empty if it admits the node.
    fn refusal(system: &System, node: NodeId) -> String {
        let joined = system.members.clone().apply(join(node, 100));
        joined.err().map(|refusal| refusal.code).unwrap_or_default()
    }

    #[test]
    fn only_named_nodes_join_and_a_name_readmits_no_removed_node() {
        assert_eq!(refusal(&before(), 6), "");
        let mut system = with_names();
        assert_eq!(system.members.naming([1, 5, 9].into()), None);
        system
            .members
            .apply(MemberCommand::Name { nodes: [9].into() })
            .unwrap();
        assert_eq!(
            [5, 6, 9].map(|node| refusal(&system, node)),
            ["", "not-let-in", "member-removed"]
        );
        system
            .members
            .apply(MemberCommand::Welcome { node: 6, role: None })
            .unwrap();
        system.members.apply(MemberCommand::Forget { node: 5 }).unwrap();
        assert_eq!([5, 6].map(|node| refusal(&system, node)), ["member-removed", ""]);
    }

    #[test]
    fn names_and_removed_ids_survive_every_refounding_and_a_snapshot() {
        use RefoundingCause::{Recovered, Restored, RestoredInPlace};
        for cause in [Restored, RestoredInPlace, Recovered] {
            let mut system = with_names();
            system.refound(refound(cause, 2));
            let mut bytes = Vec::new();
            system.encode(&mut bytes).unwrap();
            let system = System::decode(Features::default(), &mut &*bytes).unwrap();
            assert_eq!(
                [1, 5, 6, 3, 9].map(|node| refusal(&system, node)),
                ["", "", "not-let-in", "member-removed", "member-removed"],
                "{cause:?}"
            );
        }
    }

    #[test]
    fn a_backup_of_an_earlier_level_keeps_its_removed_ids_except_that_of_the_restored_node() {
        let mut system = before();
        system.members.apply(MemberCommand::Forget { node: 2 }).unwrap();
        let Refound { record, addr, lost } = refound(RefoundingCause::Restored, 20);
        for command in SystemCommand::of_refounding(record, addr, lost) {
            match command {
                SystemCommand::Refound(refound) => _ = system.refound(*refound),
                command => drop(system.apply(10, command).unwrap()),
            }
        }
        assert_eq!(system.members.removed(), [9].into());
    }

    #[test]
    fn named_ids_are_bounded() {
        let mut system = before();
        let many: BTreeSet<NodeId> = (100..3_000).collect();
        system
            .members
            .apply(system.members.naming(many.clone()).unwrap())
            .unwrap();
        assert_eq!(
            [1_123, 1_124].map(|node| refusal(&system, node)),
            ["", "not-let-in"]
        );
        assert_eq!(system.members.naming(many), None);
    }

    #[test]
    fn names_jump_with_every_refounding_and_records_are_bounded() {
        let mut system = before();
        let open = |system: &mut System, index| match system
            .apply(index, SystemCommand::OpenSession { ttl_ms: 5_000 })
        {
            Ok(SystemResponse::SessionOpened { session }) => session,
            other => panic!("{other:?}"),
        };
        assert_eq!(open(&mut system, 10), SessionId(10));
        for _ in 0..=MAX_REFOUNDINGS {
            system.refound(refound(RefoundingCause::Recovered, 2));
        }
        let times = MAX_REFOUNDINGS as u64 + 1;
        assert_eq!(open(&mut system, 10), SessionId(10 + times * REFOUNDING_GAP));
        assert_eq!(system.refoundings.iter().len(), MAX_REFOUNDINGS);

        let mut bytes = Vec::new();
        system.encode(&mut bytes).unwrap();
        let decoded = |mut bytes: &[u8]| System::decode(Features::default(), &mut bytes);
        let restored = decoded(&bytes).unwrap();
        assert_eq!(restored.refoundings, system.refoundings);
        for cut in 0..bytes.len() {
            assert!(decoded(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }

    /// Noon of 1 January 2027 in milliseconds.
    const NOW_MS: u64 = 1_798_804_800_000;

    #[test]
    fn the_time_counts_from_its_level_on_and_survives_a_snapshot() {
        for (level, first_session) in [(6, REFOUNDING_GAP + 12), (7, NOW_MS * 1_000 + 3)] {
            let mut system = before();
            system
                .features
                .finalize(crate::RIVVEN_FEATURE, level, true)
                .unwrap()
                .unwrap();
            let mut command = refound(RefoundingCause::Recovered, 2);
            command.record.at_ms = NOW_MS;
            system.refound(command);
            let mut bytes = Vec::new();
            system.encode(&mut bytes).unwrap();
            assert_eq!(bytes[0], 2);
            let mut system = System::decode(Features::default(), &mut &*bytes).unwrap();
            let session = SessionId(first_session);
            assert_eq!(
                system.open_session(12, 5_000, None),
                SystemResponse::SessionOpened { session }
            );
        }
    }

    #[test]
    fn revisions_and_leases_jump_and_the_history_of_the_map_ends() {
        let mut store = KvStore::new();
        let ctx = ApplyCtx::new(1, 1);
        store.apply(&ctx, KvCommand::put("k", "1"));
        store.apply(&ctx, KvCommand::GrantLease { ttl_ms: 60_000 });
        store.refounded(&ctx);
        let KvResponse::Leased { lease, .. } = store.apply(&ctx, KvCommand::GrantLease { ttl_ms: 60_000 })
        else {
            panic!("no lease");
        };
        assert_eq!(lease.0, REFOUNDING_GAP + 2);
        assert_matches!(store.apply(&ctx, KvCommand::put("k", "2")),
            KvResponse::Written { revision, .. } if revision == REFOUNDING_GAP + 2);
        assert!(store.get_at("k", 1).is_err());
        let mut bytes = Vec::new();
        KvStore::encode_snapshot(&store, &mut bytes).unwrap();
        let copy = KvStore::decode_snapshot(&mut bytes.as_slice()).unwrap();
        assert_eq!(copy.revision(), store.revision());
    }

    /// Golden bytes of format version 0. A change here is a change of the format.
    #[test]
    fn golden_vector_of_a_command_that_cannot_be_proposed() {
        let command = SystemCommand::Refound(Box::new(Refound {
            lost: BTreeMap::from([(1, None)]),
            ..refound(RefoundingCause::Recovered, 5)
        }));
        assert_eq!(command.check().unwrap_err().code, "unknown-namespace");
        let bytes = postcard::to_vec(&command).unwrap();
        let expected = [
            b"\x06\x01\x01\x02".to_vec(),
            vec![5; 16],
            vec![7; 16],
            b"\x03\x01\x02\x03\x03\x09".to_vec(),
            postcard::to_vec(&"new:1".parse::<PeerAddr>().unwrap()).unwrap(),
            b"\x01\x01\x00".to_vec(),
        ];
        assert_eq!(bytes, expected.concat());
    }
}
