//! Simulated host with its own namespaces, addresses, names and disk.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{Mutex, PoisonError},
};

use rivven_cluster::{ClusterConfig, PeerAddr};
use rivven_node::harness::Machine;
use tokio::net::TcpSocket;

use super::{
    Lasting,
    disk::Disk,
    namespaces::{Namespaces, command},
};

/// Simulated host. A process on it sees a separate machine.
#[derive(Debug)]
pub struct Host {
    name: String,
    /// Name of the switch port that the host is connected to.
    port: String,
    quic: PeerAddr,
    gossip: PeerAddr,
    addresses: Mutex<Vec<IpAddr>>,
    /// File with the offset of the host's clock, once that was set.
    clock: PathBuf,
    namespaces: Namespaces,
    /// Files that are mounted as `/etc/hosts` and `/etc/resolv.conf`.
    names: PathBuf,
    resolver: PathBuf,
    /// Data disk.
    pub disk: Disk,
}

impl Host {
    /// Creates a host without a network, with its files in `home`.
    pub(super) fn new(name: &str, port: String, home: &Path, disk: Disk) -> anyhow::Result<Self> {
        let host = Self {
            name: name.to_owned(),
            port,
            quic: format!("{name}:9093").parse()?,
            gossip: format!("{name}:7946").parse()?,
            addresses: Mutex::default(),
            clock: home.join("clock"),
            namespaces: Namespaces::new()?,
            names: home.join("hosts"),
            resolver: home.join("resolv.conf"),
            disk,
        };
        host.write_names("")?;
        host.write_resolver("")?;
        // Later mounts of this process are visible on the host; mounts of the host stay private to it.
        host.run("mount --make-rslave /")?;
        let namespaces = &host.namespaces;
        namespaces.run(command("mount --bind").arg(&host.names).arg("/etc/hosts"))?;
        namespaces.run(
            command("mount --bind")
                .arg(&host.resolver)
                .arg("/etc/resolv.conf"),
        )?;
        host.run("ip link set lo up")?;
        Ok(host)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Directory with the files of the host.
    pub(super) fn home(&self) -> &Path {
        self.names.parent().unwrap_or(Path::new("."))
    }

    pub(super) fn port(&self) -> &str {
        &self.port
    }

    /// `port` at the first IPv4 address of the host.
    pub fn ipv4_address(&self, port: u16) -> io::Result<SocketAddr> {
        let ip = self.addresses().into_iter().find(IpAddr::is_ipv4);
        let ip = ip.ok_or_else(|| io::Error::other("a host has no IPv4 address"))?;
        Ok((ip, port).into())
    }

    /// Addresses of the host in the simulated network.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Replaces the addresses of the host.
    pub(super) fn set_addresses(&self, addresses: &[IpAddr]) -> anyhow::Result<()> {
        self.run("ip addr flush dev eth0 scope global")?;
        for address in addresses {
            // Duplicate address detection would take a second, and addresses are unique here.
            let rest = if address.is_ipv4() { "/24" } else { "/64 nodad" };
            self.run(&format!("ip addr add dev eth0 {address}{rest}"))?;
        }
        *self.addresses.lock().unwrap_or_else(PoisonError::into_inner) = addresses.to_vec();
        Ok(())
    }

    /// Sets the offset of the clock in seconds, negative for a slow one.
    ///
    /// Programs that were started after the first call follow within a second; earlier ones keep the true time.
    pub fn set_clock(&self, seconds: i64) -> io::Result<()> {
        let new = self.clock.with_extension("new");
        fs::write(&new, format!("{seconds:+}\n"))?;
        fs::rename(new, &self.clock)
    }

    /// Runs a command on the host, and returns its output.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.namespaces.run(&mut command(line))
    }

    /// Runs a command like [`Self::run`], with arguments that may contain spaces.
    pub fn output(&self, command: &mut Command) -> anyhow::Result<String> {
        self.namespaces.run(command)
    }

    /// Starts a server in `dir` with the shell command `line`, in which `$0` is `program`. Dropping the result kills it.
    pub fn serve(&self, dir: &Path, line: &str, program: &Path) -> anyhow::Result<Lasting> {
        let commands = (&*format!("{{ exec {line} & }}"), "kill -9 $!");
        Lasting::start(commands, None, program, |shell| {
            self.spawn(shell.current_dir(dir))
        })
    }

    /// Runs `work` on a new thread of the host. Sockets and threads that it creates stay on the host.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        self.namespaces.inside(work)
    }

    /// Network namespace of the host, as an argument of `ip link`.
    pub(super) fn network(&self) -> String {
        self.namespaces.network_path()
    }

    /// Replaces the contents of the host's `/etc/hosts`.
    pub(super) fn write_names(&self, text: &str) -> io::Result<()> {
        fs::write(&self.names, text)
    }

    /// Replaces the contents of the host's `/etc/resolv.conf`.
    pub(super) fn write_resolver(&self, text: &str) -> io::Result<()> {
        fs::write(&self.resolver, text)
    }
}

impl Machine for Host {
    fn quic(&self) -> PeerAddr {
        self.quic.clone()
    }

    fn gossip(&self) -> PeerAddr {
        self.gossip.clone()
    }

    /// Keeps the default ports and addresses, as most users do.
    fn configure(&self, config: &mut ClusterConfig) {
        config.data_dir = Some(self.disk.path().join("data"));
        // All hosts have the same list of peers, which includes the host itself.
        config.raft.peers.push(self.quic());
        config.raft.peers.sort();
        config.gossip.known_peers.clear();
    }

    fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        if self.clock.exists() {
            command
                .env("LD_PRELOAD", xtask_support::program::libfaketime()?)
                .env("FAKETIME_TIMESTAMP_FILE", &self.clock)
                .env("FAKETIME_CACHE_DURATION", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        self.namespaces.inside(|| command.spawn())
    }

    fn socket(&self, address: SocketAddr) -> io::Result<TcpSocket> {
        self.namespaces.inside(|| match address {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        })
    }
}
