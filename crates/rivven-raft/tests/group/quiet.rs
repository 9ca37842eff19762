//! Log of a node, as the subscriber of a program shows it.

use std::{
    io,
    sync::{Arc, Mutex},
};

use rivven_raft::Fabric;
use tracing::{Dispatch, Level};
use tracing_subscriber::{filter::Targets, fmt, layer::SubscriberExt as _};

use crate::common::*;

/// Lines written so far.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Log of three nodes that elect a leader, lose it and elect another one.
async fn log_with(subscriber: impl FnOnce(Lines) -> Dispatch) -> String {
    let lines = Lines::default();
    let _subscribed = tracing::dispatcher::set_default(&subscriber(lines.clone()));
    let fabric = Fabric::new();
    let mut nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    node(&nodes, leader).shutdown().await;
    nodes.retain(|node| node.status().node_id != leader);
    while agreed_leader(&nodes).await == leader {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    let text = lines.0.lock().unwrap().clone();
    String::from_utf8(text).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_plain_subscriber_shows_no_steps_of_the_library() {
    let log = log_with(|lines| fmt().with_writer(move || lines.clone()).finish().into()).await;
    assert!(log.contains("rivven_raft"), "{log}");
    assert!(!log.contains("openraft"), "{log}");
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_selects_the_library_shows_its_steps() {
    let selects = |lines: Lines| {
        let builder = fmt().with_ansi(false).with_writer(move || lines.clone());
        let targets = Targets::new().with_target("openraft", Level::DEBUG);
        builder.with_max_level(Level::DEBUG).finish().with(targets).into()
    };
    let log = log_with(selects).await;
    let steps = log
        .lines()
        .filter(|line| line.contains(" INFO ") && line.contains("openraft"));
    assert!(steps.count() > 10);
}
