//! The second program of `docs/keys.md`.

use rivven_cluster::{Client, Result};

use super::manual::Spec;

pub(crate) async fn reconcile(client: &Client, mut scale: impl FnMut(&str, u32)) -> Result<()> {
    let mut specs = client.mirror::<Spec>("spec/").await?;
    loop {
        let view = specs.next().await?;
        for (name, spec) in view.iter() {
            if let Ok(spec) = spec {
                scale(name, spec.replicas);
            }
        }
    }
}
