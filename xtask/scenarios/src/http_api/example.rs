//! `cargo xtask python-example`: two copies of `docs/examples/leader.py`, while their leader and a node fail.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rivven_admin::internal::{CreateTokenBody, Json, ops};
use rivven_node::harness::Harness;
use tokio::time::{Instant, sleep};

use super::{LIMIT, with_cluster};

const EXAMPLE: &str = "docs/examples/leader.py";

pub(crate) fn main(root: &Path) -> Result<()> {
    with_cluster(root, 3, async |harness| {
        let token = create_token(harness).await?;
        let ann = Contender::start(root, harness, "ann", &token)?;
        ann.prints("sees ann").await?;
        let mut bob = Contender::start(root, harness, "bob", &token)?;
        bob.prints("sees ann").await?;

        ann.signal("STOP")?;
        bob.prints("sees bob").await?;
        ann.signal("CONT")?;
        ann.prints("sees bob").await?;
        println!("a suspended leader is replaced");

        // Both use the first node.
        harness.node_mut(1)?.kill()?;
        sleep(Duration::from_secs(1)).await;
        ann.prints("sees").await?;
        bob.prints("sees").await?;
        println!("writes and watches continue at another node");

        bob.signal("TERM")?;
        ann.prints("sees ann").await?;
        ensure!(bob.process.wait()?.success(), "bob has failed");
        let all = ann.seen()?;
        let later = bob.seen()?;
        let tokens = all
            .iter()
            .map(|value| value.split(' ').nth(1)?.parse::<u64>().ok());
        ensure!(tokens.is_sorted(), "a former leader has written: {all:#?}");
        ensure!(
            all.join("\n").contains(&later.join("\n")),
            "the watches differ: {all:#?} {later:#?}"
        );
        println!("no write of {} had an outdated token", all.len());
        Ok(())
    })
}

/// Creates a token with the least that the example needs, and waits until every node knows it.
async fn create_token(harness: &Harness) -> Result<String> {
    let grants = CreateTokenBody {
        name: "reporter".into(),
        role: "client".into(),
        write: vec!["report".into(), "rivven/elections/reporter@".into()],
        ..CreateTokenBody::default()
    };
    let token = harness
        .node(1)?
        .client()
        .send(ops::CreateToken {
            body: Json::new(&grants),
        })
        .await?
        .token;
    let deadline = Instant::now() + LIMIT;
    for id in harness.ids() {
        while harness
            .node(id)?
            .client()
            .send(ops::Tokens::default())
            .await?
            .tokens
            .is_empty()
        {
            ensure!(Instant::now() < deadline, "node {id} lacks the token");
            sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(token)
}

/// Running copy of the example. Dropping it kills the process.
struct Contender {
    process: Child,
    output: PathBuf,
}

impl Contender {
    fn start(root: &Path, harness: &Harness, name: &str, token: &str) -> Result<Self> {
        let output = harness.dir().join(name);
        let mut python = Command::new("python3");
        python
            .arg(root.join(EXAMPLE))
            .arg(name)
            .env("RIVVEN_TOKEN", token);
        for id in harness.ids() {
            python.arg(format!("http://{}", harness.node(id)?.spec().admin));
        }
        let process = python.stdout(File::create(&output)?).spawn();
        let process = process.context("cannot run python3; is it in PATH?")?;
        Ok(Self { process, output })
    }

    fn signal(&self, name: &str) -> Result<()> {
        let mut kill = Command::new("kill");
        kill.args(["-s", name, &self.process.id().to_string()]);
        ensure!(kill.status()?.success(), "cannot send SIG{name}");
        Ok(())
    }

    /// Waits until the copy prints `text` again.
    async fn prints(&self, text: &str) -> Result<()> {
        let count = || fs::read_to_string(&self.output).map(|all| all.matches(text).count());
        let before = count()?;
        let deadline = Instant::now() + LIMIT;
        while count()? == before {
            let all = fs::read_to_string(&self.output)?;
            ensure!(Instant::now() < deadline, "no further `{text}` in:\n{all}");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Values that its watch has delivered.
    fn seen(&self) -> Result<Vec<String>> {
        let all = fs::read_to_string(&self.output)?;
        Ok(all
            .lines()
            .filter_map(|line| Some(line.strip_prefix("sees ")?.to_owned()))
            .collect())
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
