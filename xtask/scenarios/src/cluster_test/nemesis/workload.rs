//! Clients that write, read and run transactions during all faults, and record what they were told.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::Context as _;
use futures_util::{
    TryFutureExt as _,
    future::{join_all, try_join_all},
};
use rivven_cluster::{Client, Consistency, Kv};
use rivven_node::{client::AdminClient, harness::until};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    balancer::IDLE_LIMIT,
    carts,
    checker::Checker,
    client_host::ClientHost,
    entities::tallies::Tallies,
    exactly_once,
    history::{Operation, Record, TxnAnswer, Value},
    keys::{Access, name, parse, txn},
    locks,
    probes::Attempt,
    records,
    states::{self, Accounts, STATES, jobs::Jobs},
    tcp_clients::{TcpClients, TcpCounts},
};
use crate::cluster_test::context::{Context, PARTITIONS, STEP_LIMIT};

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
/// Number of the first pair that a lock protects.
const FIRST_LOCKED: u64 = 4 * STATE_PAIRS;
/// Distance between the first numbers of two workloads on one cluster, so that they share no key, account or job.
const NUMBERS_PER_WORKLOAD: u64 = 480_000_000;
/// Minimum number of answered operations per second. A fiftieth as many transactions must commit.
const OPERATIONS_FLOOR: usize = 2;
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
    /// Calls to entities, and updates of typed keys.
    Entities,
    /// All that `rivven-node` serves.
    RecordsAndLocks,
    /// Records, locks, states and shards.
    Everything,
}

impl Extra {
    pub(super) const fn has_records(self) -> bool {
        matches!(self, Self::Records | Self::CountedRecords) || self.has_locks()
    }

    const fn has_locks(self) -> bool {
        matches!(self, Self::RecordsAndLocks | Self::Everything)
    }

    const fn has_states(self) -> bool {
        matches!(self, Self::States | Self::Everything)
    }

    pub(super) const fn has_shards(self) -> bool {
        matches!(self, Self::Shards | Self::Everything)
    }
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
    clients: Arc<ClientHost>,
    /// Number of the first operation.
    first: u64,
    /// Number of the next operation, which is also the value that it writes.
    next: AtomicU64,
    histories: Mutex<BTreeMap<u64, Vec<Record>>>,
    extra: Extra,
    /// Numbers of acknowledged writes of each state, worker with carts, and partition; empty without that service.
    state_writes: Vec<AtomicU64>,
    cart_writes: Vec<AtomicU64>,
    partition_writes: Vec<AtomicU64>,
    /// Factor of the time limit of a write to a cart or a tally.
    time_factor: AtomicU32,
    /// Number of times that a worker has got the lock.
    lock_grants: AtomicU64,
    /// Counts of the clients over TCP. They are separate, because those clients get more time to make progress.
    tcp_counts: TcpCounts,
    /// Error that has kept the clients over TCP from connecting, or has ended the [`Extra`] workload.
    failure: OnceLock<String>,
    jobs: Jobs,
    tallies: Option<Tallies>,
}

/// Worker that reads and writes keys.
struct Worker<'a> {
    access: Access,
    pause: Duration,
    /// Count of its answered operations, if its progress is checked.
    answered: Option<&'a AtomicU64>,
}

impl Workload {
    /// Starts the workers, and waits until they work. Their start is not repeated after an error, so no fault may hit it.
    ///
    /// Only [`Extra::Nothing`] works without a balancer. `earlier` is the number of workloads that this cluster has had.
    /// Their records and their consumer group must have been deleted.
    pub(super) async fn start(
        context: &Context<'_>,
        clients: &Arc<ClientHost>,
        extra: Extra,
        earlier: u64,
    ) -> anyhow::Result<Self> {
        let counters = |is_used: bool, count: usize| {
            let count = if is_used { count } else { 0 };
            Vec::from_iter((0..count).map(|_| AtomicU64::new(0)))
        };
        let first = earlier * NUMBERS_PER_WORKLOAD;
        let shared = Arc::new(Shared {
            began: Instant::now(),
            stopped: AtomicBool::new(false),
            clients: Arc::clone(clients),
            first,
            next: AtomicU64::new(first + 1),
            histories: Mutex::default(),
            extra,
            state_writes: counters(extra.has_states(), STATES),
            cart_writes: counters(extra.has_shards(), CART_WORKERS),
            partition_writes: counters(extra.has_records(), usize::try_from(PARTITIONS)?),
            time_factor: AtomicU32::new(1),
            lock_grants: AtomicU64::new(0),
            tcp_counts: TcpCounts {
                state_writes: counters(extra.has_states(), TCP_STATES),
                partition_writes: counters(extra.has_records(), TCP_PARTITIONS),
                ..TcpCounts::default()
            },
            failure: OnceLock::new(),
            jobs: Jobs::new(first),
            tallies: (extra == Extra::Entities).then(Tallies::new),
        });
        let mut http = Vec::new();
        for node in context.harness.ids() {
            let client = context.harness.node(node)?.client_with(&clients.token);
            http.push(client.with_timeout(LIMIT));
        }
        let workers = Arc::clone(&shared);
        let thread = thread::Builder::new().name("workload".into()).spawn(move || {
            let run = async |client: &Client| workers.run(client, http).await;
            workers.clients.with_client(run)
        });
        let workload = Self {
            shared,
            thread: Some(thread?),
        };
        let nothing = vec![0; workload.commands().len()];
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

    /// Multiplies the time limit of a write to a cart or a tally, which needs more round trips than other operations.
    pub(super) fn set_time_factor(&self, factor: u32) {
        self.shared.time_factor.store(factor, Relaxed);
    }

    /// Number of acknowledged writes of each state, partition, and worker with carts or tallies.
    pub(super) fn commands(&self) -> Vec<u64> {
        let shared = &self.shared;
        let counts = shared
            .state_writes
            .iter()
            .chain(&shared.cart_writes)
            .chain(&shared.partition_writes)
            .chain(shared.tallies.iter().flat_map(Tallies::writes));
        counts.map(|count| count.load(Relaxed)).collect()
    }

    /// Checks that each state or partition has acknowledged a write since [`Self::commands`] returned `before`.
    pub(super) fn has_written_since(&self, before: &[u64]) -> Attempt {
        self.have_all_grown(before, &self.commands())
    }

    /// Waits until each count of [`Self::commands`] has grown.
    pub(super) async fn await_writes(&self) -> anyhow::Result<()> {
        let before = self.commands();
        let have_grown = || async { self.has_written_since(&before) };
        until("all workers write", STEP_LIMIT, have_grown).await
    }

    pub(super) fn tcp_counts(&self) -> &TcpCounts {
        &self.shared.tcp_counts
    }

    /// Checks that each count of [`TcpCounts::operations`] has grown since it returned `before`.
    pub(super) fn has_served_tcp_since(&self, before: &[u64]) -> Attempt {
        self.have_all_grown(before, &self.tcp_counts().operations())
    }

    /// Stops the workers, reads every key once more, checks the records, and runs the checker on the history of each pair
    /// of keys and of each job. The cluster must be healthy.
    pub(super) fn finish(&mut self, context: &mut Context<'_>, checker: &Checker) -> anyhow::Result<()> {
        let shared = &self.shared;
        let time = shared.began.elapsed();
        shared.stopped.store(true, Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        let stored = ended
            .and_then(Result::ok)
            .context("the workload has panicked")??;
        let mut histories = Vec::from_iter(shared.histories().values().cloned());
        if shared.extra.has_states() {
            histories.extend(shared.jobs.finish(context)?);
        }
        if let Some(tallies) = &shared.tallies {
            tallies.finish(context, checker)?;
        }
        checker.check(&histories)?;
        count_operations(context, &histories, time)?;
        if shared.extra.has_records() {
            context.floor("records", stored, usize::try_from(time.as_secs())?)?;
        }
        shared.count_services(context)
    }

    /// Reads every key, account and cart again after [`Self::finish`], and checks that none has changed since.
    pub(super) fn read_again(&self, checker: &Checker) -> anyhow::Result<()> {
        let shared = &self.shared;
        shared
            .clients
            .with_client(async |client| shared.read_all(client).await)?;
        checker.check(&Vec::from_iter(shared.histories().values().cloned()))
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
    /// Runs all workers until they are stopped. Returns the number of checked records.
    async fn run(&self, client: &Client, http: Vec<AdminClient>) -> anyhow::Result<usize> {
        let note_failure = |error: &anyhow::Error| {
            self.failure.get_or_init(|| format!("{error:#}"));
        };
        let states = Accounts::both(client, LIMIT)?;
        let nodes = http.len() as u64;
        let of_carts = (0..).zip(&self.cart_writes);
        let mut tcp = None;
        let mut tcp_states: Vec<Accounts> = Vec::new();
        if let Some(balancer) = self.clients.balancer {
            let connected =
                TcpClients::connect(self.clients.config.clone(), balancer, &self.tcp_counts).await;
            let clients = connected.inspect_err(note_failure)?;
            tcp_states.extend(Accounts::both(&clients.main, LIMIT)?);
            tcp = Some(clients);
        }
        let of_keys = key_workers(client, tcp.as_ref(), http);
        let of_states = (1..)
            .zip(&states)
            .zip(&self.state_writes)
            .flat_map(|state| [state; STATE_WORKERS])
            .chain((1..).zip(&tcp_states).zip(&self.tcp_counts.state_writes));
        let (records, jobs, locks, tallies, ..) = tokio::join!(
            self.run_records(client, tcp.as_ref()).inspect_err(note_failure),
            self.run_jobs(client, tcp.as_ref()).inspect_err(note_failure),
            self.run_locks(client, tcp.as_ref()).inspect_err(note_failure),
            self.run_tallies(client, tcp.as_ref()).inspect_err(note_failure),
            join_all(of_carts.map(|(worker, adds)| self.shop(client, worker, nodes, adds))),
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
        self.read_all(client).await?;
        if self.extra == Extra::States {
            states::charge_fees(client).await?;
        }
        jobs.and(locks).and(tallies).and(records)
    }

    /// Reads both keys of every pair, which finds writes that were lost long after their pair was last used.
    async fn read_all(&self, client: &Client) -> anyhow::Result<()> {
        let states = Accounts::both(client, LIMIT)?;
        let pairs: Vec<u64> = self.histories().keys().copied().collect();
        for (pair, key) in pairs.into_iter().flat_map(|pair| [(pair, 0), (pair, 1)]) {
            let called_us = self.now_us();
            let read = match (pair / STATE_PAIRS, &states) {
                (1, [accounts, _]) | (2, [_, accounts]) => accounts.balance(pair, key).await?,
                (3, _) => carts::count(client, pair, None).await?,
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
        Ok(())
    }

    /// Runs the producers and consumers, if the workload has them. Returns the number of checked records.
    async fn run_records(&self, client: &Client, tcp: Option<&TcpClients<'_>>) -> anyhow::Result<usize> {
        if !self.extra.has_records() {
            return Ok(0);
        }
        let tcp = tcp.context("records need a balancer")?;
        let counts = &self.partition_writes;
        if self.extra == Extra::CountedRecords {
            return Box::pin(exactly_once::run(client, tcp, &self.stopped, counts)).await;
        }
        Box::pin(records::run(client, tcp, &self.stopped, counts)).await
    }

    /// Runs the job queue, which is the last state, if the workload has states.
    async fn run_jobs(&self, client: &Client, tcp: Option<&TcpClients<'_>>) -> anyhow::Result<()> {
        let Some(puts) = self.state_writes.last() else {
            return Ok(());
        };
        let over_tcp = &tcp.context("jobs need a balancer")?.main;
        Box::pin(self.jobs.run(client, over_tcp, &self.stopped, puts)).await
    }

    /// Runs the callers of entities and typed keys, if the workload has them.
    async fn run_tallies(&self, client: &Client, tcp: Option<&TcpClients<'_>>) -> anyhow::Result<()> {
        let Some(tallies) = &self.tallies else {
            return Ok(());
        };
        let over_tcp = &tcp.context("entities need a balancer")?.main;
        Box::pin(tallies.run(client, over_tcp, &self.stopped, &self.time_factor)).await
    }

    /// Lets three clients contend for the lock, if the workload has locks.
    async fn run_locks(&self, client: &Client, tcp: Option<&TcpClients<'_>>) -> anyhow::Result<()> {
        if !self.extra.has_locks() {
            return Ok(());
        }
        let tcp = tcp.context("locks need a balancer")?;
        let contenders = [client, &tcp.main, &tcp.second].map(|client| client.kv().with_timeout(LIMIT));
        try_join_all(contenders.iter().map(|kv| self.contend(kv)))
            .await
            .map(drop)
    }

    async fn contend(&self, kv: &Kv) -> anyhow::Result<()> {
        while !self.stopped.load(Relaxed) {
            if let Some(guard) = locks::acquire(kv, LIMIT).await {
                let number = self.first + self.lock_grants.fetch_add(1, Relaxed);
                let pair = FIRST_LOCKED + number / OPERATIONS_PER_PAIR;
                let called_us = self.now_us();
                if let Some(written) = locks::write_token(kv, &guard, pair).await? {
                    self.record(pair, called_us, written);
                }
            }
            sleep(TCP_PAUSE).await;
        }
        Ok(())
    }

    /// Records the acknowledged writes of each service that the workload has, and fails if one has had none.
    fn count_services(&self, context: &mut Context<'_>) -> anyhow::Result<()> {
        let sum = |counts: &[AtomicU64]| counts.iter().map(|count| count.load(Relaxed)).sum::<u64>();
        let extra = self.extra;
        let has_tcp = self.clients.balancer.is_some();
        let over_tcp = self.tcp_counts.operations().into_iter().sum();
        let locked_writes = {
            let histories = self.histories();
            let records = histories.range(FIRST_LOCKED..).flat_map(|(_, history)| history);
            records.filter(|record| is_committed(record)).count() as u64
        };
        let services = [
            (extra.has_locks(), "writes under a lock", locked_writes),
            (extra.has_states(), "commands of states", sum(&self.state_writes)),
            (
                extra.has_shards(),
                "writes through shards",
                sum(&self.cart_writes),
            ),
            (has_tcp, "operations over TCP", over_tcp),
            (
                extra.has_records(),
                "records consumed over TCP",
                self.tcp_counts.consumed(),
            ),
        ];
        for (_, name, count) in services.into_iter().filter(|(is_used, ..)| *is_used) {
            context.floor(name, usize::try_from(count)?, 1)?;
        }
        Ok(())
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
        for round in (self.first..).take_while(|_| !self.stopped.load(Relaxed)) {
            let pair = FIRST_CART + round / OPERATIONS_PER_PAIR * CART_WORKERS as u64 + worker;
            let called_us = self.now_us();
            let added = carts::add(client, pair, self.time_factor.load(Relaxed)).await;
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

/// Records the operations of the workload, and fails if they are too few to show anything.
fn count_operations(
    context: &mut Context<'_>,
    histories: &[Vec<Record>],
    time: Duration,
) -> anyhow::Result<()> {
    let records = || histories.iter().flatten();
    let floor = OPERATIONS_FLOOR * usize::try_from(time.as_secs())?;
    let answered = records().filter(|record| record.answered_us.is_some()).count();
    let committed = records().filter(|record| is_committed(record));
    context.floor("linearizable operations", answered, floor)?;
    context.floor("committed transactions", committed.count(), floor / 50)?;
    context.facts.count("unknown", records().count() - answered);
    Ok(())
}

const fn is_committed(record: &Record) -> bool {
    matches!(
        record.operation,
        Operation::Txn {
            answer: TxnAnswer::Written,
            ..
        }
    )
}
