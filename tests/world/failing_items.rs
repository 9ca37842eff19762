//! Records and effects that always fail, and handles that run through a deploy.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{Cluster, ClusterHealth, HealthState, Outcome, TopicSpec};
use rivven_consumer::{BatchConsumer, ConsumerOptions, Event};
use rivven_log::{Log, LogClient, LogOptions, NewRecord, SegmentStore};
use rivven_sim::{Host, run};
use rivven_state::{BoxError, Context, Encoded, prelude::*};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

const SECOND: Duration = Duration::from_secs(1);

fn message(health: &ClusterHealth, code: &str) -> String {
    let found = health.findings.iter().find(|finding| finding.code == code);
    found.expect(&health.summary).message.clone()
}

/// Provokes and resolves `items-failing`.
#[test]
fn a_failing_record_is_repeated_alone_also_after_a_move_until_the_program_gives_up() {
    run(0, async |world| {
        let hosts = world.cluster(1, async |node| {
            let log = Log::open(SegmentStore::open(node.dir())?, LogOptions::default())?;
            let cluster = Cluster::start_with(node.config(), log).await?;
            rivven_group::serve(&cluster)?;
            Ok::<_, BoxError>(cluster)
        });
        let node = hosts.await[0].cluster().unwrap();
        node.partitions()
            .create_topic("mails", TopicSpec::new(1).replication_factor(1))
            .await
            .unwrap();
        let log = LogClient::from(&node).partition("mails", 0).await.unwrap();
        let mut sent = Vec::new();
        let mut attempts = Vec::new();
        for gives_up in [false, false, true] {
            log.append_all((0..100).map(|_| NewRecord::new("hello")))
                .await
                .unwrap();
            let mut consumer = BatchConsumer::join(&node, "mailer", ["mails"], ConsumerOptions::default())
                .await
                .unwrap();
            let end = Instant::now() + 40 * SECOND;
            while let Ok(event) = timeout_at(end, consumer.next(30)).await {
                let Event::Records(batch) = event.unwrap() else {
                    continue;
                };
                for delivery in batch {
                    if delivery.record.offset == 10 && !gives_up {
                        attempts.push(delivery.attempt());
                        continue;
                    }
                    assert_eq!(delivery.age() > 60 * SECOND, delivery.record.offset == 10);
                    sent.push(delivery.record.offset);
                    delivery.ack();
                }
            }
            let health = node.health().await;
            match gives_up {
                true => assert_eq!(health.state, HealthState::Healthy, "{}", health.summary),
                false => assert!(message(&health, "items-failing").contains("1 of them in group mailer")),
            }
            consumer.close().await.unwrap();
        }
        assert_eq!(attempts, [1, 2, 3, 4, 5, 6, 7]);
        assert!(
            sent.into_iter()
                .eq((0..300).filter(|offset| *offset != 10).chain([10]))
        );
    });
}

#[derive(Default, Serialize, Deserialize)]
struct Hooks(BTreeMap<u64, bool>);

#[derive(Serialize, Deserialize)]
enum Command {
    Send { is_up: bool },
    Sent(u64),
}

impl State for Hooks {
    type Command = Command;
    type Answer = u64;
    type Query = ();
    type Reply = usize;
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> u64 {
        match command {
            Command::Send { is_up } => self.0.insert(context.index(), is_up),
            Command::Sent(id) => self.0.remove(&id),
        };
        context.index()
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

async fn restart(host: &Host<Cluster>) {
    host.stop().await;
    host.boot().await;
    host.cluster().unwrap().wait_ready(30 * SECOND).await.unwrap();
}

#[test]
fn failing_effects_hold_up_no_other_and_keep_their_age_through_a_deploy() {
    run(0, async |world| {
        let attempts = Arc::new(Mutex::new(BTreeMap::<u64, u32>::new()));
        let counted = Arc::clone(&attempts);
        let hosts = world.cluster(3, move |node| {
            let counted = Arc::clone(&counted);
            let oldest = |hooks: &Hooks, most| {
                Ok(hooks
                    .0
                    .iter()
                    .take(most)
                    .map(|(id, is_up)| (*id, *is_up))
                    .collect())
            };
            let builder = Cluster::builder(node.config()).state("hooks", Hooks::default());
            let builder = builder.effects("hooks", oldest, move |is_up, run| {
                let earlier = counted.lock().unwrap().insert(run.id, run.attempt);
                assert_eq!(earlier.unwrap_or(0) + 1, run.attempt);
                let is_over = is_up || run.age > 40 * SECOND;
                std::future::ready(is_over.then_some(Command::Sent(run.id)).ok_or("refused".into()))
            });
            builder.start()
        });
        let hosts = hosts.await;
        let hooks = world.client().await.state::<Hooks>("hooks").unwrap();
        for number in 0..=100 {
            hooks
                .propose(Command::Send { is_up: number == 100 })
                .await
                .unwrap();
        }
        sleep(SECOND).await;
        assert_eq!(hooks.query(Linearizable, ()).await.unwrap(), 100);
        sleep(15 * SECOND).await;
        let health = hosts[0].cluster().unwrap().health().await;
        assert!(message(&health, "state-work-failed").contains("100 effects keep failing"));
        for host in &hosts {
            restart(host).await;
        }
        sleep(45 * SECOND).await;
        assert_eq!(hooks.query(Linearizable, ()).await.unwrap(), 0);
    });
}

#[test]
fn a_repeat_gets_its_answer_from_any_replica_that_has_it() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| {
            Cluster::builder(node.config())
                .state("hooks", Hooks::default())
                .start()
        });
        let hosts = hosts.await;
        let send = async |host: &Host<Cluster>| {
            let hooks = host.cluster().unwrap().state::<Hooks>("hooks").unwrap();
            hooks
                .propose_once("ann", Command::Send { is_up: true })
                .await
                .unwrap()
        };
        let first = send(&hosts[0]).await;
        for host in &hosts[..2] {
            restart(host).await;
        }
        hosts[0].cluster().unwrap().transfer_leader(1).await.unwrap();
        sleep(3 * SECOND).await;
        for host in &hosts {
            assert_eq!(send(host).await, first);
        }
    });
}

/// Release of [`Hooks`] whose answer has changed.
#[derive(Default, Serialize, Deserialize)]
struct OtherHooks(Hooks);

impl State for OtherHooks {
    type Command = Command;
    type Answer = (u64, bool);
    type Query = ();
    type Reply = usize;
    const VERSION: u32 = 2;
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> (u64, bool) {
        (self.0.apply_with(context, command), true)
    }

    fn query(&self, (): ()) -> usize {
        self.0.query(())
    }

    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        old.decode()
    }
}

#[test]
fn a_running_handle_is_refused_before_its_command_applies_once_it_cannot_read_the_answer() {
    run(0, async |world| {
        let is_upgraded = Arc::new(AtomicBool::new(false));
        let installed = Arc::clone(&is_upgraded);
        let hosts = world.cluster(1, move |node| {
            let builder = Cluster::builder(node.config());
            match installed.load(Ordering::Relaxed) {
                true => builder.state("hooks", OtherHooks::default()).start(),
                false => builder.state("hooks", Hooks::default()).start(),
            }
        });
        let hosts = hosts.await;
        let hooks = world.client().await.state::<Hooks>("hooks").unwrap();
        hooks.propose(Command::Send { is_up: true }).await.unwrap();
        is_upgraded.store(true, Ordering::Relaxed);
        restart(&hosts[0]).await;
        sleep(3 * SECOND).await;
        let refused = hooks.propose(Command::Send { is_up: true }).await.unwrap_err();
        assert_eq!(refused.outcome(), Outcome::NotDone, "{refused}");
        assert!(
            refused.to_string().contains("another type of `Answer`"),
            "{refused}"
        );
        assert_eq!(hooks.query(Linearizable, ()).await.unwrap(), 1);
    });
}
