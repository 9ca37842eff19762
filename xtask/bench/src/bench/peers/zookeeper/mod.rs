//! ZooKeeper with three members, and a client for it.

mod client;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xtask_support::program::in_path;

pub(in crate::bench) use self::client::Client;
use self::client::SESSION_MS;
use super::{
    reference::{Reference, System, free_ports},
    tls::PeerTls,
};
use crate::bench::process::Process;

/// Memory limit of ZooKeeper's start script.
pub(in crate::bench) const DEFAULT_HEAP_MB: u32 = 1_000;

/// Directory of an installed ZooKeeper.
pub(in crate::bench) fn installed() -> Option<PathBuf> {
    let script = in_path("zkServer.sh").and_then(|script| script.canonicalize().ok());
    let unpacked = script.and_then(|script| Some(script.parent()?.parent()?.to_path_buf()));
    let debian = PathBuf::from("/usr/share/java");
    unpacked.or_else(|| debian.join("zookeeper.jar").is_file().then_some(debian))
}

/// Starts the members with files in `dir`. `jars` is the directory of ZooKeeper, or the one with its jar files.
pub(in crate::bench) fn start(dir: &Path, jars: &Path, has_tls: bool, heap_mb: u32) -> Result<Reference> {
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
             maxSessionTimeout={SESSION_MS}\nclientPortAddress={host}\nclientPort={client}\n{servers}",
            data.display()
        );
        let tls = started.tls.as_ref().map(|tls| tls_settings(tls, secure));
        fs::write(&config, text + &tls.unwrap_or_default())?;
        started.plain_ports.insert(secure, client);
        let heap = format!("-Xmx{heap_mb}m");
        let args = [
            heap.as_str(),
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
