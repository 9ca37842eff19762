//! ZooKeeper with three members, and a client for its protocol: frames in order over one session.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use bytes::{BufMut as _, BytesMut};
use futures_util::future::try_join_all;
use rivven_transport::{ByteStream, TaskGroup};
use tokio::time::sleep;
use xtask_support::program::in_path;

use crate::bench::{
    peer_tls::PeerTls,
    process::Process,
    raft::{
        reference::{Reference, System, free_ports},
        writes::{self, KEYS, VALUE_BYTES},
    },
    tcp,
};

/// Request types.
const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;

/// Session timeout in milliseconds.
const SESSION_MS: i32 = 30_000;

/// Interval of the writes of a second client.
const INTERVAL: Duration = Duration::from_millis(50);

/// Directory of an installed ZooKeeper.
pub(super) fn installed() -> Option<PathBuf> {
    let script = in_path("zkServer.sh").and_then(|script| script.canonicalize().ok());
    let unpacked = script.and_then(|script| Some(script.parent()?.parent()?.to_path_buf()));
    let debian = PathBuf::from("/usr/share/java");
    unpacked.or_else(|| debian.join("zookeeper.jar").is_file().then_some(debian))
}

/// Starts the members with files in `dir`. `jars` is the directory of ZooKeeper, or the one with its jar files.
pub(super) fn start(dir: &Path, jars: &Path, has_tls: bool) -> Result<Reference> {
    let java = in_path("java").context("ZooKeeper needs `java` in PATH")?;
    let host = Ipv4Addr::LOCALHOST;
    let ports = free_ports::<4>()?;
    let servers = (1..)
        .zip(ports)
        .map(|(id, [_, peer, election, _])| format!("server.{id}={host}:{peer}:{election}\n"));
    let servers = servers.collect::<String>();
    // TLS needs these, which the manifest of Debian's package lacks.
    let netty = ["codec", "resolver", "transport-native-unix-common"]
        .map(|jar| format!(":/usr/share/java/netty-{jar}.jar"));
    let classes = format!("{0}/*:{0}/lib/*{1}", jars.display(), netty.concat());
    let mut started = Reference {
        system: System::ZooKeeper,
        tls: has_tls.then(|| PeerTls::create(dir, None)).transpose()?,
        ..Reference::default()
    };
    for (id, [client, .., secure]) in (1..).zip(ports) {
        let data = dir.join(format!("zookeeper-{id}"));
        fs::create_dir(&data)?;
        fs::write(data.join("myid"), format!("{id}"))?;
        let config = data.join("zoo.cfg");
        // The settings of its sample file, on loopback, where all clients have one address.
        let text = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\nforceSync=yes\nadmin.enableServer=false\nmaxClientCnxns=0\ndataDir={}\n\
             clientPortAddress={host}\nclientPort={client}\n{servers}",
            data.display()
        );
        let tls = started.tls.as_ref().map(|tls| tls_settings(tls, secure));
        fs::write(&config, text + &tls.unwrap_or_default())?;
        started.plain_ports.insert(secure, client);
        // The memory limit of its start script.
        let args = [
            "-Xmx1000m",
            "-cp",
            &classes,
            "org.apache.zookeeper.server.quorum.QuorumPeerMain",
        ];
        let mut args = args.map(str::to_owned).to_vec();
        args.push(config.display().to_string());
        started.log = data.with_extension("log");
        let process = Process::start_program(&java, &args, &started.log)?;
        started.processes.push(process);
        started
            .members
            .push(SocketAddr::from((host, if has_tls { secure } else { client })));
    }
    Ok(started)
}

/// Only the server that is built on Netty speaks TLS to clients.
fn tls_settings(
    PeerTls {
        authority, identity, ..
    }: &PeerTls,
    port: u16,
) -> String {
    let of_side = |side| {
        format!(
            "{side}.keyStore.location={identity}\n{side}.keyStore.type=PEM\n{side}.trustStore.location={authority}\n\
             {side}.trustStore.type=PEM\n{side}.clientAuth=need\n{side}.protocol=TLSv1.3\n{side}.enabledProtocols=TLSv1.3\n\
             {side}.ciphersuites=TLS_AES_128_GCM_SHA256\n"
        )
    };
    format!(
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\nsslQuorum=true\n\
         secureClientPortAddress={}\nsecureClientPort={port}\n{}",
        Ipv4Addr::LOCALHOST,
        ["ssl", "ssl.quorum"].map(of_side).concat()
    )
}

/// Session. The requests have the frames of the TCP reference, and are answered in order.
#[derive(Clone)]
pub(super) struct Client(tcp::Client);

impl Client {
    /// Starts a session.
    pub(super) async fn with(stream: Box<dyn ByteStream>, tasks: &TaskGroup) -> Result<Self> {
        let client = tcp::Client::over(stream, tasks);
        let mut connect = BytesMut::new();
        // Version, last transaction seen, timeout, session (none), password, not read-only.
        connect.put_i32(0);
        connect.put_i64(0);
        connect.put_i32(SESSION_MS);
        connect.put_i64(0);
        put_buffer(&mut connect, &[0; 16])?;
        connect.put_u8(0);
        client.exchange(&connect).await?;
        Ok(Self(client))
    }

    /// Creates all keys.
    pub(super) async fn create_keys(&self) -> Result<()> {
        let create = |n| async move {
            let mut request = request(CREATE, &writes::key(n))?;
            // One access rule: all permissions for anyone. No flags: a persistent key.
            request.put_i32(1);
            request.put_i32(31);
            put_buffer(&mut request, b"world")?;
            put_buffer(&mut request, b"anyone")?;
            request.put_i32(0);
            let error = self.call(&request).await?;
            ensure!(error == 0, "ZooKeeper refused a key: {error}");
            Ok(())
        };
        try_join_all((0..KEYS).map(create)).await.map(drop)
    }

    /// Writes until the connection ends.
    pub(super) async fn write_at_intervals(self) -> Result<()> {
        let write = set_data(&writes::key(0))?;
        loop {
            self.call(&write).await?;
            sleep(INTERVAL).await;
        }
    }

    /// Writes a value, and waits for the answer.
    pub(super) async fn put(self, key: &str) -> Result<()> {
        let error = self.call(&set_data(key)?).await?;
        ensure!(error == 0, "ZooKeeper refused a write: {error}");
        Ok(())
    }

    /// Reads a value from the member of this session, without a watch.
    pub(super) async fn get(&self, key: &str) -> Result<()> {
        let mut request = head(GET_DATA, key)?;
        request.put_u8(0);
        let error = self.call(&request).await?;
        ensure!(error == 0, "ZooKeeper refused a read: {error}");
        Ok(())
    }

    /// Sends a request, and returns the error code of the answer; 0 is success.
    async fn call(&self, request: &[u8]) -> Result<i32> {
        let answer = self.0.exchange(request).await?;
        // After the number of the request and the transaction id.
        let code = answer.get(12..).and_then(|rest| rest.first_chunk());
        Ok(i32::from_be_bytes(*code.context("a short answer of ZooKeeper")?))
    }
}

fn set_data(key: &str) -> Result<BytesMut> {
    let mut request = request(SET_DATA, key)?;
    // Any version of the value.
    request.put_i32(-1);
    Ok(request)
}

/// Beginning of a request: its number, type and key. Answers have the order of the requests, so all have the same number.
fn head(kind: i32, key: &str) -> Result<BytesMut> {
    let mut request = BytesMut::with_capacity(VALUE_BYTES + 64);
    request.put_i32(1);
    request.put_i32(kind);
    put_buffer(&mut request, format!("/{key}").as_bytes())?;
    Ok(request)
}

/// The same, and the value.
fn request(kind: i32, key: &str) -> Result<BytesMut> {
    let mut request = head(kind, key)?;
    put_buffer(&mut request, &[7; VALUE_BYTES])?;
    Ok(request)
}

fn put_buffer(to: &mut BytesMut, bytes: &[u8]) -> Result<()> {
    to.put_i32(i32::try_from(bytes.len())?);
    to.put_slice(bytes);
    Ok(())
}
