//! Tests of named tokens, and of reads that need one, on three real processes.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use rivven_admin::AdminToken;
use rivven_admin::internal::ops;
use rivven_node::{client::AdminClient, harness::Harness};
use tokio::time::Instant;

use crate::support::{fails, prints, program, snapshot, until};

pub(crate) async fn check(harness: &Harness) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("eyes.token");
    let admin = |id| harness.node(id).unwrap().spec().admin.to_string();
    let create = |words: &str, out: &Path| {
        let mut command = program(words.split(' '));
        command.args(["--admin", &admin(1), "--out"]).arg(out);
        command
    };
    prints(&mut create("token create eyes --role viewer --expires 1h", &file));
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    fails(
        &mut create("token create ears --role viewer", &file),
        2,
        "file-exists",
    );
    let other = folder.path().join("other.token");
    fails(
        &mut create("token create eyes --role viewer", &other),
        1,
        "api-token-exists",
    );
    assert!(!other.exists());

    let token = AdminToken::load_any(&file).unwrap();
    reads_need_a_token(harness, &file).await;
    let listed = prints(&mut program(["token", "list", "--admin", &admin(3)]));
    assert!(listed.contains("eyes") && listed.contains("viewer"), "{listed}");
    a_revoked_token_is_refused_at_once(harness, &token).await;
    no_file_contains(harness, token.reveal());
}

/// A viewer sees the cluster through every node, but no keys, and changes nothing.
async fn reads_need_a_token(harness: &Harness, file: &Path) {
    let admin = harness.node(3).unwrap().spec().admin;
    let mut stranger = AdminClient::new(admin);
    assert_eq!(
        stranger.send(ops::Status).await.unwrap_err().code(),
        "token-missing"
    );
    assert!(stranger.is_ready().await.unwrap());
    assert!(stranger.text("/metrics").await.unwrap().0.is_success());
    let ask = |words: &str| {
        let mut command = program(words.split(' '));
        command
            .args(["--admin", &admin.to_string(), "--admin-token"])
            .arg(file);
        command
    };
    until("node 3 knows the token", async || {
        let output = ask("node list").output()?;
        anyhow::ensure!(output.status.success(), "{output:?}");
        Ok(())
    })
    .await;
    // Without `--admin-token`, the command finds the token of the node.
    prints(&mut program(["node", "list", "--admin", &admin.to_string()]));
    let refused = fails(&mut ask("topic create t --partitions 1"), 1, "role-not-allowed");
    snapshot("token-without-role", &refused);
    let mut viewer = AdminClient::new(admin).with_token_from(file).unwrap();
    let refused = viewer.text("/v1/kv/a").await.unwrap();
    assert!(refused.1.contains("key-not-granted"), "{refused:?}");
}

/// Revokes the token on node 1 while its holder uses node 3, with requests and a watch.
async fn a_revoked_token_is_refused_at_once(harness: &Harness, token: &AdminToken) {
    let mut viewer = harness.node(3).unwrap().client_with(token.reveal());
    let mut watch = viewer.events("/v1/status").await.unwrap();
    watch.next().await.unwrap().unwrap();
    let mut operator = harness.client(1).unwrap();

    let began = Instant::now();
    let revoking = async {
        operator
            .send(ops::RevokeToken {
                name: "eyes".to_owned(),
            })
            .await
            .unwrap();
        began.elapsed()
    };
    let refused = async {
        while viewer.send(ops::Status).await.is_ok() {}
        began.elapsed()
    };
    let ended = async {
        while let Ok(Some(_)) = watch.next().await {}
        began.elapsed()
    };
    let (answered, refused, ended) = tokio::join!(revoking, refused, ended);
    eprintln!(
        "revocation answered after {answered:?}, refused elsewhere after {refused:?}, watch ended after {ended:?}"
    );
    assert!(
        refused.max(ended) < Duration::from_secs(1),
        "{refused:?} {ended:?}"
    );
    let error = viewer.send(ops::Status).await.unwrap_err();
    assert_eq!(error.code(), "wrong-token");
}

/// Neither logs nor the replicated state contain the secret.
fn no_file_contains(harness: &Harness, secret: &str) {
    for id in harness.ids() {
        let spec = harness.node(id).unwrap().spec();
        let files = fs::read_dir(&spec.data_dir)
            .unwrap()
            .map(|file| file.unwrap().path());
        let mut searched = 0;
        for file in files.chain([spec.log.clone()]).filter(|file| file.is_file()) {
            let content = fs::read(&file).unwrap();
            let found = content
                .windows(secret.len())
                .any(|part| part == secret.as_bytes());
            assert!(!found, "{}", file.display());
            searched += 1;
        }
        assert!(searched > 3, "{searched}");
    }
}
