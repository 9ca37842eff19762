//! [`Refused`]: a connection or request that this node refused before any handler learned of it.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

/// Connection or request of a peer that this node refused before any handler learned of it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Refused<'a> {
    /// Holder of the certificate that the peer presented, such as `client/billing`. `None` without a valid one.
    pub who: Option<&'a str>,
    /// Address of the peer, if it is known.
    pub from: Option<SocketAddr>,
    /// Name of the refused method; `None` for a connection.
    pub method: Option<&'a str>,
    /// Code of the reason.
    pub code: &'a str,
}

type Observe = dyn Fn(Refused<'_>) + Send + Sync;

/// Function that learns of refusals. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct RefusalObserver(Arc<OnceLock<Box<Observe>>>);

impl fmt::Debug for RefusalObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RefusalObserver")
            .field(&self.0.get().is_some())
            .finish()
    }
}

impl RefusalObserver {
    pub(crate) fn set(&self, observe: Box<Observe>) {
        let _ = self.0.set(observe);
    }

    pub(crate) fn report(&self, refused: Refused<'_>) {
        if let Some(observe) = self.0.get() {
            observe(refused);
        }
    }
}
