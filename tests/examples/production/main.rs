//! A program that is ready for production: it answers probes, exports metrics, and makes backups.
//!
//! `cargo run --example production` starts it, waits for each of these, and stops it.
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

mod node;

use std::{error::Error, fs, net::SocketAddr, time::Duration};

use rivven_cluster::ClusterConfig;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let backups = tempfile::tempdir()?;
    let mut config = ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0);
    let health = TcpListener::bind("127.0.0.1:0").await?.local_addr()?;
    config.admin.health_address = health;
    config.backup.dir = Some(backups.path().to_owned());

    let expected = async {
        for (path, line) in [
            ("/readyz", "HTTP/1.1 200"),
            ("/metrics", "rivven_node_ready 1"),
            ("/metrics", "rivven_cluster_info"),
            ("/metrics", "rivven_raft_log_sync_seconds_bucket"),
        ] {
            while !get(health, path).await.is_ok_and(|answer| answer.contains(line)) {
                sleep(Duration::from_millis(100)).await;
            }
            println!("{path} has {line}");
        }
        // The schedule writes a file with the keys, and a folder with the records.
        while fs::read_dir(&backups).map_or(0, Iterator::count) < 2 {
            sleep(Duration::from_millis(100)).await;
        }
        println!("the first backup is under way");
    };
    timeout(Duration::from_secs(60), Box::pin(node::run(config, expected))).await?
}

async fn get(address: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}
