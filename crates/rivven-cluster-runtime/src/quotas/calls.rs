//! Limits of the calls of clients to this node, from the settings of the cluster and the memory of the node.

use std::sync::Arc;

use rivven_cluster_state::published::Published;
use rivven_transport::admission::{Admission, Quota};

use super::memory;
use crate::context::Context;

/// Gives `admission` the rates of the cluster's settings, and a first memory budget.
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
