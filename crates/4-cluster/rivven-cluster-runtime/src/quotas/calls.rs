//! Limits the calls of clients to this node, based on the cluster's settings and the node's memory.

use std::sync::Arc;

use rivven_cluster_metadata::published::Published;
use rivven_transport::admission::{Admission, Quota};

use super::memory;
use crate::context::Context;

/// Configures `admission` with the rate limits from the cluster's settings, and with an initial memory budget.
pub fn limit(admission: &Admission, context: &Context, published: &Arc<Published>) {
    memory::set_first_budget(context, published, admission);
    let published = Arc::clone(published);
    admission.set_quotas(move |quota| {
        let rate = published.read(|state| match quota {
            Quota::AppendBytes => state.map().settings().quantity("client-appends-per-second"),
            _ => state
                .map()
                .effective()
                .get("client-requests-per-second")?
                .parse()
                .ok(),
        });
        rate.filter(|rate| *rate != u64::MAX)
    });
}
