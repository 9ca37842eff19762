//! The default minimum of in-sync replicas, and suspended replicas.

use super::*;

impl World {
    /// Topic without a minimum of its own, below level 10.
    fn with_default(replicas: &[NodeId]) -> Self {
        let mut world = Self::new("1", &[replicas]);
        let changes = [("min-in-sync-replicas".to_owned(), None)].into();
        let topic = Some(ORDERS);
        apply(&mut world.state, PartitionCommand::Configure { topic, changes });
        world
    }

    fn with_majority(replicas: &[NodeId]) -> Self {
        let mut world = Self::with_default(replicas);
        apply(&mut world.state, PartitionCommand::RequireMajorities);
        world
    }

    fn minimum(&self) -> usize {
        let topic = self.state.map().topic_of(ORDERS).unwrap();
        topic.min_in_sync(self.partition())
    }

    fn set_replication_factor(&mut self, replication_factor: u16) {
        let topic = ORDERS;
        let command = PartitionCommand::SetReplicationFactor {
            topic,
            replication_factor,
        };
        apply(&mut self.state, command);
    }

    fn suspend(&mut self, node: NodeId) {
        let (start, replicas) = self.own(node);
        let at_ms = self.now_ms;
        self.propose(ReplicaCommand::Suspend {
            start,
            at_ms,
            replicas,
        })
        .unwrap();
        self.settle();
    }
}

#[test]
fn a_replica_that_left_under_the_earlier_minimum_does_not_become_eligible() {
    let mut world = World::with_default(&[1, 2, 3]);
    world.report(&[1]).unwrap();
    assert_eq!(world.minimum(), 1);
    apply(&mut world.state, PartitionCommand::RequireMajorities);
    assert_eq!(world.minimum(), 2);
    world.kill(&[1]);
    assert_eq!(world.shape(), (None, vec![1]));
}

#[test]
fn an_explicit_minimum_stays_and_a_snapshot_keeps_the_default() {
    let mut explicit = World::three("1");
    apply(&mut explicit.state, PartitionCommand::RequireMajorities);
    assert_eq!(explicit.minimum(), 1);

    let mut world = World::with_majority(&[1, 2, 3]);
    let bytes = postcard::to_vec(&world.state).unwrap();
    assert_eq!(bytes[0], 3, "format version");
    world.state = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(world.minimum(), 2);
}

#[test]
fn more_replicas_raise_the_minimum_only_once_they_are_in_sync() {
    let mut world = World::with_majority(&[1]);
    world.set_replication_factor(3);
    assert_eq!(world.minimum(), 1);
    world.settle();
    assert_eq!((world.partition().adding().count(), world.minimum()), (2, 1));
    let all: Vec<NodeId> = world.partition().replicas().collect();
    world.report(&all).unwrap();
    world.settle();
    assert_eq!(world.minimum(), 2);
}

#[test]
fn a_move_ends_only_when_the_new_majority_is_in_sync() {
    let mut world = World::with_majority(&[1, 2, 3]);
    world.set_replication_factor(4);
    world.settle();
    world.report(&[1, 4]).unwrap();
    world.settle();
    assert_eq!((world.partition().adding().count(), world.minimum()), (1, 2));
    world.report(&[1, 2, 4]).unwrap();
    world.settle();
    assert_eq!((world.partition().adding().count(), world.minimum()), (0, 3));
}

#[test]
fn fewer_replicas_end_the_eligibility_with_the_minimum() {
    let mut world = World::with_majority(&[1, 2, 3]);
    world.report(&[1]).unwrap();
    assert!(world.partition().eligible().eq([2, 3]));
    world.set_replication_factor(1);
    assert_eq!((world.minimum(), world.partition().eligible().count()), (1, 0));
}

#[test]
fn only_a_topic_with_two_replicas_has_the_notice_about_restarts() {
    let has_notice = |world: World| {
        world
            .state
            .map()
            .topic_of(ORDERS)
            .unwrap()
            .pause_notice()
            .is_some()
    };
    assert!(has_notice(World::with_majority(&[1, 2])));
    assert!(!has_notice(World::with_majority(&[1, 2, 3])));
    assert!(!has_notice(World::with_default(&[1, 2])));
}

#[test]
fn a_suspended_replica_with_all_data_takes_over_after_its_repair() {
    for (stalled, lost) in [(2, 1), (1, 2)] {
        let mut world = World::with_majority(&[1, 2, 3]);
        world.kill(&[3]);
        world.suspend(stalled);
        world.kill(&[lost]);
        assert_eq!(world.partition().leader(), None);
        assert!(world.partition().suspended().eq([stalled]));
        world.repair(stalled);
        assert_eq!(world.shape(), (Some(stalled), vec![stalled]));
    }
}

#[test]
fn a_suspended_replica_cannot_take_over_once_it_may_lack_data() {
    let writes_resume: fn(&mut World) = |world| {
        world.report(&[1, 3]).unwrap();
        world.kill(&[3]);
    };
    let damage_is_found: fn(&mut World) = |world| {
        world.fail(2);
        // A delayed command changes nothing.
        world.suspend(2);
    };
    for event in [writes_resume, damage_is_found] {
        let mut world = World::with_majority(&[1, 2, 3]);
        world.report(&[1, 2]).unwrap();
        world.suspend(2);
        event(&mut world);
        world.kill(&[1]);
        world.repair(2);
        assert_eq!(world.partition().leader(), None);
    }
}

#[test]
fn without_positions_a_replica_that_lacks_its_storage_yields_to_another() {
    let mut world = World::three("2");
    world.kill(&[1, 2, 3]);
    let start = registration(1, 2, None).start();
    let positions = None;
    world
        .propose(ReplicaCommand::Crashed { start, positions })
        .unwrap();
    let positions = vec![(ORDERS, 0, Position::EMPTY)];
    world.propose(ReplicaCommand::Lacks { start, positions }).unwrap();
    world.register(1, 2);
    world.members.insert(1, Liveness::Alive);
    world.settle();
    assert_eq!(world.partition().leader(), None);
    world.restart(2, None);
    assert_eq!(world.partition().leader(), Some(2));
}
