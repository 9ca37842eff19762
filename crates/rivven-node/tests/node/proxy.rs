//! Tests of the admin API behind nginx with its default settings.

use std::{fs, net::SocketAddr, process::Command};

use rivven_node::{
    client::{AdminClient, AnswerStream},
    harness::{Harness, token_path},
};
use tokio::{process::Child, time::timeout};

use crate::support::{LIMIT, cluster, prints, program, until};

/// Starts nginx before node 1. Only its site `localhost` has the API below `/rivven`.
async fn nginx(harness: &mut Harness) -> (Child, SocketAddr) {
    let node = harness.node(1).unwrap().spec().admin;
    let dir = harness.dir().to_owned();
    // The ports of a node that never starts stay reserved.
    let address = harness.add(2).unwrap().spec().admin;
    let folders =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    let folders = folders.concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; {folders}
            server {{
                listen {address};
                location / {{ proxy_pass http://{node}; }}
                location /balanced/ {{ proxy_pass http://{node}/; proxy_set_header Host balancer.example; }}
            }}
            server {{ listen {address}; server_name localhost; location /rivven/ {{ proxy_pass http://{node}/; }} }}
        }}"
    );
    fs::write(dir.join("nginx.conf"), config).unwrap();
    let mut nginx = tokio::process::Command::new("nginx");
    nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
    let nginx = nginx.kill_on_drop(true).spawn().expect("nginx is in PATH");
    until("nginx serves", async || {
        anyhow::ensure!(AdminClient::new(address).is_ready().await?);
        Ok(())
    })
    .await;
    (nginx, address)
}

async fn receives(events: &mut AnswerStream, text: &str) {
    let mut received = Vec::new();
    let reading = async {
        while !String::from_utf8_lossy(&received).contains(text) {
            received.extend(events.next().await.unwrap().unwrap());
        }
    };
    timeout(LIMIT, reading).await.expect(text);
}

fn curl(url: &str, token: &str, options: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", url]).args(options);
    prints(curl.arg("--header").arg(format!("Authorization: Bearer {token}")))
}

#[tokio::test]
async fn events_names_and_paths_pass_nginx() {
    let mut harness = cluster(1).await;
    let (_nginx, address) = nginx(&mut harness).await;
    let file = token_path(&harness.node(1).unwrap().spec().data_dir);
    let token = fs::read_to_string(&file).unwrap();
    let token = token.trim();

    let client = AdminClient::new(address).with_plain_http(true);
    let client = client.with_token_from(&file).unwrap().with_timeout(LIMIT);
    let mut leaders = client.events("/v1/elections/e").await.unwrap();
    receives(&mut leaders, "event: leader").await;
    let mut keys = client.events("/v1/watch").await.unwrap();
    receives(&mut keys, "event: snapshot").await;
    let balanced = |path: &str| format!("http://{address}/balanced{path}");
    curl(
        &balanced("/v1/kv/a"),
        token,
        &["--fail", "--request", "PUT", "--data", "x"],
    );
    receives(&mut keys, "event: changes").await;

    for (path, token, expected) in [
        ("/v1/changes?from_revision=1&wait_ms=30000", token, r#""key":"a""#),
        ("/v1/kv/a", "", "host-not-allowed"),
        ("/v1/kv/a", "wrong", "host-not-allowed"),
        ("/metrics", "", "host-not-allowed"),
        ("/v1/openapi.json", "", "poll_changes"),
    ] {
        let answer = curl(&balanced(path), token, &[]);
        assert!(answer.contains(expected), "{path}: {answer}");
    }

    let admin = format!("http://localhost:{}/rivven/", address.port());
    let run = |words: &str| {
        prints(
            program(words.split(' '))
                .args(["--admin", &admin])
                .current_dir(harness.dir()),
        )
    };
    run("topic create orders --partitions 1 --replication-factor 1");
    assert!(run("topic list").contains("orders"));
    run("backup save backup --only keys");
}
