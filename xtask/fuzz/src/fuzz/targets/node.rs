//! Fuzz targets that send the requests of a client to a running node, which has keys, records, groups and a state.
//!
//! The node listens on loopback. The requests have only the rights of a client, so none can make it dial an address.
//! The node keeps what earlier inputs have written, so a failure may need those too.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::BodyExt as _;
use rivven_admin::{AdminOptions, AdminService, AdminToken};
use rivven_cluster::{Cluster, ClusterConfig};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::prelude::*;
use rivven_transport::{
    CallCtx, Caller, PeerIdentity,
    identity::{Rights, Role},
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::{runtime::Runtime, time::timeout};

use super::{identity::local, interface::Target};

/// Time limit of each step of the start.
const START_LIMIT: Duration = Duration::from_secs(60);

/// Time after which a request is dropped. Many requests wait by design, such as long polls.
const REQUEST_LIMIT: Duration = Duration::from_millis(20);

/// Size of the body of zeroes that is the valid input of each method. Most requests decode from that.
const ZERO_BODY_BYTES: usize = 24;

/// Requests for [`Http`].
const REQUESTS: [&str; 18] = [
    "PUT /v1/kv/a?ttl_ms=5000\nif-none-match: *\n\nvalue",
    "GET /v1/kv/a%2Fb?consistency=stale\ntraceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\n\n",
    "GET /v1/kv?prefix=a&limit=10\n\n",
    "DELETE /v1/kv/a\nif-match: \"7\"\n\n",
    "POST /v1/txn\n\n{\"compare\":[{\"key\":\"a\",\"exists\":true}],\"then\":[{\"put\":{\"key\":\"a\",\"value\":\"v\"}}],\"otherwise\":[{\"get\":{\"prefix\":\"a\"}}]}",
    "GET /v1/changes?prefix=a&from_revision=1\n\n",
    "GET /v1/watch?prefix=a\n\n",
    "POST /v1/sessions?ttl_ms=5000\n\n",
    "POST /v1/leases?ttl_ms=5000\n\n",
    "POST /v1/locks/door?lease=1\n\n",
    "GET /v1/elections/chief?known_token=3\n\n",
    "GET /v1/states/sum/query?json=null\n\n",
    "POST /v1/states/sum/commands\nidempotency-key: k\n\n5",
    "POST /v1/records/orders\n\n{\"records\":[{\"key\":\"k\",\"value\":\"v\",\"producer_time_ms\":1,\"partition\":0}]}",
    "POST /v1/producers/orders\n\n",
    "POST /v1/consumers/g/offsets\n\n{\"member\":\"m\",\"epoch\":1,\"offsets\":[{\"topic_id\":1,\"partition\":0,\"offset\":1}]}",
    "GET /v1/records/orders?partition=0&offset=0&limit=5\n\n",
    "DELETE /v1/records/orders?partition=0&before=1\n\n",
];

#[derive(Default, Serialize, Deserialize)]
struct Sum(u64);

impl State for Sum {
    type Command = u64;
    type Answer = ();
    type Query = ();
    type Reply = u64;

    const SERVES_JSON: bool = true;

    fn apply(&mut self, amount: u64) {
        self.0 = self.0.wrapping_add(amount);
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Cluster of one node. It runs only while an input is fed.
struct Node {
    api: AdminService,
    admin_token: String,
    cluster: Cluster,
    runtime: Runtime,
    _dir: TempDir,
}

impl Node {
    fn start() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let dir = tempfile::tempdir()?;
        let config = ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0);
        let token = AdminToken::from_random(rivven_transport::random_bytes()?);
        let admin_token = token.reveal().to_owned();
        let (cluster, api) = runtime.block_on(async {
            let log = Log::open(
                SegmentStore::open(dir.path().join("records"))?,
                LogOptions::default(),
            )?;
            let builder = Cluster::builder(config)
                .data_plane(log)
                .state("sum", Sum::default());
            let cluster = Box::pin(builder.start()).await?;
            rivven_group::serve(&cluster)?;
            cluster.wait_ready(START_LIMIT).await?;
            let options = AdminOptions {
                token,
                host_names: Vec::new(),
                metrics: None,
            };
            anyhow::Ok((cluster.clone(), AdminService::new(cluster, options)))
        })?;
        let node = Self {
            api,
            admin_token,
            cluster,
            runtime,
            _dir: dir,
        };
        node.administer("POST /v1/topics\n\n{\"name\":\"orders\",\"partitions\":2}")?;
        Ok(node)
    }

    /// Sends a request with the admin token, and returns the body of the answer.
    fn administer(&self, text: &str) -> Result<Bytes> {
        let request = parse_request(text, &self.admin_token).context("the request is malformed")?;
        self.runtime.block_on(async {
            let answer = Box::pin(self.api.handle(request)).await;
            let status = answer.status();
            let body = answer.into_body().collect().await?.to_bytes();
            ensure!(status.is_success(), "{text}: {body:?}");
            Ok(body)
        })
    }

    /// Runs `request` for at most `limit`.
    fn ask<T>(&self, limit: Duration, request: impl Future<Output = T>) -> Option<T> {
        self.runtime
            .block_on(async { timeout(limit, Box::pin(request)).await.ok() })
    }

    fn is_alive(&self) -> bool {
        let _entered = self.runtime.enter();
        self.cluster.liveness().iter().all(|check| check.ok)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.runtime.block_on(self.cluster.kill());
    }
}

/// The id of a method, big-endian, and then the body of the call.
pub(super) struct ClientCalls(Node);

impl ClientCalls {
    pub(super) fn new() -> Result<Self> {
        Node::start().map(Self)
    }

    fn is_for_clients(&self, method: u16) -> bool {
        let spec = self.0.cluster.router().spec(method);
        spec.is_some_and(|spec| spec.roles.contains(Role::Client))
    }
}

impl Target for ClientCalls {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let methods = (0..=u16::MAX).filter(|method| self.is_for_clients(*method));
        let calls = methods.map(|method| [&method.to_be_bytes()[..], &[0; ZERO_BODY_BYTES]].concat());
        calls.collect()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        let call = input
            .split_first_chunk()
            .map(|(method, body)| (u16::from_be_bytes(*method), body));
        let Some((method, body)) = call.filter(|(method, _)| self.is_for_clients(*method)) else {
            return true;
        };
        let sender = local(0);
        let caller = Caller {
            peer: PeerIdentity {
                node: sender.node,
                instance: sender.instance,
                boot_epoch: sender.boot_epoch,
            },
            role: Some(Role::Client),
            // No grant keeps an input from its handler.
            rights: Rights::MEMBER,
            deadline: CallCtx::timeout(REQUEST_LIMIT).deadline,
            trace: None,
        };
        let router = self.0.cluster.router();
        self.0.ask(
            REQUEST_LIMIT,
            router.dispatch(caller, method, Bytes::copy_from_slice(body)),
        );
        self.0.is_alive()
    }
}

/// A line with the method and the path, lines with headers, an empty line, and the body.
pub(super) struct Http {
    node: Node,
    client_token: String,
}

impl Http {
    pub(super) fn new() -> Result<Self> {
        let node = Node::start()?;
        let client = r#"{"name":"fuzz","role":"client","write":["","rivven/deleted-records/"]}"#;
        let created = node.administer(&format!("POST /v1/tokens\n\n{client}"))?;
        let created: serde_json::Value = serde_json::from_slice(&created)?;
        let token = created.get("token").and_then(serde_json::Value::as_str);
        Ok(Self {
            client_token: token.context("the answer has no token")?.to_owned(),
            node,
        })
    }

    fn status(&self, input: &[u8], limit: Duration) -> Option<StatusCode> {
        let request = parse_request(&String::from_utf8_lossy(input), &self.client_token)?;
        Some(self.node.ask(limit, self.node.api.handle(request))?.status())
    }
}

impl Target for Http {
    fn corpus(&self) -> Vec<Vec<u8>> {
        REQUESTS.map(Vec::from).to_vec()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        self.status(input, REQUEST_LIMIT) != Some(StatusCode::INTERNAL_SERVER_ERROR) && self.node.is_alive()
    }
}

fn parse_request(text: &str, token: &str) -> Option<Request<String>> {
    let (head, body) = text.split_once("\n\n")?;
    let mut lines = head.lines();
    let (method, path) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    let request = request
        .header(header::HOST, "localhost")
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::AUTHORIZATION, format!("Bearer {token}"));
    request.body(body.to_owned()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_valid_requests_pass_the_checks_of_access_and_syntax() {
        let http = Http::new().unwrap();
        for request in REQUESTS {
            // A long poll has no answer in this time.
            let status = http.status(request.as_bytes(), Duration::from_secs(2));
            let is_refused = status.is_some_and(|status| matches!(status.as_u16(), 400..=403 | 405 | 415));
            assert!(!is_refused, "{request}: {status:?}");
        }
    }
}
