//! Faults of hosts and of the network between them.
//!
//! Packets are dropped at the switch, so neither side gets an error.

use std::net::IpAddr;

use super::{Host, Network, namespaces::command};

/// Hardware address that no host has. The switch forwards such packets, and every host ignores them.
const UNUSED_MAC: &str = "02:00:00:00:00:00";

impl Network {
    /// Disconnects `host` in both directions.
    pub fn unplug(&self, host: &Host) -> anyhow::Result<()> {
        self.switch(&format!("ip link set {} down", host.port()))
            .map(drop)
    }

    /// Connects `host` again.
    pub fn plug_in(&self, host: &Host) -> anyhow::Result<()> {
        self.switch(&format!("ip link set {} up", host.port())).map(drop)
    }

    /// Stops the switch until `end` completes.
    pub async fn outage(&self, end: impl Future<Output = ()>) -> anyhow::Result<()> {
        self.switch("ip link set bridge down")?;
        end.await;
        self.switch("ip link set bridge up").map(drop)
    }

    /// Drops all packets from `from` to `to`. The other direction still works.
    pub fn cut(&self, from: &Host, to: &Host) -> anyhow::Result<()> {
        for address in to.addresses() {
            from.run(&format!(
                "ip neigh replace {address} dev eth0 lladdr {UNUSED_MAC} nud permanent"
            ))?;
        }
        Ok(())
    }

    /// Ends the cut from `from` to `to`.
    pub fn mend(&self, from: &Host, to: &Host) -> anyhow::Result<()> {
        for address in to.addresses() {
            from.run(&format!("ip neigh del {address} dev eth0"))?;
        }
        Ok(())
    }

    /// Drops `percent` of the packets from and to `host`, at random.
    pub fn lose(&self, host: &Host, percent: u32) -> anyhow::Result<()> {
        self.lose_at_port(host, percent, &["ingress", "egress"])
    }

    /// Drops `percent` of the packets to `host`.
    pub fn lose_inbound(&self, host: &Host, percent: u32) -> anyhow::Result<()> {
        self.lose_at_port(host, percent, &["egress"])
    }

    fn lose_at_port(&self, host: &Host, percent: u32, directions: &[&str]) -> anyhow::Result<()> {
        // Program for the kernel's packet filter: a random number below the threshold drops the packet (2), others
        // pass it (-1).
        let threshold = u32::MAX / 100 * percent;
        let program = format!("4,32 0 0 4294963256,53 1 0 {threshold},6 0 0 2,6 0 0 4294967295");
        let port = host.port();
        self.switch(&format!("tc qdisc add dev {port} clsact"))?;
        for direction in directions {
            let filter = format!("tc filter add dev {port} {direction} bpf da bytecode");
            self.0.switch.run(command(&filter).arg(&program))?;
        }
        Ok(())
    }

    /// Ends [`Self::lose`] or [`Self::lose_inbound`].
    pub fn stop_losing(&self, host: &Host) -> anyhow::Result<()> {
        self.switch(&format!("tc qdisc del dev {} clsact", host.port()))
            .map(drop)
    }

    /// Drops packets from and to `host` that are longer than `bytes`, without an error message, like a badly
    /// configured tunnel.
    pub fn limit_packets(&self, host: &Host, bytes: u32) -> anyhow::Result<()> {
        self.switch(&format!("ip link set {} mtu {bytes}", host.port()))
            .map(drop)
    }

    /// Delays packets to `host` by `milliseconds`. Needs the queueing discipline `netem`.
    pub fn delay(&self, host: &Host, milliseconds: u32) -> anyhow::Result<()> {
        let port = host.port();
        self.switch(&format!(
            "tc qdisc replace dev {port} root netem delay {milliseconds}ms"
        ))
        .map(drop)
    }

    /// Gives `host` new addresses under the same name.
    pub fn readdress(&self, host: &Host) -> anyhow::Result<()> {
        host.set_addresses(&self.fresh_addresses())?;
        self.announce()
    }

    /// Swaps the addresses of two hosts, which keep their names.
    pub fn swap_addresses(&self, one: &Host, other: &Host) -> anyhow::Result<()> {
        let first = one.addresses();
        let second = other.addresses();
        one.set_addresses(&[])?;
        other.set_addresses(&first)?;
        one.set_addresses(&second)?;
        self.announce()
    }

    /// Removes the addresses of one family from every host.
    pub fn drop_family(&self, dropped: fn(&IpAddr) -> bool) -> anyhow::Result<()> {
        for host in self.hosts() {
            let mut addresses = host.addresses();
            addresses.retain(|address| !dropped(address));
            host.set_addresses(&addresses)?;
        }
        self.write_names()
    }

    /// Updates the neighbour tables and the names of every host.
    fn announce(&self) -> anyhow::Result<()> {
        for host in self.hosts() {
            host.run("ip neigh flush dev eth0")?;
        }
        self.write_names()
    }
}
