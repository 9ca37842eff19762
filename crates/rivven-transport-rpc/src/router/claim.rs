//! [`Claim`]: ensures that only one instance of a service runs on a transport and its router.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use rivven_types::internal::lock;

/// Exclusive right to run a service on a transport, from [`Transport::claim`](crate::Transport::claim). Released on
/// drop.
#[derive(Debug)]
pub struct Claim(Arc<()>);

impl Claim {
    /// Claims `service` in all `tables`. Returns `None` if the service is already claimed in any table.
    pub(crate) fn of(service: &'static str, tables: [&Claims; 2]) -> Option<Self> {
        let claim = Self(Arc::new(()));
        let is_granted = tables.iter().all(|table| table.grant(service, &claim));
        is_granted.then_some(claim)
    }
}

/// Table of the services that are running on one transport or router. Maps the name of each service to the `Claim` that
/// gives one instance the exclusive right to run it. Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct Claims(Arc<Mutex<BTreeMap<&'static str, Weak<()>>>>);

impl Claims {
    /// Registers `claim` as the owner of `service`. Returns `false` if another claim already owns the service.
    fn grant(&self, service: &'static str, claim: &Claim) -> bool {
        let mut claims = lock(&self.0);
        let holder = claims.entry(service).or_default();
        let is_free = holder.strong_count() == 0;
        if is_free {
            *holder = Arc::downgrade(&claim.0);
        }
        is_free
    }
}
