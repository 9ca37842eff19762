//! The files of a state in memory follow its size.

use std::path::{Path, PathBuf};

use rivven_cluster::{Cluster, monitoring::StateCondition};
use rivven_sim::{Host, Node, Volume};
use rivven_state::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::state_simulation::{NAME, secs};

#[derive(Default, Serialize, Deserialize)]
struct Text(String);

impl State for Text {
    /// Appends, or clears.
    type Command = Option<String>;
    type Answer = ();
    type Query = ();
    type Reply = usize;

    fn apply(&mut self, command: Option<String>) {
        match command {
            Some(text) => self.0 += &text,
            None => self.0.clear(),
        }
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

fn image_bytes(path: &Path) -> u64 {
    if path.ends_with("image") {
        return path.metadata().unwrap().len();
    }
    let entries = std::fs::read_dir(path).into_iter().flatten();
    entries.map(|entry| image_bytes(&entry.unwrap().path())).sum()
}

/// Size of the image after a quiet minute and a crash.
async fn bytes_at_rest(host: &Host<Cluster>) -> u64 {
    sleep(secs(60)).await;
    host.kill().await;
    let measure = |dir: PathBuf| async move { image_bytes(&dir) };
    let bytes = host.offline(Volume::DataDir, measure).await;
    host.boot().await;
    sleep(secs(5)).await;
    bytes
}

#[test]
fn one_small_command_that_empties_a_state_frees_its_image() {
    rivven_sim::run(0..1, |world| async move {
        let start = |node: Node| {
            Cluster::builder(node.config())
                .state(NAME, Text::default())
                .start()
        };
        world.cluster(1, start).await;
        let host: Host<Cluster> = world.hosts().remove(0);
        let text = || host.cluster().unwrap().state::<Text>(NAME).unwrap();
        for _ in 0..5 {
            text().propose(Some("x".repeat(500_000))).await.unwrap();
        }
        assert!(bytes_at_rest(&host).await > 2_500_000);
        text().propose(None).await.unwrap();
        text().propose(Some("kept".into())).await.unwrap();
        assert!(bytes_at_rest(&host).await < 1_000);
        assert_eq!(text().query(Linearizable, ()).await.unwrap(), 4);
    });
}

#[test]
fn a_state_whose_image_cannot_be_written_serves_on_and_tries_again() {
    rivven_sim::run(0, |world| async move {
        let start = |node: Node| {
            Cluster::builder(node.config())
                .state(NAME, Text("x".repeat(1_100_000)))
                .start()
        };
        world.cluster(1, start).await;
        let host: Host<Cluster> = world.hosts().remove(0);
        let cluster = host.cluster().unwrap();
        let text = cluster.state::<Text>(NAME).unwrap();
        let status = || cluster.status().states.remove(0);
        // A directory has the name that the next image needs.
        let obstacle = host
            .config()
            .data_dir
            .unwrap()
            .join("states/sum/data-1/image.new");
        rivven_disk::create_dir(&obstacle).unwrap();
        text.propose(None).await.unwrap();
        sleep(secs(33)).await;
        let failed = status();
        assert_eq!(failed.condition, StateCondition::Serving, "{failed:?}");
        assert!(failed.image_failure.unwrap().contains("data-1/image"));
        assert_eq!(text.query(Linearizable, ()).await.unwrap(), 0);

        rivven_disk::remove_dir(&obstacle).unwrap();
        sleep(secs(33)).await;
        assert_eq!(status().image_failure, None);
    });
}
