//! Remedies after the theft of a credential.

use std::{
    fs,
    process::{Command, Stdio},
    time::Duration,
};

use rivven_cluster::{ClientConfig, identity::NodeIdentity, join::JoinToken};
use rivven_node::{
    client::{AdminClient, AnswerStream},
    harness::token_path,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Credential, Fixture,
    guide::{commands, table},
    over_http, refusal,
};
use crate::{
    signals::hang_up,
    support::{join, prints, program, until},
};

/// Longest time from the end of a remedy until the stolen credential is of no use.
const EFFECTIVE: Duration = Duration::from_secs(1);

/// Command that no one may run without a credential.
const CHANGE: &str = "settings set moves-in-flight 9";

/// Applies each remedy, and checks that the stolen credential is of no use soon afterwards. `credentials` have the
/// command that has created them.
pub(super) async fn check(fixture: &mut Fixture, credentials: &[(&str, Credential)]) {
    for row in table("Stolen") {
        let remedy = commands(row[1]).next().unwrap();
        // The test in `rotation.rs` executes this row while the cluster is in use.
        if !remedy.starts_with("cert rotate-ca ") {
            let refused = fixture.apply(remedy, credentials).await;
            eprintln!("{remedy}: refused after {refused:?}");
        }
    }
}

/// Repeats an attempt to use a credential until it is refused. Returns the time until then.
async fn until_refused(mut is_refused: impl AsyncFnMut() -> bool) -> Duration {
    let ended = Instant::now();
    loop {
        let began = ended.elapsed();
        assert!(
            began < EFFECTIVE,
            "the stolen credential is of use after {began:?}"
        );
        if is_refused().await {
            return ended.elapsed();
        }
    }
}

impl Fixture {
    /// Runs a command on the machine of node 1.
    fn run(&self, words: &str) {
        prints(&mut over_http(self.node(1), words));
    }

    /// Applies a remedy. Returns the time from its end until the stolen credential is refused.
    async fn apply(&mut self, remedy: &str, credentials: &[(&str, Credential)]) -> Duration {
        let words: Vec<&str> = remedy.split(' ').collect();
        match words[..] {
            ["cert", "revoke", "--join-token", "ID"] => {
                let token = self.join_token(6);
                let id = JoinToken::parse(&token).unwrap().id();
                self.run(&remedy.replace("ID", &id.to_string()));
                let dir = self.files.path().join("revoked");
                let refused = || refusal(&mut join(&token, &dir));
                let ended = until_refused(async || refused().as_deref() == Some("join-token-unknown")).await;
                has_few_attempts(&mut join(&token, &dir)).await;
                ended
            }
            ["cert" | "token", "revoke", .., name] => {
                let mut credentials = credentials.iter();
                let stolen = credentials.find(|(made, _)| made.split(' ').any(|word| word == name));
                let (_, stolen) = stolen.unwrap_or_else(|| panic!("no credential is named {name}"));
                let connection = self.connect(stolen).await;
                self.run(remedy);
                if let Some(mut connection) = connection {
                    let closed = async { while let Ok(Some(_)) = connection.next().await {} };
                    timeout(EFFECTIVE, closed).await.unwrap();
                }
                until_refused(async || self.is_unknown(stolen)).await
            }
            ["kill", "-HUP"] => {
                let node = self.node(2);
                let file = token_path(&node.spec().data_dir);
                let stolen = self.files.path().join("admin.token");
                fs::copy(&file, &stolen).unwrap();
                fs::write(&file, "5".repeat(64)).unwrap();
                hang_up(node);
                let stolen = Credential::Token(stolen);
                until_refused(async || self.is_unknown(&stolen)).await
            }
            ["gossip-keys", "rotate"] => {
                let stolen = self.gossip_keys();
                self.run(remedy);
                until_refused(async || self.is_gossip_unreadable(&stolen).await).await
            }
            ["member", "remove", "4", "--revoke"] => self.remove_stolen_member(remedy).await,
            _ => panic!("no test executes `{remedy}`"),
        }
    }

    /// Removes member 4, whose id can then return with a new key only.
    async fn remove_stolen_member(&mut self, remedy: &str) -> Duration {
        let files = self.tls().join("node-4");
        let mut thief = self.impersonate(NodeIdentity::load(&files).unwrap()).await;
        self.run(remedy);
        let refused = until_refused(async || thief.ask_for_vote(4).await.is_some()).await;

        self.harness.node_mut(4).unwrap().kill().unwrap();
        self.run("member add 4");
        assert!(thief.ask_for_vote(4).await.is_some());
        fs::remove_dir_all(&files).unwrap();
        prints(program(["cert", "issue", "--node", "4", "--ca"]).arg(self.tls()));
        thief.replace_key(NodeIdentity::load(&files).unwrap());
        until("the new key is accepted", async || {
            let refused = thief.ask_for_vote(4).await;
            anyhow::ensure!(refused.is_none(), "{refused:?}");
            Ok(())
        })
        .await;
        refused
    }

    /// Connection that the holder of a certificate keeps open.
    async fn connect(&self, credential: &Credential) -> Option<AnswerStream> {
        let Credential::Certificate(dir) = credential else {
            return None;
        };
        let tls = ClientConfig::new(dir, []).tls_client().unwrap();
        let client = AdminClient::https(self.node(2).spec().admin, tls);
        Some(client.events("/v1/watch?prefix=billing/").await.unwrap())
    }

    /// Whether the credential identifies nobody.
    fn is_unknown(&self, stolen: &Credential) -> bool {
        // Each credential still has a role before, which does not always allow this.
        let refused = self.refusal(stolen, CHANGE);
        refused.is_some_and(|code| code != "role-not-allowed")
    }
}

/// Repeats a refused attempt to join until it has to wait for its turn. The page names the number of attempts.
async fn has_few_attempts(join: &mut Command) {
    for _ in 0..20 {
        let mut attempt = join.stderr(Stdio::null()).spawn().unwrap();
        let ends = async {
            while attempt.try_wait().unwrap().is_none() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        if timeout(Duration::from_secs(2), ends).await.is_err() {
            attempt.kill().unwrap();
            attempt.wait().unwrap();
            return;
        }
    }
    panic!("a stranger can try join tokens without a pause");
}
