//! Clients to which sessions belong, and the quota of each.

use std::sync::Arc;

use rivven_kv::{Refusal, shared_map::SharedMap};
use rivven_types::codes;

/// Number of sessions, out of [`MAX_SESSIONS`](crate::MAX_SESSIONS), that clients leave to the members.
pub const RESERVED_SESSIONS: usize = 1_000;

/// Client of each session. Sessions of members are missing.
#[derive(Clone, Debug, Default)]
pub struct SessionOwners {
    by_session: SharedMap<u64, Arc<str>>,
    /// Number of sessions of each client that has any.
    open: SharedMap<Arc<str>, usize>,
}

impl SessionOwners {
    /// Refuses a further session of `client` beyond its quota.
    pub(super) fn check(&self, client: &str, quota: usize) -> Result<(), Refusal> {
        let open = self.open.get(client).copied().unwrap_or(0);
        if open >= quota {
            let message = format!(
                "{client} has {open} sessions open, and its quota is {quota}; close some, wait until some expire, or ask an \
                 operator to raise `client-sessions`"
            );
            return Err(Refusal::new(codes::SESSION_QUOTA, message));
        }
        Ok(())
    }

    /// Records the client of a new session.
    pub(super) fn insert(&mut self, session: u64, client: &str) {
        let (_, name) = self.open.put(client, |name, open| {
            (open.map_or(1, |open| open + 1), Arc::clone(name))
        });
        self.by_session.insert(session, name);
    }

    /// Forgets a session that has ended.
    pub(super) fn remove(&mut self, session: u64) {
        let Some(client) = self.by_session.remove(&session) else {
            return;
        };
        match self.open.get_mut(&*client) {
            Some(open) if *open > 1 => *open -= 1,
            _ => drop(self.open.remove(&*client)),
        }
    }

    /// Client of a session, or `None` if it belongs to a member.
    pub(crate) fn get(&self, session: u64) -> Option<Arc<str>> {
        self.by_session.get(&session).cloned()
    }

    /// Sessions with their clients.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &str)> {
        self.by_session
            .iter()
            .map(|(session, client)| (*session, &**client))
    }

    pub(super) const fn len(&self) -> usize {
        self.by_session.len()
    }

    /// Clients with their number of sessions.
    pub fn clients(&self) -> impl Iterator<Item = (&str, usize)> {
        self.open.iter().map(|(client, open)| (&**client, *open))
    }
}
