//! Grants for the methods, shards and transfers of a program.

use std::future::ready;

use bytes::Bytes;
use rivven_cluster::{
    Call, ClientConfig, Outcome,
    calls::Requester,
    identity::{AccessChange, KeyGrant, KeyGrants, Label, Roles, SanTemplate, Subject, issue_with_access},
    shards::OwnerMethod,
    simulation,
    transport::{CallCtx, Rejection, Transfer, TransferCtx, methods},
};

use serde::{Deserialize, Serialize};

use crate::common::{TIMEOUT, new_rig};

methods! {
    /// Calls `Debit` on its own node.
    Order = 0x8000, "shop.order", Client, 0 => 0, () => (), Roles::ANY;
    Debit = 0x8001, "shop.debit", Client, 0 => 0, () => (), Roles::ANY;
}

impl OwnerMethod for Debit {
    fn key((): &()) -> impl AsRef<[u8]> {
        "account"
    }
}

/// Typed call with the grant of `Order`.
#[derive(Serialize, Deserialize)]
struct TypedOrder;

impl Call for TypedOrder {
    const NAME: &str = "shop.order";
    type Answer = ();
}

struct Import;

impl Transfer for Import {
    const ID: u16 = 0x8000;
    const NAME: &'static str = "shop.import";
    const MAX_HEADER: usize = 0;
    const MAX_RECEIPT: usize = 0;
    const ROLES: Roles = Roles::ANY;
    type Header = ();
    type Receipt = ();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_client_reaches_only_the_handlers_that_it_is_granted() {
    let hosts = new_rig(1);
    let nodes = hosts.start_all().await;
    let node = &nodes[0];
    let ctx = || CallCtx::timeout(TIMEOUT);
    let accounts = node.shards("accounts", 1, async |_| Ok(())).unwrap();
    accounts.serve(Debit, |_, ()| ready(Ok(()))).unwrap();
    accounts.on(async |_, _: TypedOrder, _| Ok(())).unwrap();
    node.serve(async |_: TypedOrder, _| Ok(())).unwrap();
    node.router()
        .serve(Order, &Requester::from(node), move |node, ()| async move {
            let debited = node.call_owner::<Debit>("accounts", &(), ctx()).await;
            debited.map_err(Rejection::maybe_executed)
        });
    node.router()
        .register_transfer::<Import, _, _>(|_, (), _| ready(Ok(())));

    let certs = hosts.path().join("certs");
    for (name, prefix, expected) in [
        ("jobs", "jobs/", [false, false, false]),
        ("orders", "rivven/methods/shop.order/", [true, false, false]),
        ("shop", "rivven/methods/shop.", [true, true, true]),
    ] {
        let grant = KeyGrant {
            prefix: prefix.into(),
            may_write: true,
        };
        let access = AccessChange {
            role: None,
            keys: Some(KeyGrants::new(vec![grant]).unwrap()),
        };
        let subject = Subject::Client(Label::new(name).unwrap());
        issue_with_access(&certs, &subject, &SanTemplate::default(), access).unwrap();
        let config = ClientConfig::new(certs.join(format!("client-{name}")), [hosts.quic(1).into()]);
        let transport = config.open_transport().unwrap();
        let client = simulation::connect(transport.clone(), &config.nodes)
            .await
            .unwrap();
        let ordered = client.call_any::<Order>(&(), ctx()).await;
        let debited = client.call_owner::<Debit>("accounts", &(), ctx()).await;
        let source = |_| ready(Ok(Bytes::new()));
        let imported = transport
            .send_stream::<Import, _, _>(1, &(), source, TransferCtx::new())
            .await;
        let errors = [
            ordered
                .err()
                .map(|error| (error.code().to_owned(), error.outcome())),
            debited
                .err()
                .map(|error| (error.code().to_owned(), error.outcome())),
            imported
                .err()
                .map(|error| (error.code().to_owned(), error.outcome())),
        ];
        let refusal = || ("method-not-granted".to_owned(), Outcome::NotDone);
        assert_eq!(
            errors,
            expected.map(|is_served| (!is_served).then(refusal)),
            "{name}"
        );
        for target in [client.any_node(), client.owner("accounts", "ann")] {
            let error = target.with_timeout(TIMEOUT).call(&TypedOrder).await.err();
            let error = error.map(|error| (error.code().to_owned(), error.outcome()));
            assert_eq!(error, errors[0], "{name}");
        }
        client.shutdown().await;
    }
    node.kill().await;
}
