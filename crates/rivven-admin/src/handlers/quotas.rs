//! Quotas of clients.

use rivven_cluster::monitoring::Resources;

use super::{Params, Prepared, listing::listing, paging::PageQuery};
use crate::api::{QuotasBody, ResourcesBody};

pub(crate) fn list(params: &mut Params<'_>) -> Prepared<QuotasBody> {
    let page = PageQuery::take(&mut params.query, "a name")?;
    listing(async move |api, out| {
        let mut used = api.cluster.client_use().await?;
        let mut out = page.begin(out);
        used.clients.retain(|name, _| page.admits(name));
        out.field("in_force", &api.cluster.limits_clients());
        out.field("client_quota", &body(used.quota));
        let clients = used.clients.into_iter().map(|(name, used)| (name, body(used)));
        out.map("clients", clients).await;
        out.field("total", &body(used.total.used));
        out.field("total_limit", &body(used.total.limit));
        Ok(out.finish())
    })
}

const fn body(resources: Resources) -> ResourcesBody {
    let Resources {
        sessions,
        leases,
        keys,
        bytes,
    } = resources;
    ResourcesBody {
        sessions,
        leases,
        keys,
        bytes,
    }
}
