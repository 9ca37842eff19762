//! Peers file: addresses of members, so that a cluster can form again after all members restart with other addresses
//! than configured.

use std::{
    collections::BTreeSet,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    string::String,
    sync::Arc,
    time::Duration,
    vec::Vec,
};

use rivven_transport_rpc::TaskGroup;
use tracing::{debug, warn};

use super::shared::Shared;
use crate::MemberState;

/// First line of the file.
const HEADER: &str = "rivven gossip peers 0";

/// Upper limit for the addresses in the file. This many outlast most address changes.
pub(super) const MAX_PEERS: usize = 32;

/// Interval of updates of the file.
const INTERVAL: Duration = Duration::from_secs(10);

/// Addresses in the file; empty if the file is missing or damaged.
pub(super) fn load(path: &Path) -> Vec<SocketAddr> {
    match fs::read_to_string(path) {
        Ok(text) => parse(&text).unwrap_or_else(|| {
            warn!(path = %path.display(), "the gossip peers file is damaged and ignored");
            Vec::new()
        }),
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                warn!(path = %path.display(), %error, "the gossip peers file cannot be read and is ignored");
            }
            Vec::new()
        }
    }
}

fn parse(text: &str) -> Option<Vec<SocketAddr>> {
    let mut lines = text.lines();
    if lines.next() != Some(HEADER) {
        return None;
    }
    lines.take(MAX_PEERS).map(|line| line.parse().ok()).collect()
}

fn print(peers: &BTreeSet<SocketAddr>) -> String {
    let mut text = String::from(HEADER);
    for peer in peers {
        text.push('\n');
        text.push_str(&std::format!("{peer}"));
    }
    text.push('\n');
    text
}

/// Updates the file periodically until the task group ends.
pub(super) fn keep(tasks: &TaskGroup, shared: Arc<Shared>, path: PathBuf) {
    let group = tasks.clone();
    tasks.spawn_loop("gossip-peers-file", async move {
        let mut written = BTreeSet::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            update(&group, &shared, &path, &mut written).await;
        }
    });
}

/// Writes the file if the set of live members has changed.
pub(super) async fn update(
    tasks: &TaskGroup,
    shared: &Shared,
    path: &Path,
    written: &mut BTreeSet<SocketAddr>,
) {
    let peers = live(shared);
    // Keep the file if this node has lost all other members.
    if peers.is_empty() || peers == *written {
        return;
    }
    let text = print(&peers);
    let to = path.to_path_buf();
    match tasks.blocking(move || write(&to, &text)).await {
        Ok(Ok(())) => *written = peers,
        Ok(Err(error)) => {
            warn!(path = %path.display(), %error, "the gossip peers file cannot be written");
        }
        Err(error) => debug!(%error, "writing the gossip peers file was cancelled"),
    }
}

/// Addresses of live members. In large clusters always the members with the lowest ids, so that the file rarely
/// changes.
fn live(shared: &Shared) -> BTreeSet<SocketAddr> {
    let swim = shared.swim();
    let me = swim.identity().node;
    let members = swim.members().into_iter();
    let alive = members.filter(|view| view.node != me && view.state == MemberState::Alive);
    alive.map(|view| view.addr).take(MAX_PEERS).collect()
}

/// Replaces the file atomically. Not synced, because an older version is nearly as good.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, text)?;
    fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_what_is_damaged_is_left_out() {
        let peers: BTreeSet<SocketAddr> = ["10.0.0.1:7946", "[fe80::1]:7946"]
            .iter()
            .map(|text| text.parse().unwrap())
            .collect();
        let text = print(&peers);
        assert_eq!(parse(&text).unwrap().into_iter().collect::<BTreeSet<_>>(), peers);
        for damaged in ["", "other header\n10.0.0.1:7946\n", &text.replace("10.0", "ten")] {
            assert_eq!(parse(damaged), None, "{damaged}");
        }
        assert_eq!(load(Path::new("/nonexistent/peers")), []);
        let many: BTreeSet<SocketAddr> = (1..100).map(|port| ([10, 0, 0, 1], port).into()).collect();
        assert_eq!(parse(&print(&many)).unwrap().len(), MAX_PEERS);
    }
}
