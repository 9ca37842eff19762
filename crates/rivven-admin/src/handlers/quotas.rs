//! Quotas of clients.

use rivven_cluster::Resources;

use super::{Params, Prepared, answer};
use crate::api::{QuotasBody, ResourcesBody};

pub(crate) fn list(_: &mut Params<'_>) -> Prepared<QuotasBody> {
    answer(async |api| {
        let used = api.cluster.client_use().await?;
        let clients = used.clients.into_iter();
        Ok(QuotasBody {
            in_force: api.cluster.limits_clients(),
            client_quota: body(used.quota),
            clients: clients.map(|(name, used)| (name, body(used))).collect(),
            total: body(used.total.used),
            total_limit: body(used.total.limit),
        })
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
