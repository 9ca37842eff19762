//! The stored form of a page, and the horizons that dropped pages leave.

use rivven_types::internal::SplitMix64;

use super::*;

fn receipt(number: u8) -> Receipt {
    Receipt {
        id: CallId([number; 16]),
        verdict: Verdict::Answer(vec![number].into()),
    }
}

fn page(shard: u32, revision: u64, receipt: &Receipt) -> StoredPage {
    StoredPage {
        key: format!("page-{revision}"),
        revision,
        value: encode_page(vec![shard], vec![receipt]).unwrap(),
    }
}

/// See `docs/formats/entities.md`.
#[test]
fn golden_page() {
    let failure = Receipt {
        id: CallId([2; 16]),
        verdict: Verdict::Failure {
            code: "no".into(),
            message: "why".into(),
        },
    };
    let golden = include_bytes!("../../golden/receipts-v1.bin");
    let encoded = encode_page(vec![3, 300], vec![&receipt(1), &failure]).unwrap();
    assert_eq!(encoded, golden[..]);
    assert_eq!(shards_of(golden), Some(vec![3, 300]));
    assert_eq!(
        decode_page(golden),
        Some((vec![3, 300], vec![receipt(1), failure]))
    );
}

#[test]
fn an_old_page_raises_the_horizon_of_its_shard_only() {
    let mut receipts = Receipts::new(2, usize::MAX);
    let applied = receipt(1);
    receipts.load(0, page(0, 7, &applied));
    receipts.load(0, page(1, 8, &receipt(2)));
    for _ in 0..KEPT_SECONDS {
        receipts.tick(usize::MAX);
    }
    assert_eq!(receipts.find(0, applied.id, 6), Known::Ended(applied.verdict));
    assert!(!receipts.is_fresh(6) && receipts.is_fresh(receipts.revision()));

    receipts.tick(usize::MAX);
    assert_eq!(receipts.find(0, applied.id, 6), Known::Forgotten);
    assert_eq!(receipts.find(0, receipt(3).id, 7), Known::New);
    assert_eq!(receipts.find(1, receipt(3).id, 0), Known::New);
    let dropped = receipts.take_dropped();
    assert_eq!(dropped.keys, ["page-7".to_owned()].into());
    assert_eq!(dropped.horizons, [(0, 7)].into());
    assert_eq!((receipts.memory, receipts.index.capacity()), (0, 0));
}

#[test]
fn an_unreadable_page_makes_earlier_calls_unknown() {
    let mut receipts = Receipts::new(2, usize::MAX);
    let mut unreadable = page(0, 7, &receipt(1));
    unreadable.value = Bytes::from_static(b"\x09later format");
    receipts.load(1, unreadable);
    assert_eq!(receipts.find(1, receipt(1).id, 6), Known::Forgotten);
    assert_eq!(receipts.take_dropped().horizons, [(0, 7), (1, 7)].into());
}

#[test]
fn a_call_with_a_receipt_is_never_new_in_whatever_order_pages_come_and_go() {
    const MAX_MEMORY: usize = 2_000;
    for seed in 0..20 {
        let mut random = SplitMix64::new(seed, 0);
        let mut receipts = Receipts::new(3, MAX_MEMORY);
        let mut applied = Vec::new();
        for number in 0..100 {
            let shard = u32::try_from(random.below(3)).unwrap();
            let revision = 1 + 100 * random.below(50) + u64::from(number);
            receipts.load(shard, page(shard, revision, &receipt(number)));
            applied.push((shard, receipt(number).id, random.below(revision)));
            receipts.tick(MAX_MEMORY);
            assert!(receipts.memory <= MAX_MEMORY, "seed {seed}");
            for (shard, id, mark) in &applied {
                assert_ne!(receipts.find(*shard, *id, *mark), Known::New, "seed {seed}");
            }
        }
    }
}
