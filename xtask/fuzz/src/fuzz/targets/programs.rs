//! Fuzz targets of the data that a program's types read: bodies of typed calls, values of typed keys, and entities.

#[expect(dead_code, reason = "the parts that need a running host")]
#[path = "../../../../../crates/4-cluster/rivven-cluster-entities/src/receipts.rs"]
mod receipts;

use std::{collections::BTreeMap, net::SocketAddr};

use bytes::Bytes;
use rivven_cluster::{Call, Entity};
use rivven_cluster_client::{
    calls::{Envelope, decode_answer, decode_request, encode_request},
    entity::{state, wire},
    typed::json::{self, Document},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::receipts::{CallId, Known, Receipts, StoredPage};
use super::interface::Target;

/// Name of the key in error messages.
const KEY: &str = "fuzz";

/// Field that only a later release of [`Order`] knows.
const LATER: &str = "later";

/// Page with a receipt of [`PAGE_CALL`] in [`PAGE_SHARD`].
const PAGE: &[u8] =
    include_bytes!("../../../../../crates/4-cluster/rivven-cluster-entities/golden/receipts-v1.bin");
const PAGE_CALL: CallId = CallId([1; 16]);
const PAGE_SHARD: u32 = 3;

/// More seconds than any page is kept.
const PAGE_LIFETIME: usize = 100;

/// Request, value and entity with most shapes that serde has.
#[derive(Default, Serialize, Deserialize)]
struct Order {
    number: u64,
    total: i128,
    weight: f64,
    #[serde(default, alias = "remark", skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    steps: Vec<Step>,
    prices: BTreeMap<String, (u8, char)>,
    payment: Payment,
    sender: Option<SocketAddr>,
    anything: Value,
}

#[derive(Serialize, Deserialize)]
enum Step {
    Placed,
    Packed(Option<Option<bool>>),
    Sent { day: i16, signature: Bytes },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Payment {
    #[default]
    Open,
    Card {
        digits: u32,
    },
}

impl Call for Order {
    const NAME: &str = "fuzz.order";
    type Answer = Value;
}

impl Entity for Order {
    const NAME: &str = "orders";
}

impl Order {
    fn example() -> Self {
        let sent = Step::Sent {
            day: -3,
            signature: Bytes::from_static(b"\x00\xff"),
        };
        Self {
            number: 300,
            total: -1_999,
            weight: 0.1,
            note: Some("fragile".into()),
            steps: vec![Step::Placed, Step::Packed(Some(None)), sent],
            prices: [("tea".into(), (7, '€'))].into(),
            payment: Payment::Card { digits: 4_242 },
            sender: Some(SocketAddr::from(([10, 0, 0, 1], 80))),
            anything: json!({ "list": [null, true, 1.5] }),
        }
    }
}

/// Body of a typed call, also behind the header of a call to an owner or to an entity.
pub(super) struct CallBody;

impl Target for CallBody {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let orders = [Order::default(), Order::example()];
        let mut inputs = Vec::from_iter(orders.iter().filter_map(|order| encode_request(order).ok()));
        let head = wire::Head {
            id: PAGE_CALL,
            mark: 300,
            is_repeat: true,
            is_nested: false,
        };
        inputs.push(wire::join(&head, b"\x80"));
        inputs
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        // These must return, with or without an error.
        let message = Bytes::copy_from_slice(input);
        let _ = Envelope::open(input);
        let _ = wire::split::<wire::Head>(&message);
        let _ = wire::split::<wire::Reply>(&message);
        let _ = decode_answer::<Order>(input);

        let Ok(order) = decode_request::<Order>(input) else {
            return true;
        };
        // A handler that passes its request on must send what it has got.
        let Ok(sent) = encode_request(&order) else {
            return false;
        };
        let received = decode_request::<Order>(&sent);
        received.is_ok_and(|order| encode_request(&order).is_ok_and(|again| again == sent))
    }
}

/// Stored value of a typed key, which is then updated.
pub(super) struct TypedValue;

impl Target for TypedValue {
    fn corpus(&self) -> Vec<Vec<u8>> {
        stored_orders()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        let decoded = Document::decode::<Order>(KEY, Bytes::copy_from_slice(input));
        decoded
            .ok()
            .is_none_or(|(order, document)| survives_update(input, order, document))
    }
}

/// Stored state of an entity, which may lack fields, or a page of its receipts.
pub(super) struct EntityData;

impl Target for EntityData {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let incomplete = br#"{"number":7,"payment":{"kind":"Open"},"later":1}"#;
        [stored_orders(), vec![incomplete.to_vec(), PAGE.to_vec()]].concat()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        let stored = Bytes::copy_from_slice(input);
        let loaded = state::load::<Order>(KEY, Some(stored.clone()));
        let is_state_kept = loaded
            .ok()
            .is_none_or(|(order, document)| survives_update(input, order, document));
        is_state_kept && never_applies_twice(stored)
    }
}

/// JSON of this release, and of a later one with further fields at several depths.
fn stored_orders() -> Vec<Vec<u8>> {
    let own = serde_json::to_string(&Order::example()).unwrap_or_default();
    let later = own
        .replace(r#""number""#, r#""later":[1e3,{"a":"\u00e4"}],"number""#)
        .replace(r#""day""#, r#""carrier":null,"day""#)
        .replace(r#""digits""#, r#""bank":"x","digits""#)
        .replace(r#""note""#, r#""remark""#);
    vec![own.into(), later.into()]
}

/// Whether a change of the `order` that was read from `stored` is read back, and keeps the unknown field.
fn survives_update(stored: &[u8], mut order: Order, mut document: Document) -> bool {
    order.number ^= 1;
    order.note = None;
    order.steps.reverse();
    // A refusal stores nothing.
    if document.set(KEY, &order).is_err() {
        return true;
    }
    let Ok(read) = json::decode::<Order>(KEY, document.json()) else {
        return false;
    };
    let is_equal = serde_json::to_vec(&read).ok() == serde_json::to_vec(&order).ok();
    is_equal && (!has_later_field(stored) || has_later_field(document.json()))
}

fn has_later_field(json: &[u8]) -> bool {
    serde_json::from_slice::<Value>(json).is_ok_and(|value| value.get(LATER).is_some())
}

/// Whether a call for which the `page` has a receipt counts as applied or forgotten, even after the page has expired.
fn never_applies_twice(page: Bytes) -> bool {
    let mut receipts = Receipts::new(PAGE_SHARD + 1, usize::MAX);
    let stored = StoredPage {
        key: KEY.to_owned(),
        revision: 1,
        value: page,
    };
    receipts.load(PAGE_SHARD, stored);
    let was_new = receipts.find(PAGE_SHARD, PAGE_CALL, 0) == Known::New;
    for _ in 0..PAGE_LIFETIME {
        receipts.tick(usize::MAX);
    }
    was_new || receipts.find(PAGE_SHARD, PAGE_CALL, 0) == Known::Forgotten
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_valid_input_is_accepted() {
        let body = encode_request(&Order::example()).unwrap();
        assert_eq!(decode_request::<Order>(&body).unwrap().number, 300);
        let stored = stored_orders();
        assert!(has_later_field(&stored[1]));
        for json in stored {
            let (mut order, mut document) = Document::decode::<Order>(KEY, json.into()).unwrap();
            order.number += 1;
            assert!(document.set(KEY, &order).unwrap());
        }
    }
}
