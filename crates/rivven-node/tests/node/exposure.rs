//! Tests of the notes of `doctor` about access that a node leaves open.

use std::fs;

use rivven_cluster::{ClusterConfig, HealthState, monitoring::Diagnosis};
use rivven_node::harness::Harness;

use crate::support::{LIMIT, options, program};

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_the_nodes_with_the_key_of_the_authority() {
    let mut harness = Harness::prepare(options(3)).unwrap();
    // Node 1 has the defaults, and its TLS directory lies beside `ca.key`. Node 2 is an issuer. Node 3 is closed.
    let certs = harness.dir().join("tls");
    let issuer_key = harness.dir().join("issuer.key");
    fs::copy(certs.join("ca.key"), &issuer_key).unwrap();
    for node in [2, 3] {
        let tls_dir = harness.dir().join(format!("tls-{node}"));
        fs::rename(certs.join(format!("node-{node}")), &tls_dir).unwrap();
        let close = |config: &mut ClusterConfig| {
            config.tls_dir = Some(tls_dir);
            config.tls.issuer.ca_key = (node == 2).then(|| issuer_key.clone());
            Ok(())
        };
        harness.configure(node, close).unwrap();
    }
    harness.start_all().unwrap();
    harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();

    let admin = harness.node(3).unwrap().spec().admin.to_string();
    let output = program(["doctor", "-o", "json", "--admin", &admin]).output();
    let diagnosis: Diagnosis = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    assert_eq!(diagnosis.measured, [1, 2, 3]);
    let named = |code: &str| {
        let notes = diagnosis.checks.iter().filter(|check| check.code == code);
        let notes = notes.inspect(|note| assert_eq!(note.state, HealthState::Healthy));
        let mut nodes: Vec<_> = notes.flat_map(|note| note.nodes.clone()).collect();
        nodes.sort_unstable();
        nodes
    };
    assert_eq!(named("authority-key"), [1, 2]);
    harness.stop_all().await.unwrap();
}
