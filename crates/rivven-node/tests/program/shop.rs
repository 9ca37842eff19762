//! The program under test. It has one part of each kind, and uses no other crate of the project.

use rivven_node::{App, Call, Context, Entity, Handle, Result, State};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
struct ShopConfig {
    price: u64,
    password: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Price;

impl Call for Price {
    const NAME: &str = "shop.price";
    type Answer = u64;
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Cart {
    items: u64,
}

impl Entity for Cart {
    const NAME: &str = "carts";
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Add;

impl Call for Add {
    const NAME: &str = "carts.add";
    type Answer = u64;
}

impl Handle<Add> for Cart {
    async fn handle(&mut self, _: Add, _: Context) -> Result<u64> {
        self.items += 1;
        Ok(self.items)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Visits(u64);

impl State for Visits {
    type Command = u64;
    type Answer = u64;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// The password also selects a fault.
pub(crate) fn setup(app: &mut App) -> Result<()> {
    let shop: ShopConfig = app.config("shop")?;
    match shop.password.as_str() {
        "refuse" => return Err("the till is locked".into()),
        "panic" => panic!("the till is broken"),
        "unreachable" => app.share_with::<()>(async { Err("the bank does not answer".into()) }),
        "fail" => app.task("till", async |_| Err("the till is empty".into())),
        "entities" => drop(app.entities::<Cart>()),
        "add" => drop(app.entities::<Cart>().on::<Add>().on::<Add>()),
        "call" => app.serve(async |_: Price, _: Context| Ok(0)),
        "job" => app.singleton("my job", async |_| Ok(())),
        "state" => app.state("Visits", Visits::default()),
        _ => {}
    }
    app.share(shop);
    app.serve(async |_: Price, cx: Context| Ok(cx.shared::<ShopConfig>()?.price));
    app.entities::<Cart>().on::<Add>();
    app.state("visits", Visits::default());
    app.singleton("billing", async |run| {
        tracing::info!("the shop sends its invoices");
        run.cancelled().await;
        Ok(())
    });
    app.task("door", async |cluster| {
        cluster.stopping().await;
        tracing::info!("the shop has closed its door");
        Ok(())
    });
    Ok(())
}
