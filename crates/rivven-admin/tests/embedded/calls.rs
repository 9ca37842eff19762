//! Second release of a program whose call has gained a field, as `docs/calls.md` shows it.

use rivven_cluster::transport::{CallCtx, CallError, methods};
use rivven_cluster::{Cluster, NodeId};

methods! {
    /// Call of release 1: an article, and its price in euros.
    pub(crate) Price = 0x8020, "shop.price", Client, 256 => 16, String => u64;
    /// Call of release 2, which adds the currency.
    pub(crate) PriceIn = 0x8021, "shop.price-in", Client, 256 => 16, (String, String) => u64;
}

pub(crate) fn serve(cluster: &Cluster, price: fn(&str, &str) -> u64) {
    let router = cluster.router();
    router.register::<PriceIn, _, _>(move |_, (item, currency)| async move { Ok(price(&item, &currency)) });
    router.register::<Price, _, _>(move |_, item| async move { Ok(price(&item, "EUR")) });
}

pub(crate) async fn ask(cluster: &Cluster, to: NodeId, item: &str, currency: &str) -> Result<u64, CallError> {
    let ctx = || CallCtx::timeout(std::time::Duration::from_secs(10));
    let request = (item.to_owned(), currency.to_owned());
    match cluster.call::<PriceIn>(to, &request, ctx()).await {
        // The node runs release 1, and has done nothing. Fall back only if the old call means the same.
        Err(error) if error.code() == "unknown-method" && currency == "EUR" => {
            cluster.call::<Price>(to, &request.0, ctx()).await
        }
        answer => answer,
    }
}
