//! Connection of `rivven-node kv`, `lock` and `election` to the cluster.

use std::time::Duration;

use clap::Args;
use rivven_cluster::{Client, ClientConfig, Kv, PeerAddr};
use rivven_types::codes;

use crate::cli::{
    args::{duration, server::ServerArgs},
    failure::{Failure, not_connected},
    typed::trimmed,
};

/// Upper limit of `--timeout`.
const MAX_TIMEOUT: Duration = Duration::from_hours(1);

/// Connection to the cluster. A `client` certificate suffices.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Same as --server.
    #[arg(
        long,
        value_name = "ADDR,…",
        value_delimiter = ',',
        value_parser = trimmed::<PeerAddr>,
        conflicts_with = "server",
        hide_short_help = true
    )]
    node: Vec<PeerAddr>,
    /// Time limit for connecting and for each request: 1s to 1h.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = timeout)]
    pub(crate) timeout: Duration,
}

impl ConnectArgs {
    /// Chosen cluster, with the addresses of both flags.
    pub(crate) fn server(&self) -> ServerArgs {
        let mut server = self.server.clone();
        server.server.extend(self.node.iter().cloned());
        server
    }

    /// Names the saved context, if the cluster is chosen by one. For commands that change something.
    pub(crate) fn announce(&self) {
        if let Some(context) = self.server.used_context().filter(|_| self.node.is_empty()) {
            context.announce();
        }
    }
}

/// Connects a client, runs `ask` with its key-value store, and disconnects.
pub(crate) async fn with_kv<T>(
    connection: &ConnectArgs,
    ask: impl AsyncFnOnce(Kv) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let client = connect(connection).await?;
    let result = ask(client.kv().with_timeout(connection.timeout)).await;
    client.shutdown().await;
    result
}

/// Like [`with_kv`], but each write is repeated until its outcome is known, and applied once.
///
/// That takes a session. A client at its quota of sessions must still be able to free its keys and leases, so `write` then
/// runs again without one, and its outcome may stay unknown.
pub(super) async fn write_once<T>(
    connection: &ConnectArgs,
    write: impl AsyncFnOnce(Kv) -> Result<T, Failure> + Clone,
) -> Result<T, Failure> {
    connection.announce();
    let client = connect(connection).await?;
    let without_session = write.clone();
    let result = match write(client.kv_exactly_once().with_timeout(connection.timeout)).await {
        Err(refused) if refused.code() == codes::SESSION_QUOTA.as_str() => {
            without_session(client.kv().with_timeout(connection.timeout)).await
        }
        result => result,
    };
    client.shutdown().await;
    result
}

/// Connects to the chosen cluster, or else to the node on this machine.
pub(crate) async fn connect(connection: &ConnectArgs) -> Result<Client, Failure> {
    let config = connection.server().config_or_host(connection.timeout).await?;
    connect_with(config, connection).await
}

/// Like [`connect`], with a configuration that the caller has chosen.
pub(crate) async fn connect_with(
    mut config: ClientConfig,
    connection: &ConnectArgs,
) -> Result<Client, Failure> {
    config.connect_timeout = connection.timeout;
    let carrier = config.carrier;
    let connected = Client::connect(config).await;
    connected.map_err(|error| not_connected(error, carrier))
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text)?;
    if timeout.is_zero() || timeout > MAX_TIMEOUT {
        return Err(format!("`{text}` is not within 1s and 1h"));
    }
    Ok(timeout)
}

pub(super) fn no_such_key(key: &str) -> Failure {
    let cause = format!("there is no key {key}");
    let remedy = "`rivven-node kv list` shows which there are";
    Failure::new(codes::KEY_NOT_FOUND, cause).with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_bounds() {
        assert_eq!(timeout("1h"), Ok(MAX_TIMEOUT));
        for text in ["0s", "2h", "99999999999999d", "10"] {
            assert!(timeout(text).is_err(), "{text}");
        }
    }
}
