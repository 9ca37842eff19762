//! Tests of the tables in `secure.md` and `revoke.md`: each credential and each remedy on five real processes.

pub(crate) mod guide;
mod remedies;
mod secrets;
mod thief;

use std::{net::Ipv4Addr, path::PathBuf, process::Command};

use rivven_cluster::{ClusterConfig, NodeId};
use rivven_node::harness::{Harness, HarnessOptions, NodeProcess};

use self::guide::{commands, table};
use crate::support::{LIMIT, options, prints, program};

/// Node whose admin API other machines reach.
const OPEN: NodeId = 3;

/// Member whose private key is stolen.
const STOLEN: NodeId = 4;

/// Credential that a command has created.
enum Credential {
    Certificate(PathBuf),
    Token(PathBuf),
}

impl Credential {
    /// Command that asks `node` with nothing but this credential.
    fn command(&self, node: &NodeProcess, words: &str) -> Command {
        match self {
            Self::Certificate(dir) => {
                let config = ClusterConfig::from_yaml_file(&node.spec().config).unwrap();
                let mut command = program(words.split(' '));
                command.env("RIVVEN_SERVER", config.bind_address.to_string());
                command.env("RIVVEN_TLS_DIR", dir);
                command
            }
            Self::Token(file) => {
                let mut command = over_http(node, words);
                command.arg("--admin-token").arg(file);
                command
            }
        }
    }
}

/// Command that asks `node` over HTTP.
fn over_http(node: &NodeProcess, words: &str) -> Command {
    let mut command = program(words.split(' '));
    command.args(["--admin", &node.spec().admin.to_string()]);
    command
}

/// Runs a command. Returns the code of its error, if it fails.
fn refusal(command: &mut Command) -> Option<String> {
    let output = command.output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    let code = errors
        .split_once("error[")
        .and_then(|(_, rest)| rest.split_once(']'));
    // `status` also ends with 1 if it was answered and the cluster is not healthy. Wrong usage has no code.
    let is_answered = output.status.success() || output.status.code() == Some(1);
    assert!(code.is_some() || is_answered, "{command:?}: {errors}");
    code.map(|(code, _)| code.to_owned())
}

/// Cluster with its certificate authority, and a directory for tokens and backups.
struct Fixture {
    harness: Harness,
    files: tempfile::TempDir,
    /// Node that has joined with a token, and the token.
    joined: Option<(NodeProcess, String)>,
}

impl Fixture {
    /// Starts four nodes, of which node 1 issues certificates.
    async fn start() -> Self {
        // An election because of a busy machine would delay the commands.
        let options = HarnessOptions {
            election_timeout_ms: (1_500, 3_000),
            ..options(4)
        };
        let mut harness = Harness::prepare(options).unwrap();
        let ca_key = harness.dir().join("tls/ca.key");
        let configured = harness.configure(1, |config| {
            config.tls.issuer.ca_key = Some(ca_key);
            Ok(())
        });
        configured.unwrap();
        let configured = harness.configure(OPEN, |config| {
            config.admin.address.set_ip(Ipv4Addr::UNSPECIFIED.into());
            Ok(())
        });
        configured.unwrap();
        harness.start_all().unwrap();
        harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();
        let files = tempfile::tempdir().unwrap();
        Self {
            harness,
            files,
            joined: None,
        }
    }

    fn node(&self, id: NodeId) -> &NodeProcess {
        self.harness.node(id).unwrap()
    }

    /// Directory of the certificate authority.
    fn tls(&self) -> PathBuf {
        self.harness.dir().join("tls")
    }

    /// Runs a command that creates a credential.
    fn create(&self, words: &str) -> Credential {
        if let Some(rest) = words.strip_prefix("token create ") {
            let file = self.files.path().join(rest.split(' ').next().unwrap());
            prints(over_http(self.node(1), words).arg("--out").arg(&file));
            return Credential::Token(file);
        }
        let authority = self.tls();
        prints(program(words.split(' ')).arg("--ca").arg(&authority));
        let mut holder = words.split(' ').skip_while(|word| !word.starts_with("--"));
        let role = holder.next().unwrap();
        let name = holder.next().unwrap();
        let directory = format!("{}-{name}", role.trim_start_matches('-'));
        Credential::Certificate(authority.join(directory))
    }

    /// Runs a command on node 2 with only this credential. Returns the code of its error, if it fails.
    fn refusal(&self, credential: &Credential, words: &str) -> Option<String> {
        refusal(
            credential
                .command(self.node(2), words)
                .current_dir(self.files.path()),
        )
    }

    /// Creates a join token for `node`.
    fn join_token(&self, node: NodeId) -> String {
        let words = format!("cert join-token --node {node}");
        prints(&mut over_http(self.node(1), &words)).trim().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_credential_and_each_remedy_does_what_the_guide_says() {
    let mut fixture = Fixture::start().await;
    let admin = fixture.create("cert issue --operator setup");
    for words in [
        "kv put jobs/1 old",
        "kv put secret/1 old",
        "topic create orders --partitions 8",
    ] {
        assert_eq!(fixture.refusal(&admin, words), None, "{words}");
    }
    let created = table("Credential")
        .into_iter()
        .map(|row| allows_what_the_guide_says(&fixture, &row));
    let credentials: Vec<_> = created.collect();
    secrets::check(&mut fixture).await;
    remedies::check(&mut fixture, &credentials).await;
}

/// Returns the command that has created the credential, and the credential.
fn allows_what_the_guide_says(fixture: &Fixture, row: &[&'static str]) -> (&'static str, Credential) {
    let made = commands(row[0]).next().unwrap();
    let credential = fixture.create(made);
    for words in commands(row[1]) {
        assert_eq!(fixture.refusal(&credential, words), None, "{made}: {words}");
    }
    for words in commands(row[2]) {
        let code = fixture.refusal(&credential, words);
        let code = code.unwrap_or_else(|| panic!("{made}: {words} was allowed"));
        assert!(
            ["role-not-allowed", "key-not-granted"].contains(&&*code),
            "{made}: {words}: {code}"
        );
    }
    (made, credential)
}
