//! Host name resolution with one query at a time per name, shared by all waiting callers.
//!
//! The operating system's resolver cannot be interrupted, and may take half a minute, while callers wait for
//! about a second. So a query continues after its caller has given up, and serves the next caller that asks
//! for the same name. Its answer is cached for as long as the query took; otherwise callers that wait for a
//! second at a time would rarely see it.

use std::{
    collections::BTreeMap,
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};

use futures_util::{FutureExt, future::BoxFuture};
use rivven_transport_rpc::{TaskGroup, plain_addr};
use rivven_types::{PeerAddr, internal::lock};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::limits::{MAX_ADDRESSES, MAX_LOOKUP_AGE, MAX_NAMES};

/// Result of a query: addresses without a port, or an error for people.
type Found = Result<Arc<[SocketAddr]>, Arc<str>>;

/// Function that resolves a host name.
type Resolve = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// Running queries and cached answers. Cheap to clone; clones share them.
#[derive(Clone)]
pub(crate) struct Lookups {
    resolve: Resolve,
    names: Arc<Mutex<BTreeMap<String, watch::Receiver<Option<Found>>>>>,
}

impl fmt::Debug for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookups").finish_non_exhaustive()
    }
}

impl Default for Lookups {
    fn default() -> Self {
        Self::by(|host| {
            async move {
                // The port is required by the interface and replaced by the caller.
                Ok(tokio::net::lookup_host((host, 0)).await?.collect())
            }
            .boxed()
        })
    }
}

impl Lookups {
    /// Creates a resolver from a function.
    pub(super) fn by(
        resolve: impl Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            resolve: Arc::new(resolve),
            names: Arc::default(),
        }
    }

    /// Resolves `addr` to at least one and at most [`MAX_ADDRESSES`] addresses that a socket bound to `local`
    /// can send to. A new query runs on `tasks`.
    ///
    /// Cancel safe: the query continues.
    pub(super) async fn addresses(
        &self,
        addr: &PeerAddr,
        tasks: &TaskGroup,
        local: IpAddr,
    ) -> Result<Vec<SocketAddr>, String> {
        if addr.is_unspecified() || addr.port() == 0 {
            return Err(format!("{addr} can be bound but not dialled"));
        }
        let found: Arc<[SocketAddr]> = match addr.as_socket_addr() {
            Some(addr) => [addr].into(),
            None => {
                let found = self.found(addr.host(), tasks).await;
                found.map_err(|cause| format!("cannot look up {addr}: {cause}"))?
            }
        };
        let mut remotes: Vec<SocketAddr> = Vec::new();
        let found: Vec<SocketAddr> = found.iter().copied().map(plain_addr).collect();
        let usable = found.iter().filter(|found| obstacle(found, local).is_none());
        for mut remote in usable.copied() {
            remote.set_port(addr.port());
            if !remotes.contains(&remote) && remotes.len() < MAX_ADDRESSES {
                remotes.push(remote);
            }
        }
        if remotes.is_empty() {
            let obstacle = found.first().and_then(|found| obstacle(found, local));
            return Err(format!(
                "{addr}: {}",
                obstacle.unwrap_or("the name has no address")
            ));
        }
        Ok(remotes)
    }

    async fn found(&self, host: &str, tasks: &TaskGroup) -> Found {
        let mut found = self.join(host, tasks)?;
        let outcome = match found.wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone(),
            Err(_) => None,
        };
        // A query ends without a result only if its task group is aborted.
        outcome.unwrap_or_else(|| Err("this node is shut down".into()))
    }

    /// Joins the running query for `host`, or starts one.
    fn join(&self, host: &str, tasks: &TaskGroup) -> Result<watch::Receiver<Option<Found>>, Arc<str>> {
        let mut names = lock(&self.names);
        if let Some(found) = names.get(host) {
            return Ok(found.clone());
        }
        if names.len() >= MAX_NAMES {
            // New queries take precedence over cached answers.
            names.retain(|_, found| found.borrow().is_none());
        }
        if names.len() >= MAX_NAMES {
            return Err("too many other names are being looked up; the resolver does not answer".into());
        }
        let (tell, found) = watch::channel(None);
        names.insert(host.to_owned(), found.clone());
        let lookups = self.clone();
        let host = host.to_owned();
        tasks.spawn(async move {
            let begun = Instant::now();
            let outcome = (lookups.resolve)(host.clone()).await;
            let kept = outcome.is_ok().then(|| begun.elapsed().min(MAX_LOOKUP_AGE));
            // All callers may have given up.
            let _ = tell.send(Some(match outcome {
                Ok(found) => Ok(found.into()),
                Err(error) => Err(error.to_string().into()),
            }));
            if let Some(age) = kept {
                sleep(age).await;
            }
            lookups.forget(&host, &tell);
        });
        Ok(found)
    }

    /// Removes an answer from the cache, unless a newer query has replaced it.
    fn forget(&self, host: &str, tell: &watch::Sender<Option<Found>>) {
        let mut names = lock(&self.names);
        if names
            .get(host)
            .is_some_and(|found| found.same_channel(&tell.subscribe()))
        {
            names.remove(host);
        }
    }
}

/// Reason why a socket bound to `local` cannot send to `remote`.
fn obstacle(remote: &SocketAddr, local: IpAddr) -> Option<&'static str> {
    match (remote, local) {
        (SocketAddr::V6(remote), _) if remote.ip().is_unicast_link_local() && remote.scope_id() == 0 => Some(
            "a link-local address (fe80::/10) means nothing without its interface; use a global or unique local one",
        ),
        (SocketAddr::V6(_), IpAddr::V4(_)) => Some(
            "this is an IPv6 address, and this node listens on IPv4 alone; let it listen on both with \
             `bind_address: \"[::]:9093\"`",
        ),
        (SocketAddr::V4(_), IpAddr::V6(local)) if !local.is_unspecified() => Some(
            "this is an IPv4 address, and this node listens on one IPv6 address alone; let it listen on both with \
             `bind_address: \"[::]:9093\"`",
        ),
        (SocketAddr::V4(_) | SocketAddr::V6(_), IpAddr::V4(_) | IpAddr::V6(_)) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::{Ipv4Addr, Ipv6Addr},
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use futures_util::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const BOTH: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    /// Resolver that answers after 30 s, with a counter of its queries.
    fn slow() -> (Lookups, Arc<AtomicUsize>) {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        let lookups = Lookups::by(move |host| {
            counted.fetch_add(1, Ordering::Relaxed);
            async move {
                sleep(Duration::from_secs(30)).await;
                match host.as_str() {
                    "unknown" => Err(io::Error::other("no such host")),
                    _ => Ok(vec!["[::1]:0".parse().unwrap(), "127.0.0.1:0".parse().unwrap()]),
                }
            }
            .boxed()
        });
        (lookups, asked)
    }

    fn named(host: &str) -> PeerAddr {
        format!("{host}:7000").parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_and_abandoned_look_ups_of_a_name_share_one_query() {
        let (lookups, asked) = slow();
        let tasks = TaskGroup::current();
        let addr = named("node.example");
        for _ in 0..10 {
            let waiting = lookups.addresses(&addr, &tasks, BOTH);
            assert!(timeout(Duration::from_secs(2), waiting).await.is_err());
        }
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        let all = join_all((0..100).map(|_| lookups.addresses(&addr, &tasks, IPV4))).await;
        assert!(
            all.iter()
                .all(|found| *found == Ok(vec!["127.0.0.1:7000".parse().unwrap()]))
        );
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        // The answer is cached for as long as the query took.
        for (pause, expected) in [(29, 1), (2, 2)] {
            sleep(Duration::from_secs(pause)).await;
            let found = lookups.addresses(&addr, &tasks, BOTH).await.unwrap();
            assert_eq!((found.len(), asked.load(Ordering::Relaxed)), (2, expected));
        }
        let unknown = lookups
            .addresses(&named("unknown"), &tasks, BOTH)
            .await
            .unwrap_err();
        assert!(unknown.contains("no such host"), "{unknown}");
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_look_ups_are_limited_and_ip_addresses_need_none() {
        let (lookups, asked) = slow();
        let tasks = TaskGroup::current();
        let waiting = (0..MAX_NAMES).map(|at| {
            let lookups = lookups.clone();
            let tasks = tasks.clone();
            let addr = named(&format!("node-{at}.example"));
            tasks
                .clone()
                .spawn(async move { lookups.addresses(&addr, &tasks, BOTH).await })
        });
        let waiting: Vec<_> = waiting.collect();
        sleep(Duration::from_secs(1)).await;
        let refused = lookups
            .addresses(&named("one-more"), &tasks, BOTH)
            .await
            .unwrap_err();
        assert!(refused.contains("too many"), "{refused}");
        for plain in ["127.0.0.1", "[::ffff:127.0.0.1]"] {
            let found = lookups.addresses(&named(plain), &tasks, IPV4).await;
            assert_eq!(found, Ok(vec!["127.0.0.1:7000".parse().unwrap()]));
        }
        assert_eq!(asked.load(Ordering::Relaxed), MAX_NAMES);
        for waiting in waiting {
            assert_eq!(waiting.await.unwrap().unwrap().unwrap().len(), 2);
        }
        // New queries evict cached answers. A shutdown ends all waiting.
        let later = named("later.example");
        let ending = lookups.addresses(&later, &tasks, BOTH);
        let (ended, ()) = tokio::join!(ending, async {
            sleep(Duration::from_secs(1)).await;
            tasks.abort();
        });
        assert!(ended.unwrap_err().contains("shut down"));
    }

    #[test]
    fn an_address_that_the_socket_cannot_reach_is_reported_with_a_remedy() {
        let check = |remote: &str, local: &str, expected: Option<&str>| {
            let why = obstacle(&remote.parse().unwrap(), local.parse().unwrap());
            assert_eq!(
                why.is_some(),
                expected.is_some(),
                "{remote} from {local}: {why:?}"
            );
            assert!(
                why.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{why:?}"
            );
        };
        check("10.0.0.1:7", "0.0.0.0", None);
        check("10.0.0.1:7", "::", None);
        check("[2001:db8::1]:7", "::", None);
        check("[2001:db8::1]:7", "2001:db8::2", None);
        check("[2001:db8::1]:7", "0.0.0.0", Some("[::]:9093"));
        check("10.0.0.1:7", "2001:db8::2", Some("[::]:9093"));
        check("[fe80::1]:7", "::", Some("link-local"));
        check("[fe80::1%2]:7", "::", None);
    }
}
