//! Real HAProxy on a host of its own, with the file `docs/operating/haproxy.cfg`.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
};

use anyhow::{Result, ensure};
use xtask_support::program::{self, packages};

use crate::cluster_test::{context::Context, hosts::Lasting};

/// Port at which the shipped file checks the nodes.
const HEALTH_PORT: u16 = 9641;

/// Running HAProxy. Dropping it kills it.
#[derive(Debug)]
pub(super) struct Haproxy {
    pub(super) address: SocketAddr,
    _server: Lasting,
}

impl Haproxy {
    /// Adds the host, and starts HAProxy on it. The nodes must not have started yet.
    pub(super) fn start(context: &Context<'_>, node_port: u16) -> Result<Self> {
        ensure!(
            context.harness.ids().len() == 3,
            "haproxy.cfg lists three nodes; omit --nodes"
        );
        let host = context.network()?.add_host("haproxy")?;
        for node in context.harness.ids() {
            context.harness.configure(node, |config| {
                config.admin.health_address = (Ipv4Addr::UNSPECIFIED, HEALTH_PORT).into();
                Ok(())
            })?;
            let address = context.host(node)?.ipv4_address(node_port)?;
            context
                .network()?
                .set_alias(&format!("node{node}"), &[address.ip()])?;
        }
        let installed = program::target_directory(context.root)?.join("haproxy");
        packages::unpack(&installed, &[], &packages::HAPROXY)?;
        let dir = context.harness.dir().join("haproxy");
        fs::create_dir(&dir)?;
        fs::copy(
            context.root.join("docs/operating/haproxy.cfg"),
            dir.join("haproxy.cfg"),
        )?;
        let line = "env LD_LIBRARY_PATH=\"$0/lib:$0/lib/$(uname -m)-linux-gnu\" \"$0/sbin/haproxy\" -db -f haproxy.cfg \
                    >haproxy.log 2>&1";
        Ok(Self {
            address: host.ipv4_address(node_port)?,
            _server: host.serve(&dir, line, &installed.join("debian/usr"))?,
        })
    }
}
