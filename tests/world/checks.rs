//! Runs that the simulation must fail, and its limits on a program.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    io,
    panic::{UnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{
    Cluster, DataPlane, Lead, Release, Replica, StartError, TopicSpec, disk,
    transport::{CallCtx, methods},
};
use rivven_sim::{Fault, Faults, Host, Node, World, run};
use rivven_tests::sim::operator::{self, no_mistake_mixes_destroys_or_hides};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

methods! {
    /// Call whose handler panics.
    Fail = 0x8000, "test.fail", Client, 16 => 16, () => ();
}

/// Checks that the simulation fails with all of these violations.
fn check_fails(violations: &[&str], simulation: impl FnOnce() + UnwindSafe) {
    let failure = catch_unwind(simulation)
        .unwrap_err()
        .downcast::<String>()
        .unwrap();
    for violation in violations {
        // Violations are indented; the messages of panics are not.
        let is_it = |line: &str| line.starts_with("    ") && line.contains(violation);
        assert!(failure.lines().any(is_it), "no `{violation}` in {failure}");
    }
}

async fn plain(world: &World, count: u64) -> Vec<Host<Cluster>> {
    world.cluster(count, |node| Cluster::start(node.config())).await
}

#[test]
fn an_operator_who_makes_no_mistake_fails_the_run() {
    check_fails(&["only 0 mistakes"], || {
        run(0, |world| {
            no_mistake_mixes_destroys_or_hides(world, 3, Duration::ZERO, operator::survived())
        });
    });
}

struct Panicking;

impl DataPlane for Panicking {
    async fn lead(&self, _: &Lead) {
        panic!("wrong in a duty")
    }

    async fn release(&self, _: &Release) {}

    async fn close(&self, _: &Replica) {}
}

async fn panic_everywhere(world: World) {
    let nodes = world
        .cluster(1, |node| Cluster::start_with(node.config(), Panicking))
        .await;
    let node = nodes[0].cluster().unwrap();
    node.router()
        .serve(Fail, &(), |(), ()| async { panic!("wrong in a handler") });
    let _job = node
        .singleton("job", |_| async { panic!("wrong in a singleton") })
        .unwrap();
    node.partitions()
        .create_topic("log", TopicSpec::new(1).replication_factor(1))
        .await
        .unwrap();
    node.call::<Fail>(1, &(), CallCtx::timeout(SECOND))
        .await
        .unwrap_err();
    sleep(SECOND / 2).await;
    tokio::spawn(async { panic!("wrong in the last moment") })
        .await
        .unwrap_err();
}

#[test]
fn a_panic_fails_the_run_wherever_it_is_caught_unless_it_is_allowed() {
    let places = ["a duty", "a handler", "a singleton", "the last moment"];
    check_fails(&places, || run(0, panic_everywhere));
    run(0, |world| {
        world.allow_panics("wrong in");
        panic_everywhere(world)
    });
}

#[test]
fn a_node_that_its_program_shuts_down_has_not_stopped_by_itself() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
        hosts[1].cluster().unwrap().shutdown().await;
        sleep(SECOND).await;
    });
}

#[test]
fn a_node_whose_task_fails_has_stopped_by_itself() {
    check_fails(
        &["node 2 stopped by itself: the task `controller` has panicked"],
        || {
            run(0, async |world| {
                let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
                let lifecycle = hosts[1].cluster().unwrap().lifecycle();
                lifecycle.supervisor().plant_panic("controller");
                sleep(SECOND).await;
            });
        },
    );
}

#[test]
fn each_call_of_a_helper_runs_its_own_scenario() {
    let helper = |holds: bool| run(0, move |_| async move { assert!(holds, "the second one") });
    helper(true);
    check_fails(&["the second one"], || helper(false));
    helper(true);
}

#[test]
fn a_scenario_that_never_ran_has_not_passed() {
    let elsewhere = std::thread::Builder::new().name("no test".into());
    let ended = elsewhere.spawn(|| run(0, |_| async {})).unwrap().join();
    let failure = ended.unwrap_err().downcast::<String>().unwrap();
    assert!(failure.contains("without finishing call 1"), "{failure}");
}

/// Program with tasks that count their work, and a file that it writes when it is dropped.
struct Busy {
    _cluster: Cluster,
    dir: PathBuf,
    writes: Arc<AtomicU64>,
    ticks: Arc<AtomicU64>,
}

impl Busy {
    async fn start(node: Node) -> Result<Self, StartError> {
        let writes = Arc::default();
        let ticks = Arc::default();
        let path = node.dir().join("checkpoint");
        let open = disk::File::update(&node.dir().join("log"), 0o600).unwrap();
        let replace = move || disk::replace(&path, b"x", 0o600).is_ok();
        tokio::spawn(count(Arc::clone(&writes), replace));
        tokio::spawn(count(Arc::clone(&writes), move || {
            open.write_all_at(b"x", 0).is_ok()
        }));
        node.spawn(count(Arc::clone(&ticks), || true));
        // This task does not expect that a write fails, and on a real machine none would.
        let path = node.dir().join("unchecked");
        tokio::spawn(count(Arc::default(), move || {
            disk::replace(&path, b"x", 0o600).unwrap();
            true
        }));
        Ok(Self {
            _cluster: Cluster::start(node.config()).await?,
            dir: node.dir(),
            writes,
            ticks,
        })
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        drop(disk::replace(&self.dir.join("flushed"), b"x", 0o600));
    }
}

async fn count(done: Arc<AtomicU64>, work: impl Fn() -> bool) {
    loop {
        done.fetch_add(work().into(), Ordering::Relaxed);
        sleep(SECOND / 10).await;
    }
}

#[test]
fn only_the_running_process_of_a_machine_writes_to_its_disk() {
    run(0, |world| async move {
        let node = world.cluster(1, Busy::start).await.remove(0);
        let first = node.program().unwrap();
        let counts = [Arc::clone(&first.writes), Arc::clone(&first.ticks)];
        let dir = first.dir.clone();
        drop(first);
        let works = async || {
            counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
            sleep(SECOND / 2).await;
            counts.each_ref().map(|count| count.load(Ordering::Relaxed) > 0)
        };
        node.pause();
        assert_eq!(works().await, [false; 2], "paused");
        node.resume();
        assert_eq!(works().await, [true; 2], "resumed");
        node.kill().await;
        assert_eq!(works().await, [false; 2], "off");
        assert!(!disk::exists(&dir.join("flushed")).unwrap());
        disk::replace(&dir.join("by-the-scenario"), b"x", 0o600).unwrap();
        node.boot().await;
        assert_eq!(works().await, [false; 2], "after the next boot");
        let second = node.program().unwrap();
        assert!(second.writes.load(Ordering::Relaxed) > 0);
        assert!(disk::exists(&second.dir.join("by-the-scenario")).unwrap());
    });
}

#[test]
fn files_of_the_standard_library_work_until_a_power_cut_which_explains_them() {
    let start = |node: Node| async move {
        std::fs::write(node.dir().join("notes"), "x")?;
        Cluster::start(node.config()).await.map_err(io::Error::other)
    };
    run(0, move |world| async move { drop(world.cluster(1, start).await) });
    check_fails(&["node 1 has written `notes` with `std::fs`"], || {
        run(0, move |world| async move {
            world.cluster(1, start).await[0].kill().await
        });
    });
}

#[test]
fn a_program_that_stops_its_node_and_fails_has_not_started() {
    let start = |node: Node| async move {
        Cluster::start(node.config()).await.unwrap().kill().await;
        sleep(SECOND).await;
        Err::<(), _>("no licence")
    };
    check_fails(&["node 1 does not start: no licence"], || {
        run(0, move |world| async move {
            drop(timeout(3 * SECOND, world.cluster(1, start)).await)
        });
    });
}

#[test]
fn a_hung_disk_holds_writes_until_it_is_healed() {
    run(0, |world| async move {
        let node = plain(&world, 1).await.remove(0);
        let kv = node.cluster().unwrap().kv();
        node.hang_disk();
        timeout(SECOND, kv.put("key", "1")).await.unwrap_err();
        node.slow_disk(SECOND);
        node.heal_disk();
        timeout(SECOND, kv.put("key", "2")).await.unwrap().unwrap();
    });
}

#[test]
fn a_run_with_too_few_faults_fails() {
    check_fails(&["only 0 faults took place, and the run needs 1"], || {
        run(0, |world| async move {
            plain(&world, 1).await;
            let faults = Faults::only([Fault::Pause]).at_least(1);
            world.faults(faults).during(SECOND / 2).await;
        });
    });
    // A single node has no minority.
    check_fails(&["only 0 faults took place, and the run needs 1"], || {
        run(0, |world| async move {
            plain(&world, 1).await;
            let faults = Faults::only([Fault::Pause]);
            world
                .faults(faults)
                .rounds(1, |_, _, _| async { io::Result::Ok(()) })
                .await;
        });
    });
}

#[test]
fn a_partition_that_stops_acknowledging_refutes_progress_and_every_good_verdict() {
    let violations = [
        "progress: no write to log/1 (broken) within",
        "says HEALTHY, but no write to log/1 (broken) within",
        "survives 1 more failure",
    ];
    check_fails(&violations, || {
        run(0, |world| async move {
            world.set_profile(rivven_cluster::Profile::Lan);
            let partitions = plain(&world, 3).await[0].cluster().unwrap().partitions();
            let spec = TopicSpec::new(2).replication_factor(3);
            partitions.create_topic("log", spec).await.unwrap();
            let trace = world.trace().clone();
            let write = move |_, _, partition| {
                let has_begun = trace.counts().get("SlowDisk") > Some(&0);
                async move { (partition == 0 || !has_begun).then_some(()).ok_or("broken") }
            };
            world
                .faults(Faults::only([Fault::SlowDisk]))
                .rounds(1, write)
                .await;
        });
    });
}
