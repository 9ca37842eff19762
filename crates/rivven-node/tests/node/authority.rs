//! Tests of a change of the certificate authority with the wrong directory, without the cluster, and of its way back.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use rivven_cluster::PeerAddr;
use rivven_node::harness::Harness;
use rivven_transport::identity::Rotation;

use crate::support::{LIMIT, curl, fails, options, prints, program, until};

/// Cluster of one node, whose files are copies of those beside the authority, as on another machine.
struct Fixture {
    harness: Harness,
    server: PeerAddr,
}

impl Fixture {
    async fn start() -> Self {
        let mut harness = Harness::prepare(options(1)).unwrap();
        let ca = harness.dir().join("tls");
        let machine = harness.dir().join("machine");
        for holder in ["--client=billing", "--operator=ann"] {
            prints(program(["cert", "issue", holder, "--ca"]).arg(&ca));
        }
        copy(&ca.join("node-1"), &machine);
        let mut server = None;
        let configured = harness.configure(1, |config| {
            config.tls_dir = Some(machine);
            server = Some(config.bind_address.into());
            Ok(())
        });
        configured.unwrap();
        harness.start_all().unwrap();
        harness.wait_ready(&[1], LIMIT).await.unwrap();
        let server = server.unwrap();
        Self { harness, server }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.harness.dir().join(name)
    }

    /// Command of the operator, whose files lie in the directory of the authority.
    fn command(&self, words: &str) -> Command {
        let mut command = program(words.split_whitespace());
        command.env("RIVVEN_SERVER", self.server.to_string());
        command.env("RIVVEN_TLS_DIR", self.path("tls/operator-ann"));
        command
    }

    fn rotate(&self, ca: &str, flags: &str) -> Command {
        let mut command = self.command(&format!("cert rotate-ca {flags}"));
        command.arg("--ca").arg(self.path(ca));
        command
    }

    /// Command that cannot reach the node, and does not wait for it.
    fn rotate_offline(&self) -> Command {
        let admin = self.harness.node(1).unwrap().spec().admin;
        let mut command = program(["cert", "rotate-ca", "--force", "--admin"]);
        command.arg(admin.to_string()).arg("--ca").arg(self.path("tls"));
        command
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap().path();
        let to = to.join(file.file_name().unwrap());
        if file.is_dir() {
            copy(&file, &to);
        } else {
            fs::copy(&file, to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_without_the_cluster_is_made_up_for_and_other_directories_are_refused() {
    let mut fixture = Fixture::start().await;
    let backup = fixture.path("backup");
    prints(fixture.command("backup save --only keys").arg(&backup));
    copy(&fixture.path("tls"), &fixture.path("copy"));

    // The authority of another cluster.
    prints(program(["cert", "init", "--nodes", "1", "--out"]).arg(fixture.path("other")));
    for flags in ["--plan", "--force"] {
        fails(
            &mut fixture.rotate("other", flags),
            1,
            "authority-of-other-cluster",
        );
    }
    assert!(!fixture.path("other/ca-new.key").exists());

    // All steps while the node is stopped. Its files and those of the client stay as they are.
    fixture.harness.stop_all().await.unwrap();
    for step in 1..=3 {
        let list = prints(&mut fixture.rotate_offline());
        for part in ["tls/node-1 to", "tls/client-billing to", "waiting"] {
            assert!(list.contains(part), "step {step}: {list}");
        }
    }
    fixture.harness.start_all().unwrap();
    fixture.harness.wait_ready(&[1], LIMIT).await.unwrap();

    // The operator's own files are those of the new authority already, and the client has none of its files yet. The
    // list of certificates is empty until the node has seen one.
    let refused = until("the client is missing", async || {
        let refused = fails(&mut fixture.rotate("tls", ""), 1, "authority-in-use");
        anyhow::ensure!(refused.contains("client/billing"), refused);
        Ok(refused)
    })
    .await;
    assert!(!refused.contains("node/1"), "{refused}");
    let billing = fixture.path("tls/client-billing");
    let plan = prints(&mut fixture.rotate("tls", "--plan"));
    assert!(plan.contains(&format!("from {}", billing.display())), "{plan}");

    // A copy from before the change would begin another one.
    for flags in ["--plan", "--force"] {
        fails(
            &mut fixture.rotate("copy", flags),
            1,
            "authority-changed-elsewhere",
        );
    }
    assert!(!fixture.path("copy/ca-new.key").exists());

    prints(fixture.command("kv put a b").env("RIVVEN_TLS_DIR", &billing));
    until("the client is seen", async || {
        let plan = prints(&mut fixture.rotate("tls", "--plan"));
        anyhow::ensure!(!plan.contains("client/billing"), plan);
        Ok(())
    })
    .await;
    let done = prints(&mut fixture.rotate("tls", ""));
    assert!(done.contains("the change is complete"), "{done}");
    let log = fixture.harness.node(1).unwrap().log_text().unwrap();
    assert!(
        log.contains("authority.change") && !log.contains("BEGIN CERT"),
        "{log}"
    );
    check_backup(&fixture, &backup);
}

/// Program with OpenSSL, whose operator does only what `cert rotate-ca` prints for it.
struct HttpsClient {
    /// Name in the list of the command.
    holder: &'static str,
    /// Directory of its files.
    machine: PathBuf,
    arguments: Vec<String>,
}

impl HttpsClient {
    fn follow(&self, plan: &str) {
        let plan: serde_json::Value = serde_json::from_str(plan).unwrap();
        let rows = plan["waiting"].as_array().unwrap().iter();
        for row in rows.filter(|row| row["holder"] == self.holder) {
            let todo = row["todo"].as_str().unwrap();
            let between = |before, after| Some(Path::new(todo.split_once(before)?.1.split_once(after)?.0));
            if let Some(file) = between("make it trust ", " before step 2") {
                fs::copy(file, self.machine.join("ca.pem")).unwrap();
            } else if let Some(dir) = between("copy ca.pem and node.pem from ", " to its machine") {
                for name in ["ca.pem", "node.pem"] {
                    fs::copy(dir.join(name), self.machine.join(name)).unwrap();
                }
            }
        }
    }

    #[track_caller]
    fn is_served(&self, fixture: &Fixture) {
        let node = fixture.harness.node(1).unwrap();
        let mut request = curl(node, "/metrics", &self.machine.join("ca.pem"));
        request.args(["--fail", "--noproxy", "*"]).args(&self.arguments);
        assert!(prints(request.current_dir(&self.machine)).contains("# TYPE"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_clients_that_follow_the_list_are_served_in_every_step_of_two_changes() {
    let fixture = Fixture::start().await;
    fs::remove_dir_all(fixture.path("tls/client-billing")).unwrap();
    prints(program(["cert", "issue", "--operator=eyes", "--role=viewer", "--ca"]).arg(fixture.path("tls")));
    let token = fixture.path("token");
    prints(
        fixture
            .command("token create grafana --role viewer --out")
            .arg(&token),
    );
    let bearer = format!(
        "Authorization: Bearer {}",
        fs::read_to_string(token).unwrap().trim()
    );
    let clients = [
        ("token/grafana", vec!["--header", &bearer]),
        ("operator/eyes", vec!["--cert", "node.pem", "--key", "node.key"]),
        ("any other client", vec![]),
    ];
    let clients = clients.map(|(holder, arguments)| {
        let machine = fixture.path(&holder.replace('/', " "));
        copy(&fixture.path("tls/operator-eyes"), &machine);
        let arguments = arguments.into_iter().map(str::to_owned).collect();
        HttpsClient {
            holder,
            machine,
            arguments,
        }
    });

    for _ in 0..2 {
        // A run that has ended before it printed its list.
        Rotation::open(&fixture.path("tls")).unwrap().begin().unwrap();
        for step in 1..=3 {
            // The last step waits until the node has listed the new certificate of the client.
            let plan = until("the step is done", async || {
                let output = fixture.rotate("tls", "-o json").output()?;
                anyhow::ensure!(output.status.success(), "{output:?}");
                Ok(String::from_utf8(output.stdout)?)
            })
            .await;
            assert_eq!(
                serde_json::from_str::<serde_json::Value>(&plan).unwrap()["done"],
                step
            );
            for client in &clients {
                client.is_served(&fixture);
                client.follow(&plan);
                client.is_served(&fixture);
            }
        }
        fs::remove_file(fixture.path("tls/ca-old.key")).unwrap();
    }
}

/// A backup from before the change counts until the operator deletes the earlier authority.
fn check_backup(fixture: &Fixture, backup: &Path) {
    let mut verify = program(["backup", "verify"]);
    let verify = verify.arg(backup).arg("--ca").arg(fixture.path("tls"));
    let report = prints(verify);
    assert!(report.contains("origin    proven, but"), "{report}");
    fs::remove_file(fixture.path("tls/ca-old.pem")).unwrap();
    let refused = fails(verify, 1, "backup-not-authentic");
    assert!(refused.contains("ca-old.pem"), "{refused}");
}
