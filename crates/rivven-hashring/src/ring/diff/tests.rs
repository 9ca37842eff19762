//! Tests of ring differences against lookups of single positions, with exact sums.

use alloc::{format, string::ToString, vec::Vec};

use proptest::prelude::*;

use super::*;

fn ring(names: impl IntoIterator<Item = u32>) -> Ring {
    let mut ring = Ring::new(16);
    ring.add_all(names.into_iter().map(|i| format!("node{i}")))
        .unwrap();
    ring
}

fn owner(ring: &Ring, at: u64) -> Option<&NodeName> {
    ring.owner_at(Position(at)).ok()
}

proptest! {
    #[test]
    fn a_range_moved_exactly_if_its_positions_have_another_owner(from in 0..64u32, to in 0..64u32) {
        let nodes = |bits: u32| ring((0..6).filter(move |i| bits >> i & 1 == 1));
        let from = nodes(from);
        let to = nodes(to);
        let diff = from.diff(&to);
        let mut next = 0_u128;
        let mut sum = 0;
        for moved in diff.ranges() {
            // Ranges are ordered and disjoint, and both rings confirm the owners at each edge.
            prop_assert!(u128::from(moved.first.0) >= next && moved.last >= moved.first);
            for at in [moved.first.0, moved.first.0 / 2 + moved.last.0 / 2, moved.last.0] {
                prop_assert_eq!((owner(&from, at), owner(&to, at)), (moved.from, moved.to));
            }
            if let Some(before) = moved.first.0.checked_sub(1).filter(|at| u128::from(*at) >= next) {
                prop_assert_eq!(owner(&from, before), owner(&to, before));
            }
            next = u128::from(moved.last.0) + 1;
            sum += moved.positions();
        }
        prop_assert_eq!(sum, diff.positions());
        prop_assert_eq!(sum == 0, from == to);
        prop_assert_eq!(to.diff(&from).positions(), sum);
    }
}

#[test]
fn neighbours_with_the_same_fate_are_one_range() {
    let from = ring(0..3);
    let to = ring(0..4);
    let ranges: Vec<_> = from.diff(&to).ranges().collect();
    // At most one range per token of the new node, and one more for the range that wraps around.
    assert!((1..=17).contains(&ranges.len()), "{}", ranges.len());
    assert!(
        ranges
            .iter()
            .all(|moved| moved.to.is_some_and(|name| name.as_str() == "node3"))
    );
    for [one, next] in ranges.array_windows() {
        let follows = next.first.0 == one.last.0 + 1;
        assert!(!follows || one.from != next.from);
    }
}

#[test]
fn a_first_node_gets_the_whole_circle_and_a_joiner_its_share() {
    let none = ring(0..0);
    let one = ring(0..1);
    assert_eq!(none.diff(&one).positions(), 1 << 64);
    assert_eq!(none.diff(&one).ranges().count(), 1);
    assert_eq!(none.diff(&ring(0..0)).positions(), 0);
    assert_eq!(none.shares(), []);

    let from = ring(0..9);
    let to = ring(0..10);
    let shares = to.shares();
    let total: f64 = shares.iter().map(|(_, share)| share).sum();
    assert!((total - 1.0).abs() < 1e-12, "{total}");
    let (joiner, share) = shares[9];
    assert_eq!(joiner.name().to_string(), "node9");
    assert!((from.diff(&to).fraction() - share).abs() < 1e-15);
}
