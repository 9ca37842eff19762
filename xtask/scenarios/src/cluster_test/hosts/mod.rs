//! Simulated hosts on one machine, each with its own network, addresses, names and disk.
//!
//! They are made with Linux commands and have no persistent names: namespaces, mounts and loop devices are removed
//! with the last process that uses them, however it ends.

mod capability;
mod disk;
mod faults;
mod host;
mod lasting;
mod links;
mod names;
mod namespaces;
mod system;
mod uptime;

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU8, Ordering},
    },
};

use anyhow::Context as _;
use rivven_node::harness::{Machine, Machines};
use tempfile::TempDir;

pub(super) use self::capability::Capability;
use self::namespaces::{Namespaces, command, run};
pub use self::{
    host::Host,
    lasting::Lasting,
    links::{DelayLine, require_link_programs},
    uptime::Uptime,
};

/// Usual size of a disk, which a scenario fills quickly.
pub(super) const DISK_MB: u64 = 448;

/// Last byte of the first host's addresses.
const FIRST: u8 = 11;

/// Moves this process to a mount namespace in which it can create hosts, and determines its capabilities. Must be
/// called before any thread is started.
///
/// Also returns the error that prevents further capabilities.
pub(super) fn prepare() -> (Capability, Option<anyhow::Error>) {
    if let Err(reason) = namespaces::enter_own_mounts() {
        return (Capability::Loopback, Some(reason));
    }
    let attempt = |capability| Network::new(capability, DISK_MB)?.add_host("trial").map(drop);
    let Err(reason) = attempt(Capability::Disks) else {
        return (Capability::Disks, None);
    };
    match attempt(Capability::Hosts) {
        Ok(()) => (Capability::Hosts, Some(reason)),
        Err(reason) => (Capability::Loopback, Some(reason)),
    }
}

/// Moves this process to namespaces in which it can create hosts, and in which no other process uses loopback. Must be
/// called before any thread is started.
pub fn isolate() -> anyhow::Result<()> {
    namespaces::enter_own_mounts()?;
    // The new network is of no use without this program.
    run(&mut command("ip link show lo"))?;
    system::own_mounts_and_network().context("cannot make a network namespace")?;
    run(&mut command("ip link set lo up")).map(drop)
}

/// Simulated network: hosts that are connected by a switch.
#[derive(Clone, Debug)]
pub struct Network(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    capability: Capability,
    /// Size of the disk of each host.
    disk_mb: u64,
    switch: Namespaces,
    hosts: Mutex<Vec<Arc<Host>>>,
    /// Additional names, with their addresses.
    aliases: Mutex<Vec<(String, IpAddr)>>,
    /// Last byte of the next new addresses.
    numbers: AtomicU8,
    /// Files of the hosts. Removed after the disks that are mounted in it.
    dir: TempDir,
}

impl Network {
    /// Creates a network without hosts.
    pub(super) fn new(capability: Capability, disk_mb: u64) -> anyhow::Result<Self> {
        let network = Self(Arc::new(Inner {
            capability,
            disk_mb,
            switch: Namespaces::new()?,
            hosts: Mutex::default(),
            aliases: Mutex::default(),
            numbers: AtomicU8::new(FIRST),
            dir: tempfile::Builder::new().prefix("rivven-hosts-").tempdir()?,
        }));
        network.switch("ip link add bridge type bridge")?;
        network.switch("ip link set bridge up")?;
        Ok(network)
    }

    /// Creates a network whose hosts have file systems in memory, which need no privileges.
    pub fn in_memory(disk_mb: u64) -> anyhow::Result<Self> {
        Self::new(Capability::Hosts, disk_mb)
    }

    /// Runs a command in the namespace of the switch.
    fn switch(&self, line: &str) -> anyhow::Result<String> {
        self.0.switch.run(&mut command(line))
    }

    /// Adds a host, connects it, and makes its name known to all hosts.
    pub fn add_host(&self, name: &str) -> anyhow::Result<Arc<Host>> {
        let port = format!("port{}", self.hosts().len());
        let home = self.0.dir.path().join(name);
        fs::create_dir(&home)?;
        let disk = disk::Disk::new(&home, self.0.capability, self.0.disk_mb)?;
        let host = Arc::new(Host::new(name, port.clone(), &home, disk)?);
        self.switch(&format!(
            "ip link add {port} type veth peer name eth0 netns {}",
            host.network()
        ))?;
        self.switch(&format!("ip link set {port} master bridge up"))?;
        host.run("ip link set eth0 up")?;
        host.set_addresses(&self.fresh_addresses())?;
        self.lock().push(Arc::clone(&host));
        self.write_names()?;
        Ok(host)
    }

    /// New addresses, one of each family. Both ranges are for private use (RFC 1918, RFC 4193).
    fn fresh_addresses(&self) -> [IpAddr; 2] {
        let number = self.0.numbers.fetch_add(1, Ordering::Relaxed);
        [
            Ipv4Addr::new(10, 90, 0, number).into(),
            Ipv6Addr::new(0xfd90, 0, 0, 0, 0, 0, 0, number.into()).into(),
        ]
    }

    /// All hosts, in the order in which they were added.
    pub fn hosts(&self) -> Vec<Arc<Host>> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Host>>> {
        self.0.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn aliases(&self) -> MutexGuard<'_, Vec<(String, IpAddr)>> {
        self.0.aliases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Copies the data of every node to the directory below `dir` that has the name of its host.
    pub(super) fn save_data(&self, dir: &Path) -> anyhow::Result<()> {
        for host in self.hosts() {
            let data = host.disk.path().join("data");
            if data.is_dir() {
                run(command("cp -r").arg(data).arg(dir.join(host.name())))?;
            }
        }
        Ok(())
    }

    /// Host called `name`.
    pub fn host(&self, name: &str) -> anyhow::Result<Arc<Host>> {
        let host = self.hosts().into_iter().find(|host| host.name() == name);
        host.with_context(|| format!("there is no host {name}"))
    }
}

impl Machines for Network {
    fn add(&mut self, name: &str, _home: &Path) -> anyhow::Result<Arc<dyn Machine>> {
        Ok(self.add_host(name)?)
    }
}
