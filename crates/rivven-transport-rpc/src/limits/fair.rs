//! Limit of connections that no source can use up for the others.

mod table;

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_types::internal::lock;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use self::table::{PermitId, PermitTable};

pub use self::table::FairShare;

/// Interval at which [`FairLimit::acquire`] looks for permits whose protected time has ended.
const RETRY: Duration = Duration::from_millis(50);

/// Source of connections: an IPv4 address, or a /64 network of IPv6, because one host often has all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source(IpAddr);

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
            v4 @ IpAddr::V4(_) => v4,
        })
    }
}

/// Limit of concurrent connections, of which each source has a share.
///
/// While all permits are held, a newcomer takes the place of the oldest idle connection of the source with the most
/// permits. So an idle or silent peer cannot exclude others, however many connections it opens. Clones share the limit.
pub struct FairLimit<S = Source>(Arc<Inner<S>>);

struct Inner<S> {
    state: Mutex<State<S>>,
    released: Notify,
}

struct State<S> {
    table: PermitTable<S>,
    /// Ends the holder of a permit that is revoked.
    holders: BTreeMap<PermitId, CancellationToken>,
}

impl<S> Clone for FairLimit<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> fmt::Debug for FairLimit<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FairLimit").finish_non_exhaustive()
    }
}

impl<S: Clone + Ord + Send + 'static> FairLimit<S> {
    /// Creates a limit without holders.
    #[must_use]
    pub fn new(share: FairShare) -> Self {
        Self(Arc::new(Inner {
            state: Mutex::new(State {
                table: PermitTable::new(share),
                holders: BTreeMap::new(),
            }),
            released: Notify::new(),
        }))
    }

    /// Permit for a connection from `source`; `None` if all are held and none can be revoked yet.
    #[must_use]
    pub fn try_acquire(&self, source: S) -> Option<FairPermit> {
        let revoked = CancellationToken::new();
        let held = Mutex::new(self.grant(source, &revoked)?);
        Some(FairPermit { held, revoked })
    }

    /// Number of permits that are held.
    #[must_use]
    pub fn in_use(&self) -> usize {
        lock(&self.0.state).table.len()
    }

    fn grant(&self, source: S, holder: &CancellationToken) -> Option<Held> {
        let mut state = lock(&self.0.state);
        let granted = state.table.acquire(source, Instant::now())?;
        if let Some(replaced) = granted.revoked
            && let Some(replaced) = state.holders.remove(&replaced)
        {
            replaced.cancel();
        }
        state.holders.insert(granted.id, holder.clone());
        drop(state);
        Some((Arc::clone(&self.0) as _, granted.id))
    }

    /// Waits for a permit for a connection from `source`.
    ///
    /// Cancel safety: a dropped future takes no permit.
    pub async fn acquire(&self, source: S) -> FairPermit {
        loop {
            if let Some(permit) = self.try_acquire(source.clone()) {
                return permit;
            }
            // An elapsed time is as good a reason to try again as a released permit.
            let _ = timeout(RETRY, self.0.released.notified()).await;
        }
    }
}

/// Operations of a holder, whatever the type of the source.
trait Limit: Send + Sync {
    /// Returns `false` if the holder was busy.
    fn release(&self, id: PermitId) -> bool;
    fn set_idle(&self, id: PermitId, is_idle: bool);
}

impl<S: Clone + Ord + Send + 'static> Limit for Inner<S> {
    fn release(&self, id: PermitId) -> bool {
        let mut state = lock(&self.state);
        let was_idle = state.table.release(id);
        state.holders.remove(&id);
        drop(state);
        self.released.notify_one();
        was_idle
    }

    fn set_idle(&self, id: PermitId, is_idle: bool) {
        lock(&self.state).table.set_idle(id, is_idle, Instant::now());
    }
}

/// Limit that granted a permit, and the number of the permit there.
type Held = (Arc<dyn Limit>, PermitId);

/// Permit of a connection. Released when dropped.
pub struct FairPermit {
    held: Mutex<Held>,
    revoked: CancellationToken,
}

impl fmt::Debug for FairPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FairPermit")
            .field("revoked", &self.revoked.is_cancelled())
            .finish_non_exhaustive()
    }
}

impl FairPermit {
    /// Waits until a newcomer has taken this permit. The holder must then close its connection.
    pub async fn revoked(&self) {
        self.revoked.cancelled().await;
    }

    /// Records whether the connection waits for its peer, as a new one does, or works on a request. Working
    /// connections are replaced last.
    pub fn set_idle(&self, is_idle: bool) {
        let held = lock(&self.held);
        held.0.set_idle(held.1, is_idle);
    }

    /// Exchanges the permit for one of another limit, such as that of authenticated connections. Returns `false` if
    /// that limit has none; then the permit stays as it is.
    pub fn move_to<S: Clone + Ord + Send + 'static>(&self, limit: &FairLimit<S>, source: S) -> bool {
        let Some(granted) = limit.grant(source, &self.revoked) else {
            return false;
        };
        let mut held = lock(&self.held);
        let was_idle = held.0.release(held.1);
        granted.0.set_idle(granted.1, was_idle);
        *held = granted;
        true
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let held = lock(&self.held);
        held.0.release(held.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_one_source() {
        let source = |text: &str| Source::from(text.parse::<IpAddr>().unwrap());
        assert_eq!(source("2001:db8::1"), source("2001:db8::2"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_ne!(source("10.0.0.1"), source("10.0.0.2"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_ends_an_idle_holder_and_waits_for_a_busy_one() {
        let share = FairShare {
            permits: 2,
            per_source: 2,
            protected: Duration::from_secs(1),
        };
        let limit = FairLimit::new(share);
        let idle = limit.try_acquire('a').unwrap();
        let busy = limit.try_acquire('b').unwrap();
        busy.set_idle(false);
        assert!(limit.try_acquire('c').is_none(), "both are protected");
        let newcomer = limit.acquire('c').await;
        idle.revoked().await;
        drop(idle);
        assert!(limit.try_acquire('b').is_none());
        drop(busy);
        let next = limit.acquire('b').await;
        assert!(!newcomer.revoked.is_cancelled());
        drop((next, newcomer));
        assert!(lock(&limit.0.state).holders.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_authenticated_connection_leaves_the_limit_of_strangers() {
        let share = FairShare {
            permits: 1,
            per_source: 1,
            protected: Duration::ZERO,
        };
        let strangers = FairLimit::new(share);
        let holders = FairLimit::new(share);
        let member = strangers.try_acquire(1).unwrap();
        assert!(member.move_to(&holders, "member"));
        let stranger = strangers.try_acquire(2).unwrap();
        assert_eq!((strangers.in_use(), holders.in_use()), (1, 1));
        assert!(!member.revoked.is_cancelled());
        // The next connection of the same holder replaces the first one.
        assert!(stranger.move_to(&holders, "member"));
        member.revoked().await;
        drop((member, stranger));
        assert_eq!((strangers.in_use(), holders.in_use()), (0, 0));
    }
}
