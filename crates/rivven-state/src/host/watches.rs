//! [`Watches`]: counts each client's open watches on this node, to enforce the quota `client-watches`.

use std::{collections::BTreeMap, sync::Mutex};

use rivven_types::{codes, internal::lock};

use crate::error::StateError;

/// For each client name, the number of watches that are waiting on this node for a query's reply to change.
#[derive(Default)]
pub(super) struct Watches {
    counts: Mutex<BTreeMap<String, u64>>,
}

/// Guard that counts one watch of a client until the guard is dropped.
pub(super) struct Held<'a> {
    watches: &'a Watches,
    client: String,
}

impl Watches {
    /// Counts a new watch of `client` on the state `name`. Fails if the client already has `quota` watches on this
    /// node.
    pub(super) fn hold(&self, name: &str, client: &str, quota: u64) -> Result<Held<'_>, StateError> {
        let mut counts = lock(&self.counts);
        let count = counts.get(client).copied().unwrap_or(0);
        if count >= quota {
            let cause = format!(
                "{client} has {quota} watches of states on this node; end some, or ask an operator to raise \
                 `client-watches`"
            );
            return Err(StateError::new(codes::WATCH_QUOTA, name, cause));
        }
        counts.insert(client.to_owned(), count + 1);
        Ok(Held {
            watches: self,
            client: client.to_owned(),
        })
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let mut counts = lock(&self.watches.counts);
        if let Some((client, count)) = counts.remove_entry(&self.client)
            && count > 1
        {
            counts.insert(client, count - 1);
        }
    }
}
