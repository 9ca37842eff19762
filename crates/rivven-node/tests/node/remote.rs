//! Tests of administration over QUIC, as from another machine: no command reads a file of a node.

use std::{fs, path::Path, process::Command, time::Duration};

use rivven_cluster::{ClientConfig, ClusterConfig, PeerAddr};
use rivven_node::{client::AdminClient, harness::Harness};
use rivven_transport::identity::{
    CertificateAuthority, CertificateName, Label, Subject, Validity, subject_dir_name, write_cluster,
};

use crate::support::{fails, prints, program, snapshot};

/// Machine of an operator: a directory with a certificate, and the file with its contexts.
pub(crate) struct Laptop {
    home: tempfile::TempDir,
    servers: String,
}

impl Laptop {
    /// Issues certificates with the authority in `ca`, and takes them to another directory.
    pub(crate) fn new(ca: &Path, servers: &[PeerAddr]) -> Self {
        let home = tempfile::tempdir().unwrap();
        for (role, name) in [("--operator", "me"), ("--client", "app")] {
            prints(program(["cert", "issue", role, name, "--ca"]).arg(ca));
        }
        prints(program(["cert", "issue", "--operator", "eyes", "--role", "viewer", "--ca"]).arg(ca));
        for name in ["operator-me", "operator-eyes", "client-app", "node-1"] {
            copy(&ca.join(name), &home.path().join(name));
        }
        let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
        Self {
            home,
            servers: servers.join(","),
        }
    }

    /// Laptop for the nodes of `harness`.
    pub(crate) fn of(harness: &Harness) -> Self {
        let address = |id| {
            let config = ClusterConfig::from_yaml_file(&harness.node(id).unwrap().spec().config);
            PeerAddr::from(config.unwrap().bind_address)
        };
        let servers: Vec<PeerAddr> = harness.ids().into_iter().map(address).collect();
        Self::new(&harness.dir().join("tls"), &servers)
    }

    /// Saves the context `name` with the certificate `holder`.
    pub(crate) fn save_context(&self, name: &str, holder: &str) -> String {
        let mut set = self.command(&format!("context set {name} -o json --server {}", self.servers));
        prints(set.arg("--tls-dir").arg(self.home.path().join(holder)))
    }

    /// Command without any setting of a connection, and with the contexts of this laptop.
    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = program(words.split(' '));
        command.env("RIVVEN_CONTEXTS", self.home.path().join("rivven/contexts.yaml"));
        command
    }

    /// Command with the certificate `name`, in the environment.
    pub(crate) fn as_holder(&self, name: &str, words: &str) -> Command {
        let mut command = self.command(words);
        command.env("RIVVEN_SERVER", &self.servers);
        command.env("RIVVEN_TLS_DIR", self.home.path().join(name));
        command
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Commands that read, change and save the cluster, chosen by flags, environment and context.
pub(crate) async fn an_operator_administers_the_cluster_from_another_machine(laptop: &Laptop) {
    let dir = laptop.home.path().join("operator-me");
    let mut set = laptop.command("context set prod --server");
    let saved = prints(set.arg(&laptop.servers).arg("--tls-dir").arg(&dir));
    assert!(saved.starts_with("saved prod in "), "{saved}");
    for (words, part) in [
        ("feature list", "rivven"),
        ("member list", "voters live"),
        (
            "topic create remote --partitions 2 --replication-factor 1",
            "created remote",
        ),
        ("topic list remote", "IN SYNC"),
        ("topic delete remote", "deleted remote"),
        ("member add 9 --plan", "nothing was changed"),
        ("context list", "prod"),
        ("context show", "operator me"),
        ("context show -o json", r#""holder":"operator me""#),
        ("kv put remote yes", "remote is at revision"),
        ("kv delete remote", "is deleted"),
    ] {
        let text = prints(&mut laptop.command(words));
        assert!(text.contains(part), "{words}: {text}");
    }
    let backup = laptop.home.path().join("backup");
    let saved = prints(laptop.command("backup save --only keys").arg(&backup));
    assert!(saved.contains("all checked"), "{saved}");
    for holder in ["operator-me", "operator-eyes"] {
        assert!(prints(&mut laptop.as_holder(holder, "node list")).contains("active"));
    }

    let mut flags = laptop.command("feature list --server");
    prints(
        flags
            .arg(format!("127.0.0.1:1,{}", laptop.servers))
            .arg("--tls-dir")
            .arg(&dir),
    );

    events_arrive_as_they_happen(laptop, &dir).await;
}

async fn events_arrive_as_they_happen(laptop: &Laptop, dir: &Path) {
    let servers = laptop.servers.split(',').map(|server| server.parse().unwrap());
    let config = ClientConfig::new(dir, servers);
    let mut client = AdminClient::remote(&config).unwrap();
    let mut watch = client.events("/v1/watch?prefix=seen").await.unwrap();
    let mut seen = String::new();
    let wait_for = async |seen: &mut String, watch: &mut rivven_node::client::AnswerStream, text: &str| {
        while !seen.contains(text) {
            let bytes = tokio::time::timeout(Duration::from_secs(20), watch.next()).await;
            seen.push_str(std::str::from_utf8(&bytes.unwrap().unwrap().unwrap()).unwrap());
        }
    };
    wait_for(&mut seen, &mut watch, "event: snapshot").await;
    client.put("seen", "now".into()).await.unwrap();
    wait_for(&mut seen, &mut watch, "event: changes").await;
    client.close().await;
}

/// Holder of the certificate, command, exit code and error code.
const MISTAKES: &str = "
    client-app          | status                         | 1 | role-not-allowed
    client-app          | topic create t --partitions 1  | 1 | role-not-allowed
    operator-eyes       | topic create t --partitions 1  | 1 | role-not-allowed
    operator-eyes       | backup save stolen --only keys | 1 | role-not-allowed
    operator-eyes       | kv put a 1                     | 1 | key-not-granted
    node-1              | status                         | 2 | not-a-client
    nowhere             | status                         | 2 | identity-missing
    other/operator-late | status                         | 2 | certificate-expired
    operator-me         | status --context gone          | 2 | unknown-context
    operator-me         | context use gone               | 2 | unknown-context
    operator-me         | context set new                | 2 | context-incomplete
";

/// Each mistake names its cause, and what to do.
pub(crate) fn a_wrong_certificate_or_context_is_explained(laptop: &Laptop) {
    // A cluster of the same names, with an authority and an id of its own.
    let other = laptop.home.path().join("other");
    write_cluster(&other, &[1]).unwrap();
    prints(program(["cert", "issue", "--operator", "me", "--ca"]).arg(&other));
    issue_expired(&other, "late");
    let mut transcript = String::new();
    for line in MISTAKES.lines().filter(|line| !line.trim().is_empty()) {
        let [holder, words, exit, code] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!("{line}");
        };
        let text = fails(&mut laptop.as_holder(holder, words), exit.parse().unwrap(), code);
        assert!(text.contains("\n  help: "), "{line}: {text}");
        transcript += &format!("{holder}$ {words}\n{text}\n");
    }
    snapshot("wrong-certificate-or-context", &transcript);

    // These causes depend on which node is down, and on timing.
    for (holder, words, part) in [
        ("other/operator-me", "status", "certificate"),
        (
            "operator-me",
            "member list --server 127.0.0.1:1",
            "check that a node runs there",
        ),
    ] {
        let text = fails(&mut laptop.as_holder(holder, words), 1, "node-unreachable");
        assert!(text.contains(part) && text.contains("\n  help: "), "{text}");
    }
}

/// Issues a certificate to the operator `name` that expired an hour ago, with the authority in `ca`.
fn issue_expired(ca: &Path, name: &str) {
    let subject = Subject::Operator(Label::new(name).unwrap());
    let read = |file: &str| fs::read_to_string(ca.join(file)).unwrap();
    let authority = CertificateAuthority::from_pem(&read("ca.pem"), &read("ca.key")).unwrap();
    let dir = ca.join(subject_dir_name(&subject));
    let holder = CertificateName {
        cluster: authority.cluster(),
        subject,
    };
    let hour = Duration::from_hours(1);
    let now = Validity::from_now(Duration::ZERO).not_after;
    let validity = Validity {
        not_before: now.saturating_sub(2 * hour),
        not_after: now.saturating_sub(hour),
    };
    let issued = authority.issue_as(holder, validity).unwrap();
    fs::create_dir(&dir).unwrap();
    fs::copy(ca.join("ca.pem"), dir.join("ca.pem")).unwrap();
    fs::write(dir.join("node.pem"), issued.cert_pem()).unwrap();
    // The copy is private, and stays so.
    fs::copy(ca.join("ca.key"), dir.join("node.key")).unwrap();
    fs::write(dir.join("node.key"), issued.key_pem()).unwrap();
}
