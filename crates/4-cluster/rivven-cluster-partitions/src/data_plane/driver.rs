//! [`Driver`]: orders the calls of the data plane. A partition has one call at a time, and one duty that waits for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use rivven_cluster_runtime::ProblemKind;
use rivven_partition::{PartitionMap, TopicRef};
use rivven_transport::PeerStatus;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::{
    host::{Phase, PlaneHost},
    leftovers::Leftovers,
    restart,
    stranded::Stranded,
    watchdog::{Method, Outcome, Watchdog, is_set},
};
use crate::duty::{Conditions, Duties, Duty, DutySource, Lead, PartitionKey, Replica};

/// Interval at which hung calls are reported and leftovers are examined.
const TICK: Duration = Duration::from_millis(500);

/// Delay before the first repair of a replica, or before a failed `close` is repeated. Doubles with each attempt.
const FIRST_DELAY: Duration = Duration::from_secs(1);

/// Longest delay between attempts.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// Time without an attempt after which the delay starts anew.
const CALM: Duration = Duration::from_mins(10);

/// Function that is told of every duty to lead, for a simulation.
pub(crate) type LeadObserver = Box<dyn Fn(&Lead) + Send + Sync>;

/// Calls of the data plane of one node.
pub struct Driver {
    watchdog: Arc<Watchdog>,
    duties: Duties,
    replicas: BTreeMap<PartitionKey, Held>,
    calls: FuturesUnordered<BoxFuture<'static, (PartitionKey, Outcome)>>,
    leftovers: Leftovers,
    stranded: Stranded,
    /// From the shutdown on: partitions that are not released yet, or still followed.
    releasing: Option<BTreeSet<PartitionKey>>,
    observed: Option<LeadObserver>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").finish_non_exhaustive()
    }
}

/// Replica that has got a duty, and is not closed.
struct Held {
    replica: Replica,
    /// Running call, and the signal that supersedes it.
    running: Option<(Method, watch::Sender<bool>)>,
    next: Option<Duty>,
    /// Leadership, if that was the last duty.
    lead: Option<Lead>,
    /// Time and delay of the last repair or repeated `close`.
    retried: Option<(Instant, Duration)>,
}

impl Driver {
    /// Creates the driver for the duties that `source` hands out.
    pub fn new(host: Arc<PlaneHost>, source: &DutySource, observed: Option<LeadObserver>) -> Self {
        let assignments = source.assignments();
        let mut leftovers = Leftovers::default();
        leftovers.extend(host.inventory.borrow().replicas());
        // The map of the last start also has the replicas that it did not live to write into the inventory.
        leftovers.extend(held(&assignments.map(), assignments.me.node));
        Self {
            watchdog: Arc::new(Watchdog::new(host, source)),
            duties: source.duties(),
            replicas: BTreeMap::new(),
            calls: FuturesUnordered::new(),
            leftovers,
            stranded: Stranded::default(),
            releasing: None,
            observed,
        }
    }

    /// Drives the data plane until the node stops.
    pub async fn run(mut self) {
        let host = Arc::clone(&self.watchdog.host);
        let assignments = Arc::clone(&self.watchdog.assignments);
        tokio::join!(host.save(), host.track(|| assignments.map()), self.drive(&host));
    }

    async fn drive(&mut self, host: &PlaneHost) {
        let assignments = Arc::clone(&self.watchdog.assignments);
        let mut phase = host.phase.subscribe();
        let stops = |phase: &Phase| *phase > Phase::Serving;
        // An older map could close a replica that this node holds again.
        let registered = async {
            // The map shows the start of an old copy too, if that repeats a boot epoch.
            host.restart.recorded().await;
            assignments.registered().await;
        };
        tokio::select! {
            biased;
            true = phase.wait_for(stops).map(|stops| stops.is_ok()) => {}
            () = registered => self.add_stored(host),
        }
        let mut conditions = assignments.conditions.subscribe();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let serves = self.releasing.is_none();
            tokio::select! {
                biased;
                true = phase.wait_for(stops).map(|stops| stops.is_ok()), if serves => self.release_all(),
                _ = tick.tick(), if serves => {
                    self.tick();
                    self.leave_stranded();
                }
                _ = conditions.changed() => self.note_failures(),
                Some((key, outcome)) = self.calls.next() => self.finish(key, outcome),
                Some(duty) = self.duties.next(), if serves => {
                    self.leftovers.claim(duty.replica().key());
                    self.enqueue(duty);
                }
            }
            if self.releasing.as_ref().is_some_and(BTreeSet::is_empty) {
                host.phase.send_replace(Phase::Released);
            }
            // A burst of duties must not keep other tasks from this thread.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Adds the replicas that the plane has found to the leftovers. Data of an unknown topic is left alone: after a
    /// restore from a backup it may be the last copy.
    fn add_stored(&mut self, host: &PlaneHost) {
        let map = self.watchdog.assignments.map();
        let stored = host.restart.positions.iter().flatten();
        let known =
            stored.filter_map(|((topic, partition), _)| Some(replica(map.topic_of(*topic)?, *partition)));
        self.leftovers.extend(known);
    }

    fn tick(&mut self) {
        let watchdog = Arc::clone(&self.watchdog);
        watchdog
            .context
            .problems
            .note(ProblemKind::DutyHung, watchdog.problem());
        let map = watchdog.assignments.map();
        let node = watchdog.assignments.me.node;
        for replica in self.leftovers.take_surplus(&map, node) {
            self.enqueue(Duty::Close(replica));
        }
        for key in self.leftovers.take_closed(Some(Instant::now())) {
            self.forget(key);
        }
    }

    /// Gives up the leaderships that are cut from their replicas.
    fn leave_stranded(&mut self) {
        let Watchdog {
            context, assignments, ..
        } = &*self.watchdog;
        let led = self.replicas.iter().filter(|(_, held)| held.lead.is_some());
        // Not `Down`: that lasts only from one attempt to connect until the next.
        let is_cut = |node| node != assignments.me.node && context.transport.status(node) != PeerStatus::Up;
        let due = self.stranded.observe(
            (&assignments.map(), Instant::now()),
            led.map(|(key, _)| *key),
            is_cut,
        );
        if due.is_empty() {
            return;
        }
        let reason = "its leader does not reach the other replicas, which take over";
        assignments.conditions.send_modify(|conditions| {
            due.into_iter().for_each(|key| conditions.step_aside(key, reason));
        });
    }

    fn note_failures(&mut self) {
        for key in self.watchdog.assignments.quietly(Conditions::take_unseen) {
            let running = self.replicas.get(&key).and_then(|held| held.running.as_ref());
            if let Some((Method::Follow, superseded)) = running {
                superseded.send_replace(true);
            }
            self.advance(key);
        }
    }

    /// Releases the partitions that no other node has taken over, and ends the calls of `follow`.
    fn release_all(&mut self) {
        let leads = self.replicas.values().filter_map(|held| held.lead.as_ref());
        let releases: Vec<Duty> = leads
            .map(|lead| Duty::Release(lead.release_at_shutdown()))
            .collect();
        let follows = |held: &Held| matches!(held.running, Some((Method::Follow, _)));
        let following = self
            .replicas
            .iter()
            .filter(|(_, held)| follows(held))
            .map(|(key, _)| *key);
        self.releasing = Some(
            following
                .chain(releases.iter().map(|duty| duty.replica().key()))
                .collect(),
        );
        self.watchdog.assignments.end_follows();
        releases.into_iter().for_each(|duty| self.enqueue(duty));
        for key in self.leftovers.take_closed(None) {
            self.forget(key);
        }
    }

    /// Makes `duty` the next one of its partition, in place of an earlier one that has not begun.
    fn enqueue(&mut self, duty: Duty) {
        let key = duty.replica().key();
        let held = self.replicas.entry(key).or_insert_with(|| {
            let inventory = &self.watchdog.host.inventory;
            inventory.send_if_modified(|inventory| inventory.insert(duty.replica()));
            Held {
                replica: duty.replica().clone(),
                running: None,
                next: None,
                lead: None,
                retried: None,
            }
        });
        held.lead = match &duty {
            Duty::Lead(lead) => Some(lead.clone()),
            Duty::Follow(_) | Duty::Release(_) | Duty::Close(_) => None,
        };
        // A failed replica has no duties, except to close.
        if let Some((method, superseded)) = &held.running
            && (*method != Method::Repair || matches!(duty, Duty::Close(_)))
        {
            superseded.send_replace(true);
        }
        held.next = Some(duty);
        self.advance(key);
    }

    fn finish(&mut self, key: PartitionKey, outcome: Outcome) {
        let Some(held) = self.replicas.get_mut(&key) else {
            return;
        };
        match (held.running.take().map(|(method, _)| method), outcome) {
            (Some(Method::Close), Outcome::Done) if held.next.is_none() => {
                self.replicas.remove(&key);
                if !self.leftovers.closed(key, Instant::now()) {
                    self.forget(key);
                }
            }
            (Some(Method::Close), Outcome::Failed) if held.next.is_none() => {
                let duty = Duty::Close(held.replica.clone());
                let delay = held.delay();
                return self.begin(key, Some(duty), delay);
            }
            (Some(Method::Repair), _) if !matches!(held.next, Some(Duty::Close(_))) => {
                // Duties from before the end of a failure are void.
                held.next = None;
                self.duties.repeat(key);
            }
            _ => {}
        }
        self.advance(key);
    }

    /// Begins the next call of a partition, unless one is running.
    fn advance(&mut self, key: PartitionKey) {
        let Some(held) = self.replicas.get_mut(&key) else {
            return;
        };
        let has_failed = self
            .watchdog
            .assignments
            .conditions
            .borrow()
            .failed()
            .contains_key(&key);
        let needs_repair = has_failed && !matches!(held.next, Some(Duty::Close(_)));
        let is_idle = held.running.is_none() && held.next.is_none();
        if let Some(releasing) = &mut self.releasing
            && (needs_repair || is_idle)
        {
            releasing.remove(&key);
        } else if held.running.is_some() {
            // The end of the call continues here.
        } else if needs_repair {
            let delay = held.delay();
            self.begin(key, None, delay);
        } else if let Some(duty) = held.next.take() {
            self.begin(key, Some(duty), Duration::ZERO);
        }
    }

    /// Carries out a duty after `delay`, or without one a repair.
    fn begin(&mut self, key: PartitionKey, duty: Option<Duty>, delay: Duration) {
        let Some(held) = self.replicas.get_mut(&key) else {
            return;
        };
        if let (Some(observed), Some(Duty::Lead(lead))) = (&self.observed, &duty) {
            observed(lead);
        }
        let (supersede, mut superseded) = watch::channel(false);
        held.running = Some((duty.as_ref().map_or(Method::Repair, Method::of_duty), supersede));
        let watchdog = Arc::clone(&self.watchdog);
        let replica = held.replica.clone();
        let call = async move {
            if !delay.is_zero() {
                // A call that is superseded meanwhile is skipped.
                let _ = timeout(delay, is_set(&mut superseded)).await;
            }
            match duty {
                Some(duty) => (key, watchdog.carry_out(duty, superseded).await),
                None => (key, watchdog.repair(replica, superseded).await),
            }
        };
        self.calls.push(call.boxed());
    }

    fn forget(&self, key: PartitionKey) {
        let inventory = &self.watchdog.host.inventory;
        inventory.send_if_modified(|inventory| inventory.remove(key));
    }
}

impl Held {
    /// Delay before the next attempt.
    fn delay(&mut self) -> Duration {
        let recent = self.retried.filter(|(at, _)| at.elapsed() < CALM);
        let delay = recent.map_or(FIRST_DELAY, |(_, delay)| MAX_DELAY.min(delay * 2));
        self.retried = Some((Instant::now(), delay));
        delay
    }
}

fn replica(topic: TopicRef<'_>, partition: u32) -> Replica {
    Replica {
        topic: topic.name.clone(),
        topic_id: topic.id,
        partition,
    }
}

/// Replicas that `node` holds.
fn held(map: &PartitionMap, node: rivven_types::NodeId) -> impl Iterator<Item = Replica> {
    restart::held(map, node).filter_map(|(topic, partition)| Some(replica(map.topic_of(topic)?, partition)))
}
