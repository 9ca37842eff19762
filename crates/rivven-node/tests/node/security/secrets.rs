//! Use of the secrets of nodes and of the authority, and of no secret at all.

use std::{fs, path::PathBuf};

use rivven_admin::internal::{Json, ops};
use rivven_cluster::{
    ClusterConfig, NodeId,
    access::TrustChange,
    identity::{CertificateAuthority, NodeIdentity, Rotation},
};
use rivven_node::harness::token_path;
use rivven_transport::Sha256;

use super::{
    Credential, Fixture, OPEN, STOLEN,
    guide::{commands, table},
    refusal,
    thief::{ASKED, OTHER},
};
use crate::support::{self, curl, fails, prints, program, ready};

/// Does everything that the guide says of each secret.
pub(super) async fn check(fixture: &mut Fixture) {
    for row in table("Other secret") {
        let asked = match row[0] {
            "none, from another machine" => OPEN,
            "none, on the machine of a node" => ASKED,
            secret => {
                for what in row[1..].iter().flat_map(|cell| cell.split("; ")) {
                    fixture.use_secret(secret, what).await;
                }
                continue;
            }
        };
        fixture.send_requests(asked, &row);
    }
}

/// Fails because the guide has a statement that nothing here executes.
#[track_caller]
fn untested(what: &str) -> ! {
    panic!("no test executes `{what}`")
}

impl Fixture {
    async fn use_secret(&mut self, secret: &str, what: &'static str) {
        match secret {
            "`ca.key` of the authority" => self.use_authority(what).await,
            "`node.key` of a member" => self.use_node_key(what).await,
            "`admin.token` of a node" => self.use_admin_token(what).await,
            "an unused join token" => self.use_join_token(what).await,
            "the current gossip key" => self.use_gossip_key(what).await,
            _ => panic!("no test uses {secret}"),
        }
    }

    async fn use_authority(&self, what: &str) {
        if what == "nothing" {
            return;
        }
        assert_eq!(what, "to impersonate any node, client or operator");
        let thief = self.copy_authority("stolen");
        prints(program(["cert", "issue", "--operator=ann", "--role=admin", "--ca"]).arg(&thief));
        let operator = Credential::Certificate(thief.join("operator-ann"));
        assert_eq!(self.refusal(&operator, "cert list"), None);

        let read = |file: &str| fs::read_to_string(thief.join(file)).unwrap();
        let authority = CertificateAuthority::from_pem(&read("ca.pem"), &read("ca.key")).unwrap();
        let issued = authority.issue(OTHER).unwrap();
        let node = NodeIdentity::from_pem(&read("ca.pem"), issued.cert_pem(), issued.key_pem());
        let thief = self.impersonate(node.unwrap()).await;
        assert_eq!(thief.ask_for_vote(OTHER).await, None);
    }

    async fn use_node_key(&mut self, what: &str) {
        let stolen = self.tls().join("node-4");
        let thief = self.impersonate(NodeIdentity::load(&stolen).unwrap()).await;
        match what {
            "to act as that node" => assert_eq!(thief.ask_for_vote(STOLEN).await, None),
            "to sign backups in its name" => {
                // A cluster of the thief's own, with any content.
                let mut thief = self.harness.outsider(STOLEN, "thief", &stolen).unwrap();
                let file = thief.spec().config.clone();
                let mut config = ClusterConfig::from_yaml_file(&file).unwrap();
                config.raft.peers.clear();
                config.gossip.known_peers.clear();
                fs::write(&file, config.to_yaml()).unwrap();
                rivven_cluster::offline::order_founding(&thief.spec().data_dir).unwrap();
                thief.start().unwrap();
                ready(&thief).await;
                let backup = self.files.path().join("forged");
                let token = Credential::Token(token_path(&thief.spec().data_dir));
                let save = format!("backup save {} --only keys", backup.display());
                assert_eq!(refusal(&mut token.command(&thief, &save)), None);
                let verified = prints(
                    program(["backup", "verify"])
                        .arg(&backup)
                        .arg("--ca")
                        .arg(self.tls()),
                );
                assert!(
                    verified.contains("proven") && verified.contains("node/4"),
                    "{verified}"
                );
            }
            "to act as another node, unless a member issues certificates" => {
                let refused = thief.ask_for_vote(OTHER).await;
                assert_eq!(refused.as_deref(), Some("sender-mismatch"));
            }
            _ => untested(what),
        }
    }

    async fn use_admin_token(&self, what: &'static str) {
        let token = Credential::Token(token_path(&self.node(ASKED).spec().data_dir));
        if what.starts_with("everything, through the HTTP API of that node: ") {
            for words in commands(what) {
                let elsewhere = refusal(&mut token.command(self.node(1), words));
                assert_eq!(elsewhere.as_deref(), Some("wrong-token"), "{words}");
                assert_eq!(self.refusal(&token, words), None, "{words}");
            }
            return;
        }
        assert_eq!(what, "to change which authority members trust");
        let forged = self.forge_authority("rotated").await;
        let mut rotate = token.command(self.node(ASKED), "cert rotate-ca");
        fails(rotate.arg("--ca").arg(&forged), 1, "authority-changed-elsewhere");
        // A thief does not depend on the command.
        let mut rotation = Rotation::open(&forged).unwrap();
        rotation.begin().unwrap();
        let change = TrustChange {
            trust: rotation.trust_for(&[], false).unwrap(),
            certificate: None,
        };
        let mut client = self.node(ASKED).client();
        let refused = client
            .send(ops::ChangeTrust {
                id: ASKED,
                body: Json::new(&change),
            })
            .await
            .unwrap_err();
        assert_eq!(refused.code(), "trust-refused");
    }

    async fn use_join_token(&mut self, what: &str) {
        let join = |token: &str, name: &str| {
            let dir = self.files.path().join(name);
            let refused = refusal(&mut support::join(token, &dir));
            refused.map_or(Ok(dir.join("tls")), Err)
        };
        match what {
            "to join the cluster as the node that it names" => {
                let token = self.join_token(5);
                let dir = join(&token, "joins").unwrap();
                let mut node = self.harness.outsider(5, "joined", &dir).unwrap();
                node.start().unwrap();
                ready(&node).await;
                self.joined = Some((node, token));
            }
            "to be used twice" => {
                let (_, token) = self.joined.as_ref().unwrap();
                assert_eq!(join(token, "twice").unwrap_err(), "join-token-used");
            }
            "to be used for another node" => {
                let token = for_another_node(&self.join_token(6));
                assert_eq!(join(&token, "other").unwrap_err(), "join-token-other-node");
            }
            _ => untested(what),
        }
    }

    async fn use_gossip_key(&self, what: &str) {
        match what {
            "to read gossip" => {
                let thief = self.gossip_as_stranger(self.gossip_keys()).await;
                self.until_known_to(&thief).await;
                thief.leave().await;
            }
            "to send it in any member's name" => self.forge_departure().await,
            "to connect, vote, read data, or change the placement" => {
                let before = self.leaders().await;
                assert!(before.contains(&Some(OTHER)), "{before:?}");
                self.forge_departure().await;
                assert_eq!(self.leaders().await, before);
                // A certificate is needed for the rest, and the key is of no help to get one.
                let forged = self.forge_authority("gossip").await;
                prints(program(["cert", "issue", "--operator=ann", "--role=admin", "--ca"]).arg(&forged));
                let operator = Credential::Certificate(forged.join("operator-ann"));
                let refused = self.refusal(&operator, "status");
                assert_eq!(refused.as_deref(), Some("node-unreachable"));
            }
            _ => untested(what),
        }
    }

    /// Leaders of all partitions.
    async fn leaders(&self) -> Vec<Option<NodeId>> {
        let assignments = self
            .node(ASKED)
            .client()
            .send(ops::Assignments::default())
            .await
            .unwrap();
        assignments
            .partitions
            .iter()
            .map(|partition| partition.leader)
            .collect()
    }

    /// Sends requests such as `GET /livez` without a certificate or token: first those that are allowed.
    fn send_requests(&self, to: NodeId, row: &[&'static str]) {
        for (cell, is_allowed) in [(row[1], true), (row[2], false)] {
            for request in commands(cell) {
                let (method, path) = request.split_once(' ').unwrap();
                let mut ask = curl(self.node(to), path, &self.tls().join("ca.pem"));
                let answer = prints(ask.args(["--request", method]));
                let is_refused = answer.contains("token-missing");
                assert_eq!(is_refused, !is_allowed, "{request}: {answer}");
            }
        }
    }

    /// Directory `name` with a copy of the authority's files, as `cert issue` needs them.
    fn copy_authority(&self, name: &str) -> PathBuf {
        let copy = self.files.path().join(name);
        fs::create_dir(&copy).unwrap();
        for file in ["ca.pem", "ca.key"] {
            fs::copy(self.tls().join(file), copy.join(file)).unwrap();
        }
        copy
    }

    /// Directory `name` with an authority that claims to be that of the cluster.
    async fn forge_authority(&self, name: &str) -> PathBuf {
        let cluster = self.identity_of(ASKED).await.cluster;
        let forged = CertificateAuthority::generate(cluster).unwrap();
        let dir = self.copy_authority(name);
        // The files keep their modes.
        fs::write(dir.join("ca.pem"), forged.cert_pem()).unwrap();
        fs::write(dir.join("ca.key"), forged.key_pem().as_bytes()).unwrap();
        dir
    }
}

/// Text of a join token, changed to name another node.
fn for_another_node(token: &str) -> String {
    const DIGITS: &[u8] = b"abcdefghijklmnopqrstuvwxyz234567";
    /// Position of the node's id, after version, cluster, authority and secret.
    const NODE: usize = 1 + 16 + 32 + 32;
    /// Length of the checksum.
    const CHECK: usize = 4;
    let (prefix, digits) = token.split_at("rivven-join-".len());
    let values = digits
        .bytes()
        .map(|digit| DIGITS.iter().position(|known| *known == digit).unwrap());
    let values: Vec<u8> = values.map(|value| value.try_into().unwrap()).collect();
    let mut bytes = regroup(&values, 5, 8);
    bytes.truncate(digits.len() * 5 / 8 - CHECK);
    bytes[NODE + 7] ^= 1;
    let mut digest = Sha256::default();
    digest.update(&bytes);
    bytes.extend_from_slice(&digest.finish()[..CHECK]);
    let digits = regroup(&bytes, 8, 5);
    let digits = digits.iter().map(|value| char::from(DIGITS[usize::from(*value)]));
    prefix.chars().chain(digits).collect()
}

/// Changes the number of bits per value.
fn regroup(values: &[u8], from: u32, to: usize) -> Vec<u8> {
    let bits = values
        .iter()
        .flat_map(|value| (0..from).rev().map(move |bit| value >> bit & 1));
    let bits: Vec<u8> = bits.collect();
    let value = |chunk: &[u8]| (0..to).fold(0, |value, at| value << 1 | chunk.get(at).unwrap_or(&0));
    bits.chunks(to).map(value).collect()
}
