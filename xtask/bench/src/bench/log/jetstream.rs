//! NATS JetStream with three servers and one stream in files on all of them, and a client for it.
//!
//! With the default settings nothing is synced before it is acknowledged. The client is one loop
//! without callers to wake, and is connected to the leader of the stream.

use std::{collections::VecDeque, net::Ipv4Addr, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_transport::ByteStream;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::{Instant, timeout},
};

use super::{node::TOPIC, setup::RECORD, timing::eventually};
use crate::bench::{
    load::{LoadResults, WARM_UP},
    peer_tls::{self, PeerTls},
    process::Process,
    raft::reference::free_ports,
};

/// Time limit of a request that manages the stream. Servers without a leader do not answer.
const REQUEST_LIMIT: Duration = Duration::from_secs(2);

/// Difference to the default settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Default,
    Synced,
    Tls,
}

/// Running servers, killed on drop.
pub(super) struct JetStream {
    processes: Vec<Process>,
    /// Ports for clients. The name of a server is its index.
    ports: [u16; 3],
    tls: Option<PeerTls>,
    _dir: TempDir,
}

impl JetStream {
    /// Starts the servers with files below `parent`, and creates the stream.
    pub(super) async fn start(program: &Path, parent: &Path, mode: Mode) -> Result<Self> {
        let dir = tempfile::tempdir_in(parent)?;
        let ports = free_ports::<2>()?;
        let config = dir.path().join("nats.conf");
        let tls = (mode == Mode::Tls)
            .then(|| PeerTls::create(dir.path(), None))
            .transpose()?;
        let settings = match &tls {
            Some(PeerTls {
                authority, identity, ..
            }) => {
                let tls = format!(
                    "tls {{ cert_file: {identity:?}, key_file: {identity:?}, ca_file: {authority:?}, verify: true, timeout: 20 }}"
                );
                format!("{tls}\ncluster {{ {tls} }}")
            }
            None if mode == Mode::Synced => "jetstream { sync_interval: always }".to_owned(),
            None => "debug: false".to_owned(),
        };
        std::fs::write(&config, settings)?;
        let url = |port: u16| format!("nats://{}:{port}", Ipv4Addr::LOCALHOST);
        let mut processes = Vec::new();
        for (index, [client, route]) in ports.into_iter().enumerate() {
            let data = dir.path().join(index.to_string());
            let args = [
                ("config", config.display().to_string()),
                ("jetstream", true.to_string()),
                ("name", index.to_string()),
                ("store_dir", data.display().to_string()),
                ("addr", Ipv4Addr::LOCALHOST.to_string()),
                ("port", client.to_string()),
                ("cluster_name", TOPIC.to_owned()),
                ("cluster", url(route)),
                ("routes", ports.map(|[_, route]| url(route)).join(",")),
            ];
            let args = args.map(|(name, value)| format!("--{name}={value}"));
            processes.push(Process::start_program(
                program,
                &args,
                &data.with_extension("log"),
            )?);
        }
        let ports = ports.map(|[client, _]| client);
        let started = Self {
            processes,
            ports,
            tls,
            _dir: dir,
        };
        let stream = json!({"name": TOPIC, "subjects": [TOPIC], "storage": "file", "num_replicas": 3});
        eventually(async || started.manage("CREATE", &stream.to_string()).await).await?;
        Ok(started)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }

    /// Waits until both followers are current, and connects to the leader of the stream.
    pub(super) async fn connect(&self) -> Result<Connection> {
        eventually(async || {
            let info = self.manage("INFO", "").await?;
            let is_current =
                |index| info.pointer(&format!("/cluster/replicas/{index}/current")) == Some(&json!(true));
            ensure!(is_current(0) && is_current(1), "a follower is behind: {info}");
            let leader = info.pointer("/cluster/leader").and_then(Value::as_str);
            let index: usize = leader.context("the stream has no leader")?.parse()?;
            Connection::open(
                *self.ports.get(index).context("the leader is unknown")?,
                self.tls.as_ref(),
            )
            .await
        })
        .await
    }

    async fn manage(&self, verb: &str, body: &str) -> Result<Value> {
        let request = async {
            let mut connection = Connection::open(self.ports[0], self.tls.as_ref()).await?;
            let message = publication(&format!("$JS.API.STREAM.{verb}.{TOPIC}"), body.as_bytes());
            connection.stream.write_all(&message).await?;
            anyhow::Ok(serde_json::from_slice(connection.answer().await?)?)
        };
        timeout(REQUEST_LIMIT, request)
            .await
            .context("JetStream does not answer")?
    }
}

/// Version of the program, and whether it can sync each write, which began with 2.10.
pub(super) fn version(program: &Path) -> Result<(String, bool)> {
    let text = String::from_utf8(
        std::process::Command::new(program)
            .arg("--version")
            .output()?
            .stdout,
    )?;
    let version = text.trim().rsplit('v').next().unwrap_or_default().to_owned();
    let numbers: Vec<u32> = version
        .split('.')
        .map_while(|number| number.parse().ok())
        .collect();
    Ok((version, numbers >= vec![2, 10]))
}

/// Connection that has subscribed to its answers.
pub(super) struct Connection {
    stream: BufReader<Box<dyn ByteStream>>,
    line: String,
    body: Vec<u8>,
}

impl Connection {
    async fn open(port: u16, tls: Option<&PeerTls>) -> Result<Self> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        // The server greets with one line, and the handshake follows.
        while stream.read_u8().await? != b'\n' {}
        let mut stream = peer_tls::secure(stream, tls).await?;
        stream
            .write_all(b"CONNECT {\"verbose\":false}\r\nSUB answers 1\r\n")
            .await?;
        Ok(Self {
            stream: BufReader::with_capacity(256 << 10, stream),
            line: String::new(),
            body: Vec::new(),
        })
    }

    /// Keeps `in_flight` records unacknowledged for `duration`, after a warm-up like that of [`crate::bench::load`].
    pub(super) async fn load(mut self, in_flight: usize, duration: Duration) -> Result<LoadResults> {
        let message = publication(TOPIC, &RECORD);
        let messages = message.repeat(in_flight);
        let from = Instant::now() + duration / WARM_UP;
        let mut sent = VecDeque::new();
        let mut times = Vec::new();
        loop {
            let now = Instant::now();
            // Answers that have arrived together are replaced with one write.
            if now < from + duration && self.stream.buffer().is_empty() {
                let (due, _) = messages.split_at((in_flight - sent.len()) * message.len());
                sent.resize(in_flight, now);
                self.stream.write_all(due).await?;
                self.stream.flush().await?;
            }
            match sent.pop_front() {
                Some(start) => {
                    self.answer().await?;
                    times.extend((start >= from).then(|| start.elapsed()));
                }
                None if now < from + duration => self.next_line().await?,
                None => return Ok(LoadResults::new(times, duration)),
            }
        }
    }

    /// Body of the next answer, unless it is an error.
    async fn answer(&mut self) -> Result<&[u8]> {
        self.next_line().await?;
        while !self.line.starts_with("MSG ") {
            self.next_line().await?;
        }
        let size: usize = self.line.split_whitespace().next_back().unwrap_or("").parse()?;
        ensure!(size < 1 << 20, "JetStream announces an answer of {size} bytes");
        self.body.resize(size + "\r\n".len(), 0);
        self.stream.read_exact(&mut self.body).await?;
        let text = std::str::from_utf8(&self.body)?;
        ensure!(!text.contains("\"error\""), "JetStream refuses: {text}");
        Ok(&self.body)
    }

    async fn next_line(&mut self) -> Result<()> {
        self.line.clear();
        self.stream.read_line(&mut self.line).await?;
        match self.line.split_whitespace().next() {
            Some("PING") => Ok(self.stream.write_all(b"PONG\r\n").await?),
            Some("MSG" | "INFO") => Ok(()),
            _ => bail!("JetStream has ended the connection: {:?}", self.line),
        }
    }
}

/// Message that publishes `body` and asks for an answer.
fn publication(subject: &str, body: &[u8]) -> Vec<u8> {
    [
        format!("PUB {subject} answers {}\r\n", body.len()).as_bytes(),
        body,
        b"\r\n",
    ]
    .concat()
}
