//! The program of `docs/entities.md`.

use rivven_node::{App, Call, Client, Context, Entity, Handle, Result};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) cents: u64,
}

impl Entity for Account {
    const NAME: &str = "accounts";
}

#[derive(Serialize, Deserialize)]
struct Deposit {
    cents: u64,
}

impl Call for Deposit {
    const NAME: &str = "accounts.deposit";
    type Answer = u64;
}

impl Handle<Deposit> for Account {
    async fn handle(&mut self, deposit: Deposit, _: Context) -> Result<u64> {
        self.cents = self.cents.checked_add(deposit.cents).ok_or("too rich")?;
        Ok(self.cents)
    }
}

pub(crate) fn setup(app: &mut App) -> Result<()> {
    app.entities::<Account>().on::<Deposit>();
    Ok(())
}

pub(crate) async fn pay_ann(client: &Client) -> Result<u64> {
    Ok(client
        .entity::<Account>("ann")
        .call(&Deposit { cents: 30 })
        .await?)
}
