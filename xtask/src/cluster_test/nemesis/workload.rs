//! Clients that write, read and run transactions during all faults, and record what they were told.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::{TryFutureExt as _, future::join_all};
use rivven_admin::CreateTokenBody;
use rivven_cluster::{
    Client, ClientConfig, Consistency, Kv, KvCompare, KvOp, KvOpResult, KvTxn, Outcome, WriteError,
};
use rivven_node::{
    client::{AdminClient, ReadLevel},
    harness::until,
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    balancer::{IDLE_LIMIT, NODE_PORT},
    carts, exactly_once,
    history::{Operation, Record, TxnAnswer, Value},
    probes::Attempt,
    records,
    states::{self, Accounts, STATES, jobs::Jobs},
    tcp_clients::{TcpClients, TcpCounts},
};
use crate::cluster_test::{
    client::Shell,
    context::{Context, PARTITIONS, STEP_LIMIT},
};

/// Number of operations on a pair of keys before the next pair is used. Short histories keep the search of the checker
/// short, which is exponential in the operations of unknown outcome.
const OPERATIONS_PER_PAIR: u64 = 48;
/// Number of workers that use the remote client. Every node also has one that uses its HTTP API.
const REMOTE_WORKERS: usize = 2;
/// Number of workers of each state, and the distance between the numbers of the pairs of keys and of each state.
const STATE_WORKERS: usize = 3;
const STATE_PAIRS: u64 = 1 << 32;
/// Number of workers with carts, each of which has a cart of its own at a time, and the number of the first cart.
const CART_WORKERS: usize = 6;
const FIRST_CART: u64 = 3 * STATE_PAIRS;
/// Pause of a worker between operations.
const PAUSE: Duration = Duration::from_millis(40);
/// Pause of a busy worker of keys over TCP.
const TCP_PAUSE: Duration = Duration::from_millis(100);
/// Pause of the idle one, in which the balancer drops its connection.
const IDLE_PAUSE: Duration = IDLE_LIMIT.saturating_mul(2);
/// Number of states that also have a worker over TCP which pays: the bank and the ledger.
const TCP_STATES: usize = 2;
/// Number of partitions that also have a producer over TCP.
const TCP_PARTITIONS: usize = 3;
/// Time limit of an operation.
const LIMIT: Duration = Duration::from_secs(3);

/// Workload that runs beside the reads and writes of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster_test) enum Extra {
    Nothing,
    /// The bank, the ledger and the job queue of `rivven-state`.
    States,
    Records,
    /// Records, which the example `sales` counts in a state.
    CountedRecords,
    /// The example `carts`.
    Shards,
}

/// Running clients. They stop when this is dropped.
#[derive(Debug)]
pub(super) struct Workload {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<anyhow::Result<usize>>>,
}

#[derive(Debug)]
struct Shared {
    began: Instant,
    stopped: AtomicBool,
    /// Number of the next operation, which is also the value that it writes.
    next: AtomicU64,
    histories: Mutex<BTreeMap<u64, Vec<Record>>>,
    extra: Extra,
    /// Number of acknowledged writes of each state or partition; empty if the nodes have only keys.
    commands: Vec<AtomicU64>,
    /// Counts of the clients over TCP. They are separate, because those clients get more time to make progress.
    tcp_counts: TcpCounts,
    /// Error that has kept the clients over TCP from connecting, or has ended the [`Extra`] workload.
    failure: OnceLock<String>,
    jobs: Arc<Jobs>,
}

/// Worker that reads and writes keys.
struct Worker<'a> {
    access: Access,
    pause: Duration,
    /// Count of its answered operations, if its progress is checked.
    answered: Option<&'a AtomicU64>,
}

/// Way of a worker to the cluster.
enum Access {
    Http(Box<AdminClient>),
    Remote(Kv),
}

impl Workload {
    /// Starts the workers, on a host of their own, and waits until they work. Their start is not repeated after an
    /// error, so no fault may hit it.
    ///
    /// Some workers use TCP through `balancer`. Only [`Extra::Nothing`] works without one.
    pub(super) async fn start(
        context: &Context<'_>,
        extra: Extra,
        balancer: Option<SocketAddr>,
    ) -> anyhow::Result<Self> {
        let counters = match extra {
            Extra::Nothing => 0,
            Extra::States => STATES,
            Extra::Shards => CART_WORKERS,
            Extra::Records | Extra::CountedRecords => usize::try_from(PARTITIONS)?,
        };
        let tcp_counters = match extra {
            Extra::Nothing | Extra::Shards => 0,
            Extra::States => TCP_STATES,
            Extra::Records | Extra::CountedRecords => TCP_PARTITIONS,
        };
        let shared = Arc::new(Shared {
            began: Instant::now(),
            stopped: AtomicBool::new(false),
            next: AtomicU64::new(1),
            histories: Mutex::default(),
            extra,
            commands: (0..counters).map(|_| AtomicU64::new(0)).collect(),
            tcp_counts: TcpCounts::new(tcp_counters),
            failure: OnceLock::new(),
            jobs: Arc::new(Jobs::new()),
        });
        let shell = Shell::new(context)?;
        if balancer.is_some() {
            // A client over TCP first tries the node's own address, and would bypass the balancer.
            shell.host.reject_outgoing_tcp(NODE_PORT)?;
        }
        let mut addresses = Vec::new();
        let mut http = Vec::new();
        // A node with a new disk has a new token of its own; a named token stays valid.
        let token = CreateTokenBody {
            name: "workload".into(),
            role: "client".into(),
            ..CreateTokenBody::default()
        };
        let token = context
            .harness
            .node(1)?
            .client()
            .create_token(&token)
            .await?
            .token;
        for node in context.harness.ids() {
            addresses.push(format!("node-{node}:{NODE_PORT}").parse()?);
            let client = context.harness.node(node)?.client();
            http.push(client.with_token(&token).with_timeout(LIMIT));
        }
        let config = ClientConfig::new(&shell.tls_dir, addresses);
        let workers = Arc::clone(&shared);
        let thread = thread::Builder::new().name("workload".into()).spawn(move || {
            shell.host.inside(|| {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                Ok(runtime.block_on(workers.run(config, balancer, http)))
            })?
        });
        let workload = Self {
            shared,
            thread: Some(thread?),
        };
        let nothing = vec![0; counters];
        let works = || async {
            workload.has_written_since(&nothing)?;
            let has_operation = !workload.shared.histories().is_empty();
            has_operation
                .then_some(())
                .ok_or_else(|| "no key is read or written".to_owned())
        };
        until("the workload runs", STEP_LIMIT, works).await?;
        Ok(workload)
    }

    /// Number of acknowledged writes of each state or partition.
    pub(super) fn commands(&self) -> Vec<u64> {
        self.shared
            .commands
            .iter()
            .map(|count| count.load(Relaxed))
            .collect()
    }

    /// Checks that each state or partition has acknowledged a write since [`Self::commands`] returned `before`.
    pub(super) fn has_written_since(&self, before: &[u64]) -> Attempt {
        self.have_all_grown(before, &self.commands())
    }

    pub(super) fn tcp_counts(&self) -> &TcpCounts {
        &self.shared.tcp_counts
    }

    /// Checks that each count of [`TcpCounts::operations`] has grown since it returned `before`.
    pub(super) fn has_served_tcp_since(&self, before: &[u64]) -> Attempt {
        self.have_all_grown(before, &self.tcp_counts().operations())
    }

    /// Histories of the job queue, which are complete after [`Self::finish`].
    pub(super) fn jobs(&self) -> Arc<Jobs> {
        Arc::clone(&self.shared.jobs)
    }

    /// Stops the workers, reads every key once more, and returns the history of each pair of keys, and the number of
    /// checked records. The cluster must be healthy.
    pub(super) fn finish(mut self) -> anyhow::Result<(Vec<Vec<Record>>, usize)> {
        self.shared.stopped.store(true, Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        let records = ended
            .and_then(Result::ok)
            .context("the workload has panicked")??;
        Ok((self.shared.histories().values().cloned().collect(), records))
    }

    fn have_all_grown(&self, before: &[u64], now: &[u64]) -> Attempt {
        if let Some(failure) = self.shared.failure.get() {
            return Err(format!("the workload has failed: {failure}"));
        }
        match now.iter().zip(before).all(|(now, before)| now > before) {
            true => Ok(()),
            false => Err(format!("{before:?}, then {now:?}")),
        }
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Relaxed);
    }
}

impl Shared {
    async fn run(
        &self,
        config: ClientConfig,
        balancer: Option<SocketAddr>,
        http: Vec<AdminClient>,
    ) -> anyhow::Result<usize> {
        let note_failure = |error: &anyhow::Error| {
            self.failure.get_or_init(|| format!("{error:#}"));
        };
        let client = Client::connect(config.clone()).await?;
        let states = Accounts::both(&client, LIMIT)?;
        let nodes = http.len() as u64;
        let of_carts = (0..).zip(&self.commands).filter(|_| self.extra == Extra::Shards);
        let mut tcp = None;
        let mut tcp_states: Vec<Accounts> = Vec::new();
        if let Some(balancer) = balancer {
            let connected = TcpClients::connect(config, balancer, &self.tcp_counts).await;
            let clients = connected.inspect_err(note_failure)?;
            tcp_states.extend(Accounts::both(&clients.main, LIMIT)?);
            tcp = Some(clients);
        }
        let of_keys = key_workers(&client, tcp.as_ref(), http);
        let of_states = (1..)
            .zip(&states)
            .zip(&self.commands)
            .flat_map(|state| [state; STATE_WORKERS])
            .chain((1..).zip(&tcp_states).zip(&self.tcp_counts.commands))
            .filter(|_| self.extra == Extra::States);
        let (records, ..) = tokio::join!(
            self.run_extra(&client, tcp.as_ref()).inspect_err(note_failure),
            join_all(of_carts.map(|(worker, adds)| self.shop(&client, worker, nodes, adds))),
            join_all(of_keys.into_iter().map(|worker| self.work(worker))),
            join_all(of_states.map(|((number, accounts), commands)| self.pay(
                accounts,
                number * STATE_PAIRS,
                commands
            )))
        );
        if let Some(tcp) = &tcp {
            tcp.finish().await?;
        }
        // These reads find writes that were lost long after their pair was last used.
        let pairs: Vec<u64> = self.histories().keys().copied().collect();
        for (pair, key) in pairs.into_iter().flat_map(|pair| [(pair, 0), (pair, 1)]) {
            let called_us = self.now_us();
            let read = match (pair / STATE_PAIRS, &states) {
                (1, [accounts, _]) | (2, [_, accounts]) => accounts.balance(pair, key).await?,
                (3, _) => carts::count(&client, pair, None).await?,
                _ => {
                    let entry = client
                        .kv()
                        .get(&name(pair, key), Consistency::Linearizable)
                        .await?;
                    Operation::Get {
                        key,
                        found: parse(entry.map(|entry| entry.value)),
                    }
                }
            };
            self.record(pair, called_us, (read, true));
        }
        if self.extra == Extra::States {
            states::charge_fees(&client).await?;
        }
        client.shutdown().await;
        records
    }

    /// Runs the producers and consumers, or the job queue. Returns the number of checked records.
    async fn run_extra(&self, client: &Client, tcp: Option<&TcpClients<'_>>) -> anyhow::Result<usize> {
        let tcp = tcp.context("this workload needs a balancer");
        match (self.extra, self.commands.last()) {
            (Extra::Records, _) => Box::pin(records::run(client, tcp?, &self.stopped, &self.commands)).await,
            (Extra::CountedRecords, _) => {
                Box::pin(exactly_once::run(client, tcp?, &self.stopped, &self.commands)).await
            }
            (Extra::States, Some(puts)) => {
                let over_tcp = &tcp?.main;
                Box::pin(self.jobs.run(client, over_tcp, &self.stopped, puts)).await?;
                Ok(0)
            }
            (Extra::Nothing | Extra::States | Extra::Shards, _) => Ok(0),
        }
    }

    async fn work(&self, mut worker: Worker<'_>) {
        while !self.stopped.load(Relaxed) {
            let number = self.next.fetch_add(1, Relaxed);
            let pair = number / OPERATIONS_PER_PAIR;
            let key = usize::from(number % 5 < 2);
            let called_us = self.now_us();
            let result = match (&mut worker.access, number % 3) {
                (access, 0) => access.put(pair, key, number).await,
                (Access::Remote(kv), 1) => txn(kv, pair, self.last_seen(pair), number).await,
                (access, _) => access.get(pair, key).await,
            };
            let answered = result.is_some_and(|(_, answered)| answered);
            if let Some(result) = result {
                self.record(pair, called_us, result);
            }
            if let Some(count) = worker.answered {
                count.fetch_add(answered.into(), Relaxed);
            }
            // A node that refuses at once must not fill the histories with operations of unknown outcome.
            let least = if answered { PAUSE } else { 10 * PAUSE };
            self.rest(worker.pause.max(least)).await;
        }
    }

    /// Sleeps for `time`, but does not delay the end of the run.
    async fn rest(&self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end && !self.stopped.load(Relaxed) {
            sleep_until(end.min(Instant::now() + 10 * PAUSE)).await;
        }
    }

    /// Pays and reads within the pairs of accounts from `first_pair` on.
    async fn pay(&self, accounts: &Accounts, first_pair: u64, commands: &AtomicU64) {
        while !self.stopped.load(Relaxed) {
            let number = self.next.fetch_add(1, Relaxed);
            let pair = first_pair + number / (2 * OPERATIONS_PER_PAIR);
            let key = usize::from(number % 5 < 2);
            let called_us = self.now_us();
            let result = match number % 3 {
                0 => accounts.balance(pair, key).await.ok().map(|read| (read, true)),
                kind => accounts.pay(pair, key, kind == 1, 1 + number % 97).await,
            };
            if let Some(result) = result {
                commands.fetch_add(matches!(result, (Operation::Pay { .. }, true)).into(), Relaxed);
                self.record(pair, called_us, result);
            }
            sleep(if result.is_some_and(|(_, answered)| answered) {
                PAUSE
            } else {
                10 * PAUSE
            })
            .await;
        }
    }

    /// Adds an item to a cart, and then asks each of the `nodes` for that cart.
    async fn shop(&self, client: &Client, worker: u64, nodes: u64, adds: &AtomicU64) {
        for round in (0..).take_while(|_| !self.stopped.load(Relaxed)) {
            let pair = FIRST_CART + round / OPERATIONS_PER_PAIR * CART_WORKERS as u64 + worker;
            let called_us = self.now_us();
            let added = carts::add(client, pair).await;
            if let Some(added @ (_, is_answered)) = added {
                adds.fetch_add(is_answered.into(), Relaxed);
                self.record(pair, called_us, added);
            }
            let called_us = self.now_us();
            let ask = async |node| {
                if let Ok(read) = carts::count(client, pair, Some(node)).await {
                    self.record(pair, called_us, (read, true));
                }
            };
            join_all((1..=nodes).map(ask)).await;
            let is_answered = added.is_some_and(|(_, is_answered)| is_answered);
            sleep(if is_answered { PAUSE } else { 10 * PAUSE }).await;
        }
    }

    /// Value of key 0 in the latest operation that had one. A transaction that expects it often succeeds.
    fn last_seen(&self, pair: u64) -> Value {
        let histories = self.histories();
        let mut records = histories.get(&pair).into_iter().flatten().rev();
        let seen = records.find_map(|record| match record.operation {
            Operation::Put { key: 0, value } | Operation::Get { key: 0, found: value } => Some(value),
            _ => None,
        });
        seen.unwrap_or(0)
    }

    fn record(&self, pair: u64, called_us: i64, (operation, answered): (Operation, bool)) {
        let record = Record {
            called_us,
            answered_us: answered.then(|| self.now_us()),
            operation,
        };
        self.histories().entry(pair).or_default().push(record);
    }

    fn now_us(&self) -> i64 {
        i64::try_from(self.began.elapsed().as_micros()).unwrap_or(i64::MAX)
    }

    fn histories(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Record>>> {
        self.histories.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Workers of keys: over QUIC, over TCP, and through the HTTP API of each node.
fn key_workers<'a>(client: &Client, tcp: Option<&TcpClients<'a>>, http: Vec<AdminClient>) -> Vec<Worker<'a>> {
    let remote = |client: &Client, pause, answered| Worker {
        access: Access::Remote(client.kv().with_timeout(LIMIT)),
        pause,
        answered,
    };
    let mut workers = Vec::from_iter((0..REMOTE_WORKERS).map(|_| remote(client, PAUSE, None)));
    if let Some(tcp) = tcp {
        let counts = tcp.counts;
        workers.push(remote(&tcp.main, TCP_PAUSE, Some(&counts.main_keys)));
        workers.push(remote(&tcp.second, TCP_PAUSE, Some(&counts.second_keys)));
        workers.push(remote(&tcp.idle, IDLE_PAUSE, None));
    }
    workers.extend(http.into_iter().map(|client| Worker {
        access: Access::Http(Box::new(client)),
        pause: PAUSE,
        answered: None,
    }));
    workers
}

/// Operation, and whether its outcome is known. `None` if it certainly had no effect: a later read of its value is then
/// a violation.
type Done = Option<(Operation, bool)>;

impl Access {
    async fn put(&mut self, pair: u64, key: usize, value: Value) -> Done {
        let name = name(pair, key);
        let bytes = Bytes::from(value.to_string());
        let unknown = match self {
            Self::Http(client) => client
                .put(&name, bytes)
                .await
                .err()
                .map(|e| e.may_have_happened()),
            Self::Remote(kv) => kv.put(name, bytes).await.err().as_ref().map(may_have_happened),
        };
        (unknown != Some(false)).then_some((Operation::Put { key, value }, unknown.is_none()))
    }

    async fn get(&mut self, pair: u64, key: usize) -> Done {
        let name = name(pair, key);
        let value = match self {
            Self::Http(client) => {
                let found = client.get(&name, ReadLevel::Linearizable).await;
                found.ok()?.map(|found| found.value)
            }
            Self::Remote(kv) => {
                let entry = kv.get(&name, Consistency::Lease).await;
                entry.ok()?.map(|entry| entry.value)
            }
        };
        let found = parse(value);
        Some((Operation::Get { key, found }, true))
    }
}

async fn txn(kv: &Kv, pair: u64, expected: Value, value: Value) -> Done {
    let mut txn = KvTxn::new().when(match expected {
        0 => KvCompare::absent(name(pair, 0)),
        _ => KvCompare::value(name(pair, 0), expected.to_string()),
    });
    for key in [name(pair, 0), name(pair, 1)] {
        txn = txn
            .then(KvOp::put(&key, value.to_string()))
            .otherwise(KvOp::get(key));
    }
    let answer = match kv.txn(txn).await {
        Ok(committed) if committed.succeeded => TxnAnswer::Written,
        Ok(committed) => TxnAnswer::Found([0, 1].map(|key| match committed.results.get(key) {
            Some(KvOpResult::Range { entries, .. }) => {
                parse(entries.first().map(|(_, entry)| entry.value.clone()))
            }
            _ => NEVER_WRITTEN,
        })),
        Err(error) if may_have_happened(&error) => TxnAnswer::Unknown,
        Err(_) => return None,
    };
    let operation = Operation::Txn {
        expected,
        value,
        answer,
    };
    Some((operation, !matches!(answer, TxnAnswer::Unknown)))
}

fn may_have_happened(error: &WriteError) -> bool {
    error.outcome() == Outcome::Unknown
}

fn name(pair: u64, key: usize) -> String {
    format!("nemesis/{pair}/{key}")
}

/// Stands for a malformed answer, which the checker then rejects.
const NEVER_WRITTEN: Value = Value::MAX;

fn parse(value: Option<Bytes>) -> Value {
    value.map_or(0, |bytes| {
        String::from_utf8_lossy(&bytes).parse().unwrap_or(NEVER_WRITTEN)
    })
}
