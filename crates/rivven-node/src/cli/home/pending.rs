//! [`PendingJoin`]: a join token that waits in the TLS directory until its issuer runs.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_cluster::{
    disk,
    identity::{CERT_FILE, HostName},
    join::{JoinError, JoinToken, join_with_hosts},
};
use rivven_types::codes;

use crate::cli::failure::Failure;

/// Name of the file. Its first line is the token, and each further line a host.
const FILE: &str = "join.token";

/// Maximum size of the file in bytes.
const MAX_BYTES: u64 = 8 << 10;

/// Request for a node's first certificate.
#[derive(Debug)]
pub(crate) struct PendingJoin {
    pub(crate) token: JoinToken,
    pub(crate) hosts: Vec<HostName>,
    pub(crate) tls_dir: PathBuf,
}

impl PendingJoin {
    /// Whether a request is stored in `tls_dir`.
    pub(crate) fn is_stored(tls_dir: &Path) -> bool {
        tls_dir.join(FILE).exists()
    }

    /// Reads the stored request, unless the node has a certificate.
    pub(crate) fn load(tls_dir: &Path) -> Result<Option<Self>, Failure> {
        if !Self::is_stored(tls_dir) || tls_dir.join(CERT_FILE).exists() {
            return Ok(None);
        }
        let path = tls_dir.join(FILE);
        let unreadable = |cause: &dyn std::fmt::Display| {
            let cause = format!("cannot read {}: {cause}", path.display());
            let remedy = "check its owner, or repeat `rivven-node join`";
            Failure::new(codes::JOIN_TOKEN_UNREADABLE, cause).with_remedy(remedy)
        };
        let bytes = disk::read(&path, MAX_BYTES).map_err(|error| unreadable(&error))?;
        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.lines();
        let token = JoinToken::parse(lines.next().unwrap_or_default()).map_err(|error| unreadable(&error))?;
        let hosts = lines.map(str::parse).collect::<Result<Vec<HostName>, _>>();
        Ok(Some(Self {
            token,
            hosts: hosts.map_err(|error| unreadable(&error))?,
            tls_dir: tls_dir.to_owned(),
        }))
    }

    /// Keeps the request for the node's first start.
    pub(crate) fn store(&self) -> io::Result<()> {
        let mut text = self.token.to_text();
        for host in &self.hosts {
            text.push_str(&format!("\n{host}"));
        }
        disk::replace(&self.tls_dir.join(FILE), text.as_bytes(), 0o600)
    }

    /// Failure for a final `error` of [`Self::redeem`].
    pub(crate) fn refusal(&self, error: JoinError) -> Failure {
        let failure = Failure::from(error);
        if failure.code() != codes::JOIN_TOKEN_USED {
            return failure;
        }
        let node = self.token.node();
        failure.with_remedy(format!(
            "each host needs a token of its own, so repeat `rivven-node join` with an unused one. If no other host of yours \
             has used this token, revoke node {node}, because someone else has its certificate"
        ))
    }

    /// Asks the issuers for up to `timeout`, and writes the certificate.
    pub(crate) async fn redeem(&self, timeout: Duration) -> Result<(), JoinError> {
        join_with_hosts(&self.token, &self.hosts, &self.tls_dir, timeout).await?;
        // A token that stays is spent, and is not read again.
        drop(disk::remove(&self.tls_dir.join(FILE)));
        Ok(())
    }
}
