//! Faults of the link between a host and the switch: delay, reordering, little bandwidth, and a firewall that rejects.

use std::{
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use rivven_node::harness::until;
use xtask_support::program::in_path;

use super::{Host, Lasting, Network, namespaces::command};

/// Programs that these faults need, with their Debian packages.
const PROGRAMS: [(&str, &str); 3] = [
    ("nft", "nftables"),
    ("vde_switch", "vde-switch"),
    ("wirefilter", "vde-wirefilter"),
];

/// Time limit for the programs of a delay line to open their interfaces.
const START_LIMIT: Duration = Duration::from_secs(10);

/// Fails with the packages to install if a program for faults of links is missing.
pub fn require_link_programs() -> anyhow::Result<()> {
    let missing = PROGRAMS.iter().filter(|(program, _)| in_path(program).is_none());
    let packages: Vec<&str> = missing.map(|(_, package)| *package).collect();
    anyhow::ensure!(
        packages.is_empty(),
        "programs that disturb links are missing; on Debian: apt-get install {}",
        packages.join(" ")
    );
    Ok(())
}

/// Delay between a host and the switch, in each direction, until it is dropped.
///
/// Many kernels lack `netem`, so packets pass through VDE's `wirefilter`: from the host's port over a bridge of its own
/// and a tap interface into that program, and over a second tap interface to the switch.
#[derive(Debug)]
pub struct DelayLine {
    network: Network,
    host: Arc<Host>,
    /// Each program ends when its standard input is closed, also if this process is killed.
    programs: Vec<Child>,
}

impl Network {
    /// Delays every packet from and to `host` by `delay_ms`, plus or minus `jitter_ms` at random, which reorders them.
    pub async fn delay_line(
        &self,
        host: Arc<Host>,
        delay_ms: u32,
        jitter_ms: u32,
    ) -> anyhow::Result<DelayLine> {
        let port = host.port().to_owned();
        let socket = host.home().join("delay-line").display().to_string();
        let mut line = DelayLine {
            network: self.clone(),
            host,
            programs: Vec::new(),
        };
        self.switch(&format!("ip link add {port}br up type bridge"))?;
        for (tap, bridge) in [("in", format!("{port}br")), ("out", "bridge".into())] {
            self.switch(&format!("ip tuntap add {port}{tap} mode tap"))?;
            self.switch(&format!("ip link set {port}{tap} master {bridge} up"))?;
        }
        let hub = format!("vde_switch --hub --tap {port}in --sock {socket}");
        line.start(&hub, "in").await?;
        let delay = match jitter_ms {
            0 => delay_ms.to_string(),
            _ => format!("{delay_ms}+{jitter_ms} --nofifo"),
        };
        let filter = format!("wirefilter -v {socket}:tap://{port}out -d {delay}");
        line.start(&filter, "out").await?;
        self.switch(&format!("ip link set {port} master {port}br"))?;
        Ok(line)
    }

    /// Limits each direction between `host` and the switch to `kbit` per second, with a queue of 100 ms.
    pub fn throttle(&self, host: &Host, kbit: u32) -> anyhow::Result<()> {
        let limit = format!("tbf rate {kbit}kbit burst 16k latency 100ms");
        self.shape(host, &limit, &limit)
    }

    /// The same for the direction to `host` alone.
    pub fn throttle_inbound(&self, host: &Host, kbit: u32) -> anyhow::Result<()> {
        self.shape(
            host,
            &format!("tbf rate {kbit}kbit burst 16k latency 100ms"),
            "pfifo limit 1000",
        )
    }

    /// Limits the direction to `host`, with a queue of two packets.
    pub fn police(&self, host: &Host, kbit: u32) -> anyhow::Result<()> {
        // This queue would drop a batch of packets as a whole.
        self.split_batches()?;
        let limit = format!("tbf rate {kbit}kbit burst 32k limit 3200");
        self.shape(host, &limit, "pfifo limit 1000")
    }

    /// Makes all hosts send single packets from now on, as a network card does. A virtual link passes a batch of
    /// packets in one piece.
    fn split_batches(&self) -> anyhow::Result<()> {
        for sender in self.hosts() {
            sender.run("ip link set eth0 gso_max_segs 1")?;
        }
        Ok(())
    }

    fn shape(&self, host: &Host, inbound: &str, outbound: &str) -> anyhow::Result<()> {
        self.switch(&format!("tc qdisc add dev {} root {inbound}", host.port()))?;
        host.run(&format!("tc qdisc add dev eth0 root {outbound}"))
            .map(drop)
    }

    /// Ends [`Self::throttle`] and the like.
    pub fn unthrottle(&self, host: &Host) -> anyhow::Result<()> {
        self.switch(&format!("tc qdisc del dev {} root", host.port()))?;
        host.run("tc qdisc del dev eth0 root").map(drop)
    }

    /// Takes `host` off the switch for `outage_s` seconds, puts it back for as long, and repeats that.
    pub fn flap(&self, host: &Host, outage_s: f32) -> anyhow::Result<Lasting> {
        let commands = ("ip link set $0 nomaster", "ip link set $0 master bridge");
        let spawn = |shell: &mut Command| self.0.switch.inside(|| shell.spawn());
        Lasting::start(commands, Some((outage_s, outage_s)), host.port(), spawn)
    }

    /// Sets the MTU of `host` and of the routes to it, as a tunnel does, or restores them.
    pub fn set_mtu(&self, host: &Host, mtu: Option<u32>) -> anyhow::Result<()> {
        // A batch of packets would pass a link whatever its MTU.
        self.split_batches()?;
        host.run(&format!("ip link set eth0 mtu {}", mtu.unwrap_or(1_500)))?;
        let addresses = host.addresses();
        for other in self.hosts().iter().filter(|other| other.port() != host.port()) {
            for address in addresses.iter().filter(|address| address.is_ipv4()) {
                other.run(&mtu.map_or_else(
                    || format!("ip route del {address}"),
                    |mtu| format!("ip route add {address} dev eth0 mtu {mtu}"),
                ))?;
            }
        }
        // An interface below 1,280 bytes loses its IPv6 addresses.
        mtu.map_or_else(|| host.set_addresses(&addresses), |_| Ok(()))
    }
}

impl Host {
    /// Answers every packet from another host with "port unreachable", as if no process listened.
    pub fn reject_all(&self) -> anyhow::Result<()> {
        let rules = "table inet fault { chain input { type filter hook input priority 0; \
                     iifname eth0 meta l4proto { tcp, udp } reject; }; }";
        self.output(command("nft").arg(rules)).map(drop)
    }

    /// Ends [`Self::reject_all`].
    pub fn accept_all(&self) -> anyhow::Result<()> {
        self.run("nft delete table inet fault").map(drop)
    }

    /// Refuses every TCP connection that this host opens to `port`.
    pub fn reject_outgoing_tcp(&self, port: u16) -> anyhow::Result<()> {
        let rules = format!(
            "table inet firewall {{ chain output {{ type filter hook output priority 0; \
             tcp dport {port} reject with tcp reset; }}; }}"
        );
        self.output(command("nft").arg(rules)).map(drop)
    }
}

impl DelayLine {
    /// Starts a program on the switch, and waits until it has opened the tap interface with the suffix `tap`.
    async fn start(&mut self, line: &str, tap: &str) -> anyhow::Result<()> {
        let mut program = command(line);
        program
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let started = self.network.0.switch.inside(|| program.spawn());
        self.programs
            .push(started.with_context(|| format!("cannot run `{line}`"))?);
        let show = format!("ip link show {}{tap}", self.host.port());
        until(&format!("`{line}` has started"), START_LIMIT, || async {
            let link = self.network.switch(&show).map_err(|error| error.to_string())?;
            link.contains("LOWER_UP").then_some(()).ok_or(link)
        })
        .await
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        // Interfaces that remain end with the namespace of the switch.
        let port = self.host.port();
        let _ = self.network.switch(&format!("ip link set {port} master bridge"));
        for program in &mut self.programs {
            let _ = program.kill();
            let _ = program.wait();
        }
        for suffix in ["in", "out", "br"] {
            let _ = self.network.switch(&format!("ip link del {port}{suffix}"));
        }
        let _ = std::fs::remove_dir_all(self.host.home().join("delay-line"));
    }
}
