//! etcd with three members, and a client for it.

mod client;
mod encoding;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Result;

pub(in crate::bench) use self::{
    client::{Client, Stream},
    encoding::{Fields, Message},
};
use super::{
    reference::{Reference, System, free_ports},
    tasks::OwnedTasks,
    tls::PeerTls,
};
use crate::bench::process::Process;

/// Whether `program` can serve HTTP at a port of its own, which [`start`] asks of it with TLS.
pub(in crate::bench) fn has_http_port(program: &Path) -> bool {
    let mut version = Command::new(program);
    version.args(["--listen-client-http-urls=http://127.0.0.1:0", "--version"]);
    version.output().is_ok_and(|output| output.status.success())
}

/// Starts the members with files in `dir`.
pub(in crate::bench) fn start(dir: &Path, program: &Path, has_tls: bool) -> Result<Reference> {
    let ports = free_ports::<3>()?;
    let founders = (1..).zip(ports);
    let cluster: Vec<_> = founders
        .map(|(id, [_, peer, _])| format!("{id}={}", url(peer, has_tls)))
        .collect();
    let mut started = Reference {
        system: System::Etcd,
        tls: has_tls.then(|| PeerTls::create(dir, Some(b"h2"))).transpose()?,
        ..Reference::default()
    };
    for ports in ports {
        start_member(&mut started, dir, program, ports, &cluster, "new")?;
    }
    Ok(started)
}

/// Asks `leader` to add a member, and starts that member.
pub(in crate::bench) async fn join(
    started: &mut Reference,
    dir: &Path,
    program: &Path,
    leader: SocketAddr,
) -> Result<()> {
    let [ports, ..] = free_ports::<3>()?;
    let [_, peer, _] = ports;
    let own_url = url(peer, started.tls.is_some());
    let tasks = OwnedTasks::current();
    let stream = started.connect(leader).await?;
    let client = Client::with(stream, &tasks.0).await?;
    let add = Message::default().bytes(1, &own_url);
    let added = client.ask("etcdserverpb.Cluster/MemberAdd", add).await?;
    let mut cluster = vec![format!("{}={own_url}", started.members.len() + 1)];
    // Field 3 has the members, each with its name in field 2 and its address in field 3. The new one has no name yet.
    for member in added.all_bytes(3) {
        let member = Fields::parse(member)?;
        let name = String::from_utf8(member.bytes(2).to_vec())?;
        let address = String::from_utf8(member.bytes(3).to_vec())?;
        if !name.is_empty() {
            cluster.push(format!("{name}={address}"));
        }
    }
    start_member(started, dir, program, ports, &cluster, "existing")
}

/// Directory with the data of a member. Members are numbered from 1.
pub(in crate::bench) fn data_dir(dir: &Path, id: usize) -> PathBuf {
    dir.join(format!("etcd-{id}"))
}

pub(in crate::bench) fn url(port: u16, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    format!("{scheme}://{}:{port}", Ipv4Addr::LOCALHOST)
}

/// Starts the next member of `cluster`, whose `state` is `new` or `existing`.
fn start_member(
    started: &mut Reference,
    dir: &Path,
    program: &Path,
    [client, peer, http]: [u16; 3],
    cluster: &[String],
    state: &str,
) -> Result<()> {
    let id = started.members.len() + 1;
    let has_tls = started.tls.is_some();
    let data = data_dir(dir, id);
    let args = [
        ("name", id.to_string()),
        ("data-dir", data.display().to_string()),
        ("listen-client-urls", url(client, has_tls)),
        ("advertise-client-urls", url(client, has_tls)),
        ("listen-peer-urls", url(peer, has_tls)),
        ("initial-advertise-peer-urls", url(peer, has_tls)),
        ("initial-cluster", cluster.join(",")),
        ("initial-cluster-state", state.to_owned()),
        // The default of 2 GB is too little for 1 GB of values.
        ("quota-backend-bytes", "8000000000".to_owned()),
        // By default, etcd adds no member in the first 5 s after a start.
        ("strict-reconfig-check", "false".to_owned()),
    ];
    let mut args = args.map(|(name, value)| format!("--{name}={value}")).to_vec();
    if let Some(PeerTls {
        authority, identity, ..
    }) = &started.tls
    {
        for side in ["", "peer-"] {
            args.push(format!("--{side}cert-file={identity}"));
            args.push(format!("--{side}key-file={identity}"));
            args.push(format!("--{side}trusted-ca-file={authority}"));
            args.push(format!("--{side}client-cert-auth"));
        }
        // Without a port of its own for HTTP, etcd serves gRPC over TLS through a slower server.
        args.push(format!("--listen-client-http-urls={}", url(http, false)));
        started.plain_ports.insert(client, http);
    }
    started.log = data.with_extension("log");
    let process = Process::start_program(program, &args, &started.log)?;
    started.processes.push(process);
    started
        .members
        .push(SocketAddr::from((Ipv4Addr::LOCALHOST, client)));
    Ok(())
}
