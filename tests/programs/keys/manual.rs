//! The first program of `docs/keys.md`.

use rivven_cluster::{Client, Result};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Spec {
    pub(crate) replicas: u32,
}

pub(crate) async fn scale_up(client: &Client) -> Result<Option<Spec>> {
    let spec = client.key::<Spec>("spec/shop");
    spec.put(&Spec { replicas: 2 }).await?;
    spec.update(|spec| spec.replicas += 1).await?;
    Ok(spec.get().await?)
}
