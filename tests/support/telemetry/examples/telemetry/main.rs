//! A trace that follows a client's request through two nodes, and the metrics of a node for Prometheus.
//!
//! `cargo run --example telemetry --features telemetry`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

mod bridge;

use std::{
    error::Error,
    sync::mpsc::{self, Sender},
    time::Duration,
};

use metrics_exporter_prometheus::PrometheusBuilder;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig,
    calls::Requester,
    identity::Roles,
    transport::{CallCtx, Rejection, methods},
};
use tracing::instrument;
use tracing_subscriber::{filter::LevelFilter, layer::SubscriberExt as _};

type Fallible<T = ()> = Result<T, Box<dyn Error>>;

const LIMIT: Duration = Duration::from_secs(60);

methods! {
    /// Orders an article, and returns its price.
    Order = 0x8040, "shop.order", Client, 256 => 16, String => u64, Roles::ANY;
    /// Returns the price of an article.
    Price = 0x8041, "shop.price", Client, 256 => 16, String => u64;
}

/// Runs in the client. Neither this function nor the handlers pass a trace context on.
#[instrument(skip(client))]
async fn checkout(client: &Client, item: String) -> Fallible {
    let price = client.call::<Order>(1, &item, CallCtx::timeout(LIMIT)).await?;
    client.kv().put(format!("paid/{item}"), price.to_string()).await?;
    Ok(())
}

/// Runs on node 1, and asks node 2.
#[instrument(skip(node))]
async fn take_order(node: Requester, item: String) -> Result<u64, Rejection> {
    let price = node.call::<Price>(2, &item, CallCtx::timeout(LIMIT)).await;
    price.map_err(|error| Rejection::new("no-price", error.to_string()))
}

/// Runs on node 2.
#[instrument]
fn look_up_price(item: &str) -> u64 {
    10
}

#[tokio::main]
async fn main() -> Fallible {
    // Metrics need only an exporter, which is installed before the nodes start.
    let prometheus = PrometheusBuilder::new().set_buckets(&[0.001, 0.01, 0.1, 1.0])?;
    let prometheus = prometheus.install_recorder()?;

    // Traces need the usual subscriber, and the bridge.
    let (sender, ended_spans) = mpsc::channel();
    let provider = SdkTracerProvider::builder().with_simple_exporter(ToChannel(sender));
    let provider = provider.build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    let subscriber = tracing_subscriber::registry().with(LevelFilter::INFO);
    tracing::subscriber::set_global_default(subscriber.with(layer))?;
    bridge::install();

    let dir = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), 2)? {
        let node = Cluster::start(config).await?;
        let router = node.router();
        router.serve(Order, &Requester::from(&node), take_order);
        router.register::<Price, _, _>(async |_, item| Ok(look_up_price(&item)));
        nodes.push(node);
    }
    for node in &nodes {
        node.wait_ready(LIMIT).await?;
    }
    let first = nodes.first().ok_or("a node is needed")?;
    first
        .tasks()
        .spawn(rivven_admin::report_metrics(first.downgrade()));

    let client = Client::connect(ClientConfig::dev(dir.path())?).await?;
    checkout(&client, "tea".to_owned()).await?;
    show_metrics(&prometheus.render())?;

    client.shutdown().await;
    for node in nodes {
        node.kill().await;
    }
    show_trace(&Vec::from_iter(ended_spans.try_iter()))
}

/// Prints some series. Fails if one is missing.
fn show_metrics(scrape: &str) -> Fallible {
    for name in [
        "rivven_node_ready",
        "rivven_transport_calls_total",
        "rivven_raft_members_voters",
        "rivven_raft_log_sync_seconds_bucket",
    ] {
        let line = scrape.lines().find(|line| line.starts_with(name));
        println!("{}", line.ok_or_else(|| format!("the exporter lacks {name}"))?);
    }
    Ok(())
}

/// Prints the trace of the checkout. Fails unless each of its spans is a child of the expected one.
fn show_trace(spans: &[SpanData]) -> Fallible {
    let root = spans.iter().find(|span| span.name == "checkout");
    let root = root.ok_or("the client's span is missing")?;
    println!("\ntrace {}", root.span_context.trace_id());
    print_tree(spans, root, 0);

    for path in [
        &["shop.order", "take_order", "shop.price", "look_up_price"][..],
        &["raft.propose-many"],
    ] {
        let mut parent = root;
        for name in path {
            let child = children(spans, parent).find(|span| span.name == *name);
            parent = child.ok_or_else(|| format!("the span {} has no child {name}", parent.name))?;
        }
    }
    Ok(())
}

fn print_tree(spans: &[SpanData], span: &SpanData, indent: usize) {
    println!("{:indent$}{}", "", span.name);
    for child in children(spans, span) {
        print_tree(spans, child, indent + 2);
    }
}

/// Spans that are in the trace of `parent`, and name it as their parent.
fn children<'a>(spans: &'a [SpanData], parent: &'a SpanData) -> impl Iterator<Item = &'a SpanData> {
    let parent = &parent.span_context;
    spans.iter().filter(|span| {
        span.span_context.trace_id() == parent.trace_id() && span.parent_span_id == parent.span_id()
    })
}

/// Exporter that hands the spans to `main`. A real program sends them to a collector, with `opentelemetry-otlp`.
#[derive(Debug)]
struct ToChannel(Sender<SpanData>);

impl SpanExporter for ToChannel {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        for span in batch {
            // A span that ends after `main` has no reader.
            let _ = self.0.send(span);
        }
        Ok(())
    }
}
