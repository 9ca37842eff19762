//! Test of a change of the certificate authority while the cluster is in use.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_admin::internal::ops;
use rivven_cluster::{Client, ClientConfig, NodeId, PeerAddr};
use rivven_node::harness::{Harness, HarnessOptions, NodeProcess};
use rivven_transport::identity::{NodeIdentity, Rotation};
use tokio::time::{Instant, sleep};

use crate::{
    security::guide::remedy,
    support::{LIMIT, curl, fails, join, options, prints, program, ready, until},
};

/// Cluster of three nodes. Each node, a client and an operator have copies of their files, as on other machines.
struct Fixture {
    harness: Harness,
    servers: Vec<PeerAddr>,
}

impl Fixture {
    async fn start() -> Self {
        // An election because of a busy machine would look like an interruption by the change.
        let options = HarnessOptions {
            election_timeout_ms: (1_500, 3_000),
            ..options(3)
        };
        let mut harness = Harness::prepare(options).unwrap();
        let ca = harness.dir().join("tls");
        let mut issue = program(["cert", "issue", "--client", "shop", "--write", "orders/", "--ca"]);
        prints(issue.arg(&ca));
        prints(program(["cert", "issue", "--operator", "ann", "--ca"]).arg(&ca));
        for holder in ["node-1", "node-2", "node-3", "client-shop", "operator-ann"] {
            copy(&ca.join(holder), &harness.dir().join("machines").join(holder));
        }
        let issuer = harness.dir().join("machines/ca.key");
        fs::copy(ca.join("ca.key"), &issuer).unwrap();
        let mut servers = Vec::new();
        for id in harness.ids() {
            let tls_dir = harness.dir().join(format!("machines/node-{id}"));
            let configured = harness.configure(id, |config| {
                config.tls_dir = Some(tls_dir);
                config.tls.issuer.ca_key = (id == 1).then(|| issuer.clone());
                servers.push(config.bind_address.into());
                Ok(())
            });
            configured.unwrap();
        }
        harness.start_all().unwrap();
        harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();
        Self { harness, servers }
    }

    fn ca(&self) -> PathBuf {
        self.harness.dir().join("tls")
    }

    fn machine(&self, holder: &str) -> PathBuf {
        self.harness.dir().join("machines").join(holder)
    }

    /// Command of the operator.
    fn command(&self, words: &str) -> Command {
        let servers: Vec<String> = self.servers.iter().map(ToString::to_string).collect();
        let mut command = program(words.split(' '));
        command.env("RIVVEN_SERVER", servers.join(","));
        command.env("RIVVEN_TLS_DIR", self.machine("operator-ann"));
        command
    }

    /// Command that the guide recommends after the theft of `ca.key`.
    fn rotate(&self, flags: &str) -> Command {
        let mut command = self.command(remedy("`ca.key`").strip_suffix(" DIR").unwrap());
        command.arg(self.ca());
        command.args(flags.split(' ').filter(|flag| !flag.is_empty()));
        command
    }

    /// Issues an operator certificate with a stolen copy of `ca.key`, and uses it.
    fn forge(&self) -> PathBuf {
        let thief = self.machine("thief");
        fs::create_dir(&thief).unwrap();
        for file in ["ca.pem", "ca.key"] {
            fs::copy(self.ca().join(file), thief.join(file)).unwrap();
        }
        prints(program(["cert", "issue", "--operator=ann", "--role=admin", "--ca"]).arg(&thief));
        let forged = thief.join("operator-ann");
        prints(self.command("member list").env("RIVVEN_TLS_DIR", &forged));
        forged
    }

    /// Copies the files that the plan names.
    fn hand_over(&self, holder: &str) {
        for file in ["ca.pem", "node.pem"] {
            fs::copy(self.ca().join(holder).join(file), self.machine(holder).join(file)).unwrap();
        }
    }

    /// Waits until the plan names `holder`, or no longer does.
    async fn until_waiting(&self, holder: &str, is_waiting: bool) {
        until(holder, async || {
            let plan = prints(&mut self.rotate("--plan"));
            anyhow::ensure!(plan.contains(holder) == is_waiting, plan);
            Ok(())
        })
        .await;
    }

    /// Number of steps that are done.
    fn done(&self) -> u64 {
        let plan = prints(&mut self.rotate("--plan -o json"));
        let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
        plan["done"].as_u64().unwrap()
    }

    /// Starts the next step, and kills the command as soon as it has changed `file`.
    async fn interrupt(&self, file: &str) {
        let file = self.ca().join(file);
        let before = fs::read(&file).ok();
        let mut command = self.rotate("");
        let mut running = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        while fs::read(&file).ok() == before && running.try_wait().unwrap().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        running.kill().unwrap();
        running.wait().unwrap();
    }

    /// Checks that the members refuse the `forged` certificate, and that foreign clients, which trust the new authority
    /// only, reach each of them by its DNS name.
    fn check_new_authority(&self, forged: &Path) {
        // The thief trusts both authorities, so only the members can refuse the connection.
        let authorities = ["ca-old.pem", "ca.pem"].map(|file| fs::read(self.ca().join(file)).unwrap());
        fs::write(forged.join("ca.pem"), authorities.concat()).unwrap();
        let mut list = self.command("member list");
        fails(list.env("RIVVEN_TLS_DIR", forged), 1, "node-unreachable");
        let operator = self.machine("operator-ann");
        for id in 1..=3 {
            let mut status = curl(
                self.harness.node(id).unwrap(),
                "/v1/status",
                &self.ca().join("ca.pem"),
            );
            status.arg("--cert").arg(operator.join("node.pem"));
            status.arg("--key").arg(operator.join("node.key"));
            let answer = prints(&mut status);
            assert!(answer.contains(&format!(r#""node_id":{id}"#)), "{answer}");
        }
    }

    /// Starts node `id`, which gets its certificate with a join token.
    async fn join(&mut self, id: NodeId) -> NodeProcess {
        let token = prints(&mut self.command(&format!("cert join-token --node {id}")));
        let dir = self.machine(&format!("node-{id}"));
        let home = dir.with_extension("home");
        let mut join = join(&token, &home);
        prints(join.arg("--set").arg(format!("tls_dir={}", dir.display())));
        let mut node = self.harness.outsider(id, &format!("joined-{id}"), &dir).unwrap();
        node.start().unwrap();
        ready(&node).await;
        node
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Client that writes without a pause.
struct Writer {
    written: Arc<AtomicU64>,
    errors: Arc<Mutex<Vec<String>>>,
    slowest: Arc<Mutex<Duration>>,
}

impl Writer {
    async fn start(config: ClientConfig) -> Self {
        let client = Client::connect(config).await.unwrap();
        let writer = Self {
            written: Arc::default(),
            errors: Arc::default(),
            slowest: Arc::default(),
        };
        let written = Arc::clone(&writer.written);
        let errors = Arc::clone(&writer.errors);
        let slowest = Arc::clone(&writer.slowest);
        let start = Instant::now();
        #[expect(clippy::disallowed_methods, reason = "a load beside the test")]
        tokio::spawn(async move {
            loop {
                let began = Instant::now();
                match client.kv().put("orders/1", "x").await {
                    Ok(_) => drop(written.fetch_add(1, Ordering::Relaxed)),
                    Err(error) => {
                        let error = format!("{:?} after the start: {error}", start.elapsed());
                        errors.lock().unwrap().push(error);
                    }
                }
                {
                    let mut slowest = slowest.lock().unwrap();
                    *slowest = began.elapsed().max(*slowest);
                }
                sleep(Duration::from_millis(2)).await;
            }
        });
        writer
    }

    /// Forgets the write that a killed node was answering, whose outcome is unknown. There is one at most.
    fn forgive_killed(&self, node: NodeId) {
        let errors = std::mem::take(&mut *self.errors.lock().unwrap());
        let was_killed = |error: &String| error.contains(&format!("node {node} "));
        assert!(errors.len() <= 1 && errors.iter().all(was_killed), "{errors:?}");
    }

    /// Waits for further writes.
    async fn check(&self) {
        let before = self.written.load(Ordering::Relaxed);
        until("the client writes", async || {
            anyhow::ensure!(self.written.load(Ordering::Relaxed) > before + 20);
            Ok(())
        })
        .await;
        assert_eq!(*self.errors.lock().unwrap(), Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_authority_of_a_cluster_in_use_is_replaced_without_a_failed_write() {
    let mut fixture = Fixture::start().await;
    let began = Instant::now();
    let config = ClientConfig::new(fixture.machine("client-shop"), fixture.servers.clone());
    let writer = Writer::start(config).await;
    let forged = fixture.forge();
    let plan = prints(&mut fixture.rotate("--plan"));
    assert!(
        plan.contains("node/2") && !fixture.ca().join("ca-new.key").exists(),
        "{plan}"
    );

    // Step 1, interrupted between two files.
    fixture.interrupt("ca-new.key").await;
    while !Rotation::open(&fixture.ca()).unwrap().is_announced() {
        prints(&mut fixture.rotate(""));
    }
    writer.check().await;

    // Step 2 waits for a node that is down, and is interrupted as well.
    let status = fixture
        .harness
        .node(1)
        .unwrap()
        .client()
        .send(ops::Status)
        .await
        .unwrap();
    let down = if status.controller == Some(2) { 3 } else { 2 };
    fixture.harness.node_mut(down).unwrap().kill().unwrap();
    let refused = fails(&mut fixture.rotate(""), 1, "authority-in-use");
    assert!(refused.contains(&format!("node/{down}")), "{refused}");
    fixture.harness.start_all().unwrap();
    fixture.harness.wait_ready(&[1, 2, 3], LIMIT).await.unwrap();
    writer.forgive_killed(down);
    fixture.interrupt("node-2/node.pem").await;
    while fixture.done() < 2 {
        prints(&mut fixture.rotate(""));
    }
    writer.check().await;

    // Step 3 waits for the client, the operator and the issuer, whose key still admits a node.
    let refused = fails(&mut fixture.rotate(""), 1, "authority-in-use");
    for holder in ["client/shop", "operator/ann", "node/1"] {
        assert!(refused.contains(holder), "{refused}");
    }
    let _joined = fixture.join(4).await;
    fixture.hand_over("client-shop");
    fixture.hand_over("operator-ann");
    fs::copy(fixture.ca().join("ca.key"), fixture.machine("ca.key")).unwrap();
    fixture.until_waiting("client/shop", false).await;
    let done = prints(&mut fixture.rotate(""));
    assert!(done.contains("the change is complete"), "{done}");
    writer.check().await;
    fixture.check_new_authority(&forged);
    drop(fixture.join(5).await);

    // The issuer also restarts with the earlier key.
    fs::copy(fixture.ca().join("ca-old.key"), fixture.machine("ca.key")).unwrap();
    let issuer = fixture.harness.node_mut(1).unwrap();
    issuer.terminate(LIMIT).await.unwrap();
    issuer.start().unwrap();
    fixture.harness.wait_ready(&[1], LIMIT).await.unwrap();
    let status = fixture
        .harness
        .node(1)
        .unwrap()
        .client()
        .send(ops::Status)
        .await
        .unwrap();
    assert!(
        status
            .problems
            .iter()
            .any(|problem| problem.code == "issuer-key-untrusted")
    );
    writer.check().await;
    for id in 1..=3 {
        let identity = NodeIdentity::load(&fixture.machine(&format!("node-{id}"))).unwrap();
        assert_eq!(identity.trusted().len(), 1);
    }
    println!(
        "{} writes in {:?}, the slowest took {:?}",
        writer.written.load(Ordering::Relaxed),
        began.elapsed(),
        writer.slowest.lock().unwrap()
    );
}
