//! Jobs of the work that peers can do too. They make the same requests to every system.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{
    job::{Job, for_each, time_until},
    load::{Keys, Load, Records, Work},
    sizes::Values,
    system::{Feed, Request, Seen, Session},
};

/// Number of connections that fill keys, each with one transaction in flight, and the number of keys in it.
pub(super) const FILLERS: usize = 8;
const KEYS_PER_FILL: usize = 100;

/// Time in which a write reaches all members, so that a watch that begins later does not deliver it.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Number of watchers that begin at a time.
const BEGINNING_WATCHERS: usize = 16;

/// Connections of a load.
#[derive(Clone)]
pub(super) struct Sessions(Arc<[Arc<dyn Session>]>);

impl Sessions {
    pub(super) fn new(sessions: Vec<Arc<dyn Session>>) -> Self {
        Self(sessions.into())
    }

    /// Writes the `keys` by transactions.
    pub(super) async fn fill(&self, keys: &Keys, values: &Values) -> Result<()> {
        let mut fillers = Vec::new();
        for filler in 0..FILLERS {
            fillers.push(async move {
                for first in (filler * KEYS_PER_FILL..keys.count).step_by(FILLERS * KEYS_PER_FILL) {
                    let numbers = first..keys.count.min(first + KEYS_PER_FILL);
                    let request = Request::Fill {
                        keys: numbers.map(|number| keys.key(number)).collect(),
                        value: values.get(first),
                    };
                    self.call(filler, request).await?;
                }
                anyhow::Ok(())
            });
        }
        try_join_all(fillers).await.map(drop)
    }

    /// Writes the `keys` and their guard one by one.
    pub(super) async fn create(&self, keys: &Keys, values: &Values) -> Result<()> {
        let create = |number| {
            let is_guard = number == keys.count;
            let key = if is_guard { keys.guard() } else { keys.key(number) };
            let value = values.get(number);
            self.call(number, Request::Create { key, value })
        };
        for_each(keys.count + 1, FILLERS, create).await.map(drop)
    }

    pub(super) async fn call(&self, caller: usize, request: Request) -> Result<()> {
        self.of(caller)?.call(request).await
    }

    fn of(&self, caller: usize) -> Result<&dyn Session> {
        let index = caller.checked_rem(self.0.len());
        let session = index.and_then(|index| self.0.get(index));
        Ok(&**session.context("a load has no connection")?)
    }

    /// Job in which each operation is the request that `request` makes of its number.
    fn job(self, callers: usize, request: impl Fn(usize) -> Request + Send + Sync + 'static) -> Job {
        Job::new(callers, move |caller, number| {
            let sessions = self.clone();
            let request = request(number);
            async move { sessions.call(caller, request).await }
        })
    }
}

/// Prepares `load`, for which the data that its row needs exists.
pub(super) async fn job(load: Load, sessions: Sessions) -> Result<Job> {
    let Load {
        work,
        callers,
        name,
        seed,
        ..
    } = load;
    let values = Values::new(seed, value_bytes(&work));
    Ok(match work {
        Work::Put(keys) => sessions.job(callers, move |number| Request::Put {
            key: keys.key(number),
            value: values.get(number),
        }),
        Work::Get { keys, is_local } => sessions.job(callers, move |number| Request::Get {
            key: keys.key(number),
            bytes: keys.bytes,
            is_local,
        }),
        Work::Txn { keys, puts } => sessions.job(callers, move |number| Request::Txn {
            guard: keys.guard(),
            keys: (0..puts).map(|put| keys.key(number * puts + put)).collect(),
            value: values.get(number),
        }),
        Work::List(Keys { prefix, count, .. }) => sessions.job(callers, move |_| Request::List {
            prefix: prefix.clone(),
            count,
        }),
        Work::Fill { count, bytes } | Work::Delete { count, bytes } => {
            let prefix = format!("{name}/");
            let is_fill_timed = matches!(work, Work::Fill { .. });
            fill_and_delete(sessions, Keys { prefix, count, bytes }, values, is_fill_timed)
        }
        Work::Watch { watchers, .. } => {
            let key = name.clone();
            let value = values.get(0);
            sessions.call(0, Request::Create { key, value }).await?;
            sleep(SETTLE_TIME).await;
            deliveries(sessions, Feed::Key(name), watchers, values).await?
        }
        Work::Tail { .. } => deliveries(sessions, Feed::Topic(name), 1, values).await?,
        Work::Lock => sessions.job(callers, move |_| Request::Lock { name: name.clone() }),
        Work::Lease => sessions.job(callers, |_| Request::Lease),
        Work::Append { topic, .. } => sessions.job(callers, move |number| Request::Append {
            topic: topic.clone(),
            value: values.get(number),
        }),
        Work::Produce(Records { topic, count, .. }) => {
            sessions.job(callers, move |number| Request::Produce {
                topic: topic.clone(),
                count,
                value: values.get(number),
            })
        }
        Work::Consume {
            topic,
            count,
            is_in_group,
        } => sessions.job(callers, move |number| Request::Consume {
            topic: topic.clone(),
            count,
            group: is_in_group.then(|| format!("{name}-{number}")),
        }),
        Work::CreateTopic { partitions } => sessions.job(callers, move |number| Request::CreateTopic {
            topic: format!("{name}-{number}"),
            partitions,
            value: values.get(number),
        }),
        Work::Own(work) => bail!("only a client in Rust can do {work:?}"),
    })
}

/// Length of the values that `work` writes.
const fn value_bytes(work: &Work) -> usize {
    match work {
        Work::Put(Keys { bytes, .. })
        | Work::Txn {
            keys: Keys { bytes, .. },
            ..
        }
        | Work::Fill { bytes, .. }
        | Work::Delete { bytes, .. }
        | Work::Watch { bytes, .. }
        | Work::Append { bytes, .. }
        | Work::Tail { bytes }
        | Work::Produce(Records { bytes, .. }) => *bytes,
        Work::Get { .. }
        | Work::List(_)
        | Work::Lock
        | Work::Lease
        | Work::Consume { .. }
        | Work::CreateTopic { .. }
        | Work::Own(_) => 1,
    }
}

fn fill_and_delete(sessions: Sessions, keys: Keys, values: Values, is_fill_timed: bool) -> Job {
    Job::self_timed(move |_| {
        let sessions = sessions.clone();
        let keys = keys.clone();
        let values = values.clone();
        async move {
            let began = Instant::now();
            sessions.fill(&keys, &values).await?;
            let filled = Instant::now();
            sessions.call(0, Request::Delete { prefix: keys.prefix }).await?;
            Ok(if is_fill_timed {
                filled - began
            } else {
                filled.elapsed()
            })
        }
    })
}

/// Job that writes through the first connection, while the following ones have the `readers`.
async fn deliveries(sessions: Sessions, feed: Feed, readers: usize, values: Values) -> Result<Job> {
    let seen = Arc::new(Seen::default());
    let follow = |reader: usize| {
        let session = sessions.of(1 + reader);
        let feed = feed.clone();
        let seen = Arc::clone(&seen);
        async move { session?.follow(feed, seen).await }
    };
    for_each(readers, BEGINNING_WATCHERS, follow).await?;
    let counted = Arc::clone(&seen);
    let open = sessions.clone();
    let job = Job::self_timed(move |number| {
        let value = values.get(number);
        let request = match feed.clone() {
            Feed::Key(key) => Request::Put { key, value },
            Feed::Topic(topic) => Request::Append { topic, value },
        };
        let sessions = sessions.clone();
        let seen = Arc::clone(&seen);
        async move {
            let arrival = async {
                seen.reach((number + 1) * readers).await;
                Ok(())
            };
            time_until(sessions.call(0, request), arrival).await
        }
    });
    // A delivery too many would have ended every later operation early.
    Ok(job.with_audit(move |writes| async move {
        sleep(SETTLE_TIME).await;
        let delivered = counted.count();
        drop(open);
        ensure!(
            delivered == writes * readers,
            "{readers} readers have got {delivered} deliveries of {writes} writes"
        );
        Ok(())
    }))
}
