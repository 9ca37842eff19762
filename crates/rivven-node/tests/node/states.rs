//! `rivven-node state` and `check`, on the node of a program with the job queue of `rivven-state`.

#[expect(dead_code, reason = "its `main` and its effect")]
#[path = "../../../rivven-state/examples/jobs.rs"]
mod jobs;

use std::{fs, future::pending, process::Command};

use cluster_rig::Rig;
use rivven_admin::{AdminOptions, AdminService, AdminToken, bind_admin};
use rivven_cluster::Cluster;
use rivven_state::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::{fails, prints, program, snapshot};

/// State that has not opted in.
#[derive(Serialize, Deserialize)]
struct Closed;

impl State for Closed {
    type Command = ();
    type Answer = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

/// Starts a node with the admin API. Returns it with the address of that; the token is in the rig's `admin.token`.
async fn start(rig: &Rig) -> (Cluster, String) {
    let start_node = |config| {
        let builder = Cluster::builder(config).state("jobs", jobs::Queue::default());
        builder.state("closed", Closed).start()
    };
    let node = rig.start_all_with(start_node).await.remove(0);
    let token = AdminToken::load_or_create(&rig.path().join("admin.token"), AdminToken::from_random([7; 32]));
    let options = AdminOptions {
        token: token.unwrap(),
        host_names: Vec::new(),
        metrics: None,
    };
    let listener = bind_admin(([127, 0, 0, 1], 0).into(), false).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    node.tasks()
        .spawn(AdminService::new(node.clone(), options).serve(listener, pending()));
    (node, address)
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_query_and_change_a_state_within_their_grants_and_check_its_files() {
    let rig = Rig::new(1);
    let data_dir = rig.data_dir(1);
    let (node, address) = start(&rig).await;
    let as_holder = |token: &str, words: &str| {
        let mut command = program(words.split(' '));
        command.args(["--admin", &address, "--admin-token", token]);
        command.current_dir(rig.path());
        command
    };
    let admin = |words: &str| as_holder("admin.token", words);

    for _ in 0..2 {
        assert_eq!(
            prints(&mut admin(r#"state propose jobs {"Put":"mail"} --key a"#)),
            "\"Nothing\"\n"
        );
    }
    assert_eq!(prints(&mut admin("state query jobs")), "{\"Counts\":[1,0]}\n");
    let taken: Value =
        serde_json::from_str(&prints(&mut admin(r#"state propose jobs "Take" -o json"#))).unwrap();
    assert_eq!(
        (&taken["index"], &taken["answer"]),
        (&json!(2), &json!({"Job": {"body": "mail", "tries": 1}}))
    );
    let not_json = fails(&mut admin("state propose jobs Take"), 2, "bad-json");
    let mistakes = [
        (r#"state propose jobs "Tak""#, "state-encoding"),
        (r#"state propose jobs "Take" --key a"#, "command-key-reused"),
        ("state query closed", "state-serves-no-json"),
        ("state query other", "state-unknown"),
    ];
    let errors = mistakes.map(|(words, code)| fails(&mut admin(words), 1, code));
    snapshot("state-mistakes", &(not_json + &errors.concat()));

    prints(&mut admin(
        "token create reader --role client --read rivven/states/jobs/ --out reader.token",
    ));
    prints(&mut as_holder("reader.token", "state query jobs --local"));
    for words in [r#"state propose jobs "Take""#, "state query closed"] {
        assert!(
            !as_holder("reader.token", words)
                .output()
                .unwrap()
                .status
                .success(),
            "{words}"
        );
    }
    let token = fs::read_to_string(rig.path().join("admin.token")).unwrap();
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--data", r#"{"Put":"bill"}"#]);
    curl.args(["--header", &format!("Authorization: Bearer {}", token.trim())]);
    let answer = prints(curl.arg(format!("http://{address}/v1/states/jobs/commands")));
    assert!(answer.ends_with(",\"answer\":\"Nothing\"}\n"), "{answer}");

    node.shutdown().await;
    drop(node);
    let check = || {
        let mut command = program(["check", "--data-dir"]);
        command.arg(&data_dir);
        command
    };
    let text = prints(&mut check());
    assert!(
        text.contains("state     jobs: ") && text.contains("image up to command"),
        "{text}"
    );
    let image = data_dir.join("states/jobs/data-1/image");
    let mut bytes = fs::read(&image).unwrap();
    bytes[20] ^= 1;
    fs::write(image, bytes).unwrap();
    snapshot("check-damaged-state", &fails(&mut check(), 1, "state-damaged"));
}
