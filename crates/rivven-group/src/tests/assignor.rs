//! Shares that the assignor computes.

use std::collections::BTreeSet;

use rivven_cluster::TopicId;
use rivven_types::internal::SplitMix64;

use crate::{
    assign::{Share, Topics, assign},
    types::{Grants, MAX_SHARE, PartitionId, Sources},
};

type Members = Vec<(Sources, Vec<PartitionId>)>;

/// Assigns as if each member worked on its previous target. Topic `n` has the name `n` and `counts[n]` partitions.
fn assigned(mut members: Members, counts: &[u32]) -> Members {
    let topics = (0..)
        .zip(counts)
        .map(|(id, count)| (id.to_string(), Some((TopicId(id), *count))));
    let shares = members.iter_mut().map(|(sources, target)| Share {
        sources,
        granted: None,
        target,
    });
    assign(&mut shares.collect::<Vec<_>>(), &topics.collect::<Topics>());
    members
}

fn of_topics(ids: impl IntoIterator<Item = u64>) -> (Sources, Vec<PartitionId>) {
    (
        Sources::of_topics(ids.into_iter().map(|id| id.to_string())),
        Vec::new(),
    )
}

fn sizes(members: &Members) -> Vec<usize> {
    members.iter().map(|(_, target)| target.len()).collect()
}

/// iggy#1480.
#[test]
fn members_beyond_the_partitions_get_none() {
    assert_eq!(sizes(&assigned(vec![of_topics([0]); 4], &[2])), [1, 1, 0, 0]);
}

#[test]
fn the_smallest_number_of_shards_applies() {
    let members = vec![
        (Sources::Shards(16), Vec::new()),
        (Sources::Shards(4), Vec::new()),
    ];
    assert_eq!(sizes(&assigned(members, &[])), [2, 2]);
}

#[test]
fn partitions_that_are_not_granted_yet_move_first() {
    let sources = &Sources::Shards(2);
    let granted = Grants::from([(PartitionId::shard(1), 1)]);
    let mut targets = [vec![PartitionId::shard(0), PartitionId::shard(1)], Vec::new()];
    let mut shares = targets.each_mut().map(|target| Share {
        sources,
        granted: Some(&granted),
        target,
    });
    assign(&mut shares, &Topics::new());
    assert_eq!(targets, [[PartitionId::shard(1)], [PartitionId::shard(0)]]);
}

#[test]
fn a_share_ends_at_its_limit() {
    let members = vec![(Sources::Shards(100_000), Vec::new()); 2];
    assert_eq!(sizes(&assigned(members, &[])), [MAX_SHARE; 2]);
}

#[test]
fn a_newcomer_takes_its_part_of_every_topic() {
    let mut members = assigned(vec![of_topics([0, 1])], &[4, 4]);
    members.push(of_topics([0, 1]));
    let topics = assigned(members, &[4, 4])
        .remove(1)
        .1
        .into_iter()
        .map(|partition| partition.topic.unwrap().0);
    assert_eq!(topics.collect::<Vec<_>>(), [0, 0, 1, 1]);
}

/// kafka#19677: an assignor that changes its own result never lets a group rest.
#[test]
fn any_subscriptions_get_a_complete_and_stable_assignment() {
    for seed in 0..300 {
        let mut chance = SplitMix64::new(seed, 0);
        let mut members = Members::new();
        for _ in 0..8 {
            let counts = [(); 4].map(|()| u32::try_from(chance.below(7)).unwrap());
            let (sources, _) = of_topics((0..5).filter(|_| chance.happens(0.6)));
            match members.get_mut(usize::try_from(chance.below(8)).unwrap()) {
                Some(member) => member.0 = sources,
                None => members.push((sources, Vec::new())),
            }
            members = assigned(members, &counts);
            assert_eq!(assigned(members.clone(), &counts), members, "seed {seed}");

            let mut owners = BTreeSet::new();
            for (sources, target) in &members {
                for partition in target {
                    assert!(
                        sources
                            .topics()
                            .any(|name| name == partition.topic.unwrap().0.to_string())
                    );
                    assert!(owners.insert(*partition), "seed {seed}");
                }
            }
            let subscribed: BTreeSet<_> = members.iter().flat_map(|(sources, _)| sources.topics()).collect();
            let counts = subscribed
                .iter()
                .filter_map(|name| counts.get(name.parse::<usize>().unwrap()));
            assert_eq!(owners.len(), counts.sum::<u32>() as usize, "seed {seed}");
        }
    }
}
