//! [`ClientHost`]: the host and the credentials of the clients, which one workload after the other can use.

use std::net::SocketAddr;

use anyhow::Result;
use rivven_admin::internal::{CreateTokenBody, Json, ops};
use rivven_cluster::{Client, ClientConfig};

use super::balancer::NODE_PORT;
use crate::cluster_test::{client::Shell, context::Context};

/// Host without a node, with a client certificate and an API token.
#[derive(Debug)]
pub(super) struct ClientHost {
    pub(super) shell: Shell,
    pub(super) config: ClientConfig,
    pub(super) token: String,
    /// Address through which some workers use TCP.
    pub(super) balancer: Option<SocketAddr>,
}

impl ClientHost {
    /// Adds the host to the network of a running cluster.
    pub(super) async fn add(context: &Context<'_>, balancer: Option<SocketAddr>) -> Result<Self> {
        let shell = Shell::new(context)?;
        if balancer.is_some() {
            // A client over TCP first tries the node's own address, and would bypass the balancer.
            shell.host.reject_outgoing_tcp(NODE_PORT)?;
        }
        // A node with a new disk has a new token of its own; a named token stays valid.
        let request = CreateTokenBody {
            name: "workload".into(),
            role: "client".into(),
            ..CreateTokenBody::default()
        };
        let created = context
            .harness
            .node(1)?
            .client()
            .send(ops::CreateToken {
                body: Json::new(&request),
            })
            .await?;
        let mut addresses = Vec::new();
        for node in context.harness.ids() {
            addresses.push(format!("node-{node}:{NODE_PORT}").parse()?);
        }
        Ok(Self {
            config: ClientConfig::new(&shell.tls_dir, addresses),
            shell,
            token: created.token,
            balancer,
        })
    }

    /// Runs `work` with a new client on this host, and blocks until it has ended.
    pub(super) fn with_client<T: Send>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T> + Send,
    ) -> Result<T> {
        self.shell.host.inside(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            Ok(runtime.block_on(async {
                let client = Client::connect(self.config.clone()).await?;
                let result = Box::pin(work(&client)).await;
                client.shutdown().await;
                result
            }))
        })?
    }
}
