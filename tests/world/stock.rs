//! Call that works on nodes and in clients, as `docs/methods.md` shows it.

use rivven_cluster::calls::{Requester, Retry};
use rivven_cluster::identity::Roles;
use rivven_cluster::transport::{CallCtx, CallError, methods};

methods! {
    /// Number of an article in stock.
    pub(crate) Stock = 0x8022, "shop.stock", Client, 256 => 16, String => u64, Roles::ANY;
}

pub(crate) async fn stock(requester: &Requester, item: &str) -> Result<u64, CallError> {
    let ctx = CallCtx::timeout(std::time::Duration::from_secs(10));
    let request = item.to_owned();
    let mut retry = Retry::until(ctx.deadline)
        .idempotent()
        .also_after(&["stocktaking"]);
    let attempt = || requester.call_leader::<Stock>("stock", 0, &request, ctx);
    requester.retry(&mut retry, attempt).await
}
