//! Grants for the calls, the state and the deletion of an entity.

use rivven_cluster::{
    Call, Client, ClientConfig, Context, Entity, Error, Handle, Result,
    entities::Entities,
    identity::{AccessChange, KeyGrant, KeyGrants, Label, SanTemplate, Subject, issue_with_access},
};
use serde::{Deserialize, Serialize};

use crate::common::{TIMEOUT, new_rig};

#[derive(Default, Serialize, Deserialize)]
struct Visits(u64);

impl Entity for Visits {
    const NAME: &str = "visits";
    const SHARDS: u32 = 1;
}

#[derive(Serialize, Deserialize)]
struct Visit;

impl Call for Visit {
    const NAME: &str = "visits.visit";
    type Answer = ();
}

impl Handle<Visit> for Visits {
    async fn handle(&mut self, _: Visit, _: Context) -> Result<()> {
        self.0 += 1;
        Ok(())
    }
}

fn code<T>(result: Result<T, Error>) -> String {
    result.map_or_else(|error| error.code().to_owned(), |_| "ok".to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restricted_client_needs_a_grant_to_call_to_read_and_to_delete() {
    const CALL: &str = "rivven/methods/visits.";
    const DELETE: &str = "rivven/methods/entities.delete/";
    const STATE: &str = "rivven/entities/visits/ann";

    let hosts = new_rig(1);
    let nodes = hosts.start_all().await;
    nodes[0]
        .serve_entities(Entities::<Visits>::new().on::<Visit>())
        .unwrap();
    let certs = hosts.path().join("certs");
    for (name, prefixes, expected) in [
        (
            "caller",
            [CALL, DELETE],
            ["ok", "query-refused", "key-not-granted"],
        ),
        ("owner", [STATE, DELETE], ["method-not-granted", "ok", "ok"]),
    ] {
        let grants = prefixes.map(|prefix| KeyGrant {
            prefix: prefix.into(),
            may_write: true,
        });
        let access = AccessChange {
            role: None,
            keys: Some(KeyGrants::new(grants.into()).unwrap()),
        };
        let subject = Subject::Client(Label::new(name).unwrap());
        issue_with_access(&certs, &subject, &SanTemplate::default(), access).unwrap();
        let config = ClientConfig::new(certs.join(format!("client-{name}")), [hosts.quic(1).into()]);
        let client = Client::connect(config).await.unwrap();
        let ann = client.entity::<Visits>("ann").with_timeout(TIMEOUT);
        let codes = [
            code(ann.call(&Visit).await),
            code(ann.get().await),
            code(ann.delete().await),
        ];
        assert_eq!(codes, expected, "{name}");
        client.shutdown().await;
    }
    nodes[0].kill().await;
}
