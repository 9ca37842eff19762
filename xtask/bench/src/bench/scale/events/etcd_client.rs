//! Client of etcd that outlasts restarts. Field numbers are those of etcd's `rpc.proto`, `kv.proto` and `v3lock.proto`.
//!
//! It follows the policy of etcd's own client: a connection to each member, and calls to the connected members in turn.
//! Unlike that client, it keeps no stream open on a member that stops, which would delay the stop by 7 s.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rivven_transport::TaskGroup;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::bench::{
    peers::{
        etcd::{self, Fields, Message},
        tls::{self, PeerTls},
    },
    raft::writes::Counter,
};

/// Time limit of a call. A call that a dead leader has swallowed would otherwise wait 7 s for etcd's own limit.
const CALL_LIMIT: Duration = Duration::from_secs(2);

/// Pause before a member is dialled again, which is the first backoff of gRPC.
const DIAL_PAUSE: Duration = Duration::from_secs(1);

/// Pause after a failed renewal, as in etcd's client.
const RENEWAL_PAUSE: Duration = Duration::from_millis(500);

/// Pause before a broken watch is resumed.
const WATCH_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct EtcdClient {
    /// Connection to each member, while there is one.
    members: Vec<watch::Receiver<Option<etcd::Client>>>,
    calls: Counter,
}

impl EtcdClient {
    /// Connects to all `members`. Clients with consecutive numbers send their first call to different members.
    pub(super) async fn connect(
        members: &[SocketAddr],
        tls: Option<&Arc<PeerTls>>,
        number: u32,
        tasks: &TaskGroup,
    ) -> Result<Self> {
        let connected = members.iter().map(|member| async move {
            let (sender, mut receiver) = watch::channel(None);
            tasks.spawn(stay_connected(*member, tls.cloned(), sender));
            receiver.wait_for(Option::is_some).await?;
            anyhow::Ok(receiver)
        });
        let mut members = try_join_all(connected).await?;
        let first = usize::try_from(number)? % members.len().max(1);
        members.rotate_left(first);
        Ok(Self {
            members,
            calls: Counter::default(),
        })
    }

    pub(super) async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        let put = Message::put(key, value);
        self.call("etcdserverpb.KV/Put", put).await.map(drop)
    }

    /// Grants a lease, and returns its id.
    pub(super) async fn grant(&self, ttl: Duration) -> Result<u64> {
        let grant = Message::grant(ttl);
        let granted = self.call("etcdserverpb.Lease/LeaseGrant", grant).await?;
        Ok(granted.number(2))
    }

    /// Acquires a lock that ends with `lease`.
    pub(super) async fn lock(&self, name: &str, lease: u64) -> Result<()> {
        let lock = Message::lock(name, lease);
        self.call("v3lockpb.Lock/Lock", lock).await.map(drop)
    }

    /// Renews a lease three times per `ttl`. Returns when it has ended, or no renewal was confirmed for `ttl`.
    pub(super) async fn keep_alive(&self, lease: u64, ttl: Duration) {
        let mut expiry = Instant::now() + ttl;
        while Instant::now() < expiry {
            let renew = Message::default().number(1, lease);
            let renewed = timeout_at(expiry, self.call("etcdserverpb.Lease/LeaseKeepAlive", renew)).await;
            match renewed {
                // Field 3 has the seconds that the lease has left.
                Ok(Ok(answer)) if answer.number(3) == 0 => return,
                Ok(Ok(_)) => {
                    expiry = Instant::now() + ttl;
                    sleep(ttl / 3).await;
                }
                Ok(Err(_)) | Err(_) => sleep(RENEWAL_PAUSE).await,
            }
        }
    }

    /// Gives the version and value of each change of `key` to `deliver`, and resumes on another member if its member
    /// stops. Returns if etcd cancels the watch.
    pub(super) async fn watch(&self, key: &str, mut deliver: impl FnMut(u64, Bytes)) {
        let mut revision = 1;
        while self.watch_from(key, &mut revision, &mut deliver).await.is_err() {
            sleep(WATCH_PAUSE).await;
        }
    }

    async fn watch_from(
        &self,
        key: &str,
        revision: &mut u64,
        deliver: &mut impl FnMut(u64, Bytes),
    ) -> Result<()> {
        let create = Message::watch(key, *revision);
        let member = self.next_member().await?;
        let mut stream = member.clone().stream("etcdserverpb.Watch/Watch", create).await?;
        loop {
            let answer = stream.next().await?;
            let is_cancelled = answer.number(4) != 0;
            if is_cancelled {
                return Ok(());
            }
            for event in answer.all_bytes(11) {
                let entry = Fields::parse(Fields::parse(event)?.bytes(2))?;
                *revision = entry.number(3) + 1;
                deliver(entry.number(4), entry.bytes(5));
            }
            member.clone().ready().await?;
        }
    }

    async fn call(&self, method: &str, request: Message) -> Result<Fields> {
        let answered = async { self.next_member().await?.ask(method, request).await };
        let answered = timeout(CALL_LIMIT, answered).await;
        answered.with_context(|| format!("etcd has not answered {method} in {CALL_LIMIT:?}"))?
    }

    /// Next member that is connected, and has not announced its stop.
    async fn next_member(&self) -> Result<etcd::Client> {
        for _ in &self.members {
            let index = usize::try_from(self.calls.next())? % self.members.len();
            let connection = self.members.get(index).and_then(|member| member.borrow().clone());
            if let Some(connection) = connection
                && let Ok(connection) = connection.ready().await
            {
                return Ok(connection);
            }
        }
        bail!("no member of etcd is connected")
    }
}

async fn stay_connected(
    member: SocketAddr,
    tls: Option<Arc<PeerTls>>,
    current: watch::Sender<Option<etcd::Client>>,
) {
    loop {
        if let Ok(stream) = tls::connect(member, tls.as_deref()).await
            && let Ok((client, connection)) = etcd::Client::handshake(stream).await
        {
            current.send_replace(Some(client));
            connection.await;
            current.send_replace(None);
        }
        sleep(DIAL_PAUSE).await;
    }
}
