//! Test of the promised SWIM snippet: it binds 0.0.0.0:7946 and starts although `node2` does not resolve.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use std::{net::UdpSocket, thread, time::Duration};

use rivven_tests::promises::swim_snippet;

/// Time limit for the snippet, which only binds a socket and starts tasks.
const SNIPPET_TIMEOUT: Duration = Duration::from_secs(20);

/// Moves this thread into a new network namespace. Returns whether that has worked.
fn enter_own_network() -> bool {
    cfg_select! {
        target_os = "linux" => { nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).is_ok() }
        _ => { false }
    }
}

#[test]
fn the_promised_swim_snippet_comes_up_although_its_peer_does_not_resolve() {
    // A network namespace belongs to a thread, and threads started by it inherit it.
    let snippet = thread::Builder::new().name("promised-swim".into()).spawn(|| {
        if !enter_own_network() {
            // Without Linux or the privilege, the snippet uses the port of the host, if it is free.
            drop(UdpSocket::bind("0.0.0.0:7946").expect("port 7946 is in use; run as root or free it"));
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            tokio::time::timeout(SNIPPET_TIMEOUT, swim_snippet())
                .await
                .expect("the snippet hangs")
                .unwrap();
        });
    });
    snippet.unwrap().join().unwrap();
}
