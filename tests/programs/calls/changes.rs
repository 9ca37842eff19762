//! Calls between two releases of a program.

use rivven_cluster::{
    Outcome,
    calls::Requester,
    shards::OwnerMethod,
    transport::{CallCtx, Rejection, methods},
};
use rivven_sim::run;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{SECOND, call, check_failed, start};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    cents: u64,
}
call!(Old, "shop.charge" => Self);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct New {
    note: Option<String>,
    cents: i64,
}
call!(New, "shop.charge" => Self);

fn new(cents: i64, note: Option<&str>) -> New {
    let note = note.map(str::to_owned);
    New { note, cents }
}

#[test]
fn a_typed_call_gains_a_field_and_is_never_misread() {
    run(0, async |world| {
        let hosts = start(&world, 2, |node| match node.node_id() {
            1 => node.serve(async |old: Old, _| Ok(old)),
            _ => node.serve(async |charge: New, _| Ok(new(charge.cents - 100, Some("rebate")))),
        });
        let hosts = hosts.await;
        let node = hosts[0].cluster().unwrap();
        let [of_old, of_new] = [1, 2].map(|id| node.node(id));
        assert_eq!(of_old.call(&new(500, Some("tea"))).await, Ok(new(500, None)));
        assert_eq!(of_new.call(&Old { cents: 500 }).await, Ok(Old { cents: 400 }));

        let refund = new(-500, None);
        check_failed(of_old.call(&refund).await, "malformed-request", Outcome::NotDone);
        assert_eq!(node.any_node().call(&refund).await.unwrap().cents, -600);
        check_failed(
            of_new.call(&Old { cents: 1 }).await,
            "malformed-response",
            Outcome::Unknown,
        );
    });
}

methods! {
    Charge = 0x8100, "shop.charge", Client, 16 => 16, u64 => u64;
    SignedRequest = 0x8100, "shop.charge", Client, 16 => 16, i64 => u64;
    SignedAnswer = 0x8100, "shop.charge", Client, 16 => 16, u64 => i64;
    /// Calls the owner of its key with `SignedRequest`, and then with `Later`. Returns the codes of their errors.
    Checkout = 0x8101, "shop.checkout", Client, 0 => 64, () => [String; 2];
    /// Method that the owner's release lacks.
    Later = 0x8102, "shop.later", Client, 0 => 0, () => (), rivven_cluster::identity::Roles::NODE, {
        const HAS_FALLBACK: bool = true;
    };
}

macro_rules! of_one_key {
    ($($method:ty),*) => {$(
        impl OwnerMethod for $method {
            fn key(_: &Self::Request) -> impl AsRef<[u8]> {
                "key"
            }
        }
    )*};
}
of_one_key!(Charge, SignedRequest, Checkout, Later);

fn ctx() -> CallCtx {
    CallCtx::timeout(60 * SECOND)
}

#[test]
fn a_method_whose_types_have_changed_is_refused() {
    run(0, async |world| {
        let hosts = start(&world, 2, |node| {
            node.router().register::<Charge, _, _>(async |_, cents| Ok(cents));
            Ok(())
        });
        let node = hosts.await[0].cluster().unwrap();
        for to in [1, 2] {
            assert_eq!(node.call::<Charge>(to, &500, ctx()).await.unwrap(), 500);
            let refused = node.call::<SignedRequest>(to, &500, ctx()).await;
            check_failed(refused.map_err(Into::into), "malformed-request", Outcome::NotDone);
            let unread = node.call::<SignedAnswer>(to, &500, ctx()).await;
            check_failed(unread.map_err(Into::into), "maybe-executed", Outcome::Unknown);
        }
    });
}

async fn checkout(requester: Requester) -> Result<[String; 2], Rejection> {
    assert_eq!(
        requester.call_owner::<Charge>("set", &500, ctx()).await.unwrap(),
        500
    );
    let changed = requester.call_owner::<SignedRequest>("set", &500, ctx()).await;
    let later = requester.call_owner::<Later>("set", &(), ctx()).await;
    Ok([changed.unwrap_err(), later.unwrap_err()].map(|error| error.code().to_owned()))
}

#[test]
fn the_handler_of_a_shard_learns_at_once_of_an_older_owner() {
    run(0, async |world| {
        let hosts = start(&world, 1, |node| {
            let set = node.shards("set", 1, async |_| Ok(()))?;
            let requester = Requester::from(node);
            set.serve(Charge, async |_, cents| Ok(cents))?;
            set.serve(Checkout, move |_, ()| checkout(requester.clone()))
        });
        let node = hosts.await[0].cluster().unwrap();
        node.call_owner::<Charge>("set", &0, ctx()).await.unwrap();
        let began = Instant::now();
        let codes = node.call_owner::<Checkout>("set", &(), ctx()).await.unwrap();
        assert_eq!(codes, ["malformed-request", "unknown-method"]);
        assert!(began.elapsed() < SECOND);
    });
}
