//! Tests of `rivven-node found`.

use std::{fs, path::Path, process::Command};

use rivven_node::harness::Harness;

use crate::support::{LIMIT, options, prints, program, said, snapshot};

fn found(data_dir: &Path, wait: &str) -> Command {
    let mut command = program(["found", "--wait", wait, "--data-dir"]);
    command.arg(data_dir);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_founds_a_cluster_whose_certificates_have_no_permit() {
    let mut harness = Harness::prepare(options(3)).unwrap();
    for node in harness.ids() {
        fs::remove_file(harness.dir().join(format!("tls/node-{node}/founding.permit"))).unwrap();
    }
    let data_dir = harness.node(2).unwrap().spec().data_dir.clone();
    let (text, code) = said(found(&data_dir, "1s").output().unwrap());
    assert!(text.contains("error[not-founded]"), "{text}");
    snapshot("found-without-node", &text);
    assert_eq!(code, Some(1));
    assert!(!data_dir.join("found.order").exists());

    harness.start_all().unwrap();
    let text = prints(&mut found(&data_dir, "1m"));
    assert_eq!(text.lines().last(), Some("the node belongs to a cluster"));
    harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();
    assert!(prints(&mut found(&data_dir, "1m")).contains("nothing was changed"));
    assert!(!data_dir.join("found.order").exists());
    harness.stop_all().await.unwrap();
}
