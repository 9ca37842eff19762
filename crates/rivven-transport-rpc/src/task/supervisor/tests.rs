//! Failures that a [`Supervisor`] records, and those that it does not.

use std::{future::pending, time::Duration};

use tokio::{sync::oneshot, time::sleep};
use tracing::{Event, Metadata, Subscriber, span};

use super::*;
use crate::TaskGroup;

async fn settle() {
    sleep(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_ends_is_a_failure_of_the_whole_family() {
    let tasks = TaskGroup::current();
    tasks.child().child().spawn_loop("short", async {});
    let failure = tasks.supervisor().failed().await;
    assert_eq!(failure.to_string(), "the task `short` has ended");
}

#[tokio::test(start_paused = true)]
async fn the_first_panic_is_kept_with_its_message() {
    let tasks = TaskGroup::current();
    let first = tasks.spawn_essential("first", async { panic!("index {}", 7) });
    assert!(first.await.unwrap_err().is_panic());
    tasks.spawn_loop("second", async {});
    settle().await;
    let failure = tasks.supervisor().failure().unwrap();
    assert_eq!(failure.to_string(), "the task `first` has panicked: index 7");
}

#[tokio::test(start_paused = true)]
async fn other_ends_are_no_failures() {
    let tasks = TaskGroup::current();
    tasks.spawn(async { panic!("of the program") });
    tasks.spawn_essential("finite", async {});
    let (sender, closed) = oneshot::channel::<()>();
    let stopped = tasks.child();
    stopped.spawn_loop("ends with its input", closed);
    stopped.spawn_loop("aborted", pending::<()>());
    settle().await;
    assert_eq!(tasks.supervisor().running(), ["ends with its input", "aborted"]);
    stopped.abort();
    drop(sender);
    settle().await;
    assert_eq!(tasks.supervisor().failure(), None);
    assert!(tasks.supervisor().running().is_empty());
}

#[test]
fn the_panic_of_a_thread_is_a_failure_and_its_end_is_none() {
    let supervisor = Supervisor::default();
    supervisor.run_thread("writer", || {});
    assert_eq!(supervisor.failure(), None);
    supervisor.run_thread("writer", || panic!("planted"));
    let failure = supervisor.failure().unwrap();
    assert_eq!(failure.to_string(), "the task `writer` has panicked: planted");
}

/// Logger that cannot write.
struct Broken;

impl Subscriber for Broken {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, _: &Event<'_>) {
        panic!("broken pipe");
    }
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn a_contained_logger_fails_no_task() {
    let _logger = tracing::subscriber::set_default(Broken);
    for is_contained in [true, false] {
        let tasks = TaskGroup::current();
        if is_contained {
            tasks.supervisor().contain_logger();
        }
        let logged = tasks.spawn_essential("logs", async { tracing::error!("a line") });
        assert_eq!(logged.await.is_ok(), is_contained);
        assert_eq!(tasks.supervisor().failure().is_none(), is_contained);
    }
}

#[tokio::test]
async fn blocking_work_logs_to_the_contained_logger() {
    let _logger = tracing::subscriber::set_default(Broken);
    let tasks = TaskGroup::current();
    tasks.supervisor().contain_logger();
    let logged = tasks.blocking(|| {
        tracing::error!("a line");
        !dispatcher::get_default(Dispatch::is::<NoSubscriber>)
    });
    assert!(logged.await.unwrap());
}
