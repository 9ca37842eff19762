//! Quotas of clients.

use rivven_cluster::monitoring::Resources;

use super::{Call, listing::listing, operation::operation, paging::Paging};
use crate::{
    api::{QuotasBody, ResourcesBody},
    error::Answer,
};

operation! {
    /// List the quotas, and the usage of each client.
    Quotas {
        /// Page, in order of the names of clients.
        paging: Paging<String>,
    }
    GET "/v1/quotas" -> QuotasBody;
    tag: Cluster, needs: View, cost: CORE_READ;
    respond: list
}

async fn list(Quotas { paging: page }: Quotas, call: Call) -> Answer {
    listing(call, async move |api, out| {
        let mut used = api.cluster.client_use().await?;
        let mut out = page.begin(out);
        used.clients.retain(|name, _| page.admits(name));
        out.field("in_force", &true);
        out.field("client_quota", &body(used.quota));
        let clients = used.clients.into_iter().map(|(name, used)| (name, body(used)));
        out.map("clients", clients).await;
        out.field("total", &body(used.total.used));
        out.field("total_limit", &body(used.total.limit));
        Ok(out.finish())
    })
    .await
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
