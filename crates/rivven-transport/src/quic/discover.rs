//! Discovery of the node at an address.

use std::{net::SocketAddr, sync::Arc};

use futures_util::future::join_all;
use quinn::VarInt;
use rivven_transport_rpc::PeerIdentity;
use rivven_types::PeerAddr;
use tokio::time::Instant;

use super::{
    connect::{first_of, resolve},
    dial::{
        adopt,
        carriers::{self, Callee},
    },
    hello::Purpose,
    peer::Peer,
    port_probe::is_port_closed,
    route::DialError,
    shared::Shared,
};
use crate::limits::{DIAL_TIMEOUT, OWN_NAME_TIMEOUT};

/// Returns the identity of the node at `addr`. If a host name has several addresses, the first node that
/// answers wins.
///
/// A client calls the node next, so it keeps the connection. That saves two round trips.
pub(super) async fn discover(
    shared: &Arc<Shared>,
    addr: &PeerAddr,
    deadline: Instant,
) -> Result<PeerIdentity, DialError> {
    let remotes = resolve(shared, addr, deadline).await?;
    let until = deadline.min(Instant::now() + DIAL_TIMEOUT);
    let purpose = if shared.is_member() {
        Purpose::Discover
    } else {
        Purpose::Main
    };
    first_of(remotes, until, |remote| {
        ask(shared, addr, remote, purpose, (until, deadline))
    })
    .await
}

/// Returns the identity of the node at every IP address of `addr`. Several addresses are returned
/// individually.
pub(super) async fn discover_all(
    shared: &Arc<Shared>,
    addr: &PeerAddr,
    deadline: Instant,
) -> Result<Vec<(PeerAddr, Result<PeerIdentity, DialError>)>, DialError> {
    let remotes = resolve(shared, addr, deadline).await?;
    let until = deadline.min(Instant::now() + DIAL_TIMEOUT);
    let is_one = remotes.len() == 1;
    let asked = remotes.into_iter().map(|remote| async move {
        let at = if is_one { addr.clone() } else { remote.into() };
        (
            at,
            ask(shared, addr, remote, Purpose::Discover, (until, deadline)).await,
        )
    });
    Ok(join_all(asked).await)
}

/// Returns the identity of the node at `remote`, to which `addr` resolves. The handshake must end by `until`, the hello by `deadline`.
async fn ask(
    shared: &Arc<Shared>,
    addr: &PeerAddr,
    remote: SocketAddr,
    purpose: Purpose,
    (until, deadline): (Instant, Instant),
) -> Result<PeerIdentity, DialError> {
    if is_own_host_name(shared.local_addr, remote) && is_port_closed(remote, OWN_NAME_TIMEOUT).await {
        return Ok(shared.local.as_peer());
    }
    let own = shared.trust.watch().current();
    let callee = Callee::Address {
        addr,
        remote,
        until,
        deadline,
    };
    let (connection, dialled) = carriers::connect(shared, callee, purpose).await?;
    let identity = dialled.identity.clone();
    let is_needed = |peer: &Arc<Peer>| purpose == Purpose::Main && peer.route(purpose).current().is_none();
    match shared.peer(identity.node).filter(is_needed) {
        Some(peer) => adopt(shared, &peer, purpose, (connection, dialled, own)).await?,
        None => connection.close(VarInt::from_u32(crate::close::DONE), b"discovered"),
    }
    Ok(identity)
}

/// Whether `remote` may be this host's own name: some systems resolve it to a loopback address (Debian:
/// 127.0.1.1), on which a node that is bound to another address does not listen. If no process listens there,
/// the name means this node.
fn is_own_host_name(local: SocketAddr, remote: SocketAddr) -> bool {
    let is_on_loopback = local.ip().is_unspecified() || local.ip().is_loopback();
    remote.ip().is_loopback() && remote.port() == local.port() && !is_on_loopback
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_may_be_the_own_host_name_if_the_node_does_not_listen_there() {
        let check = |local: &str, remote: &str, expected| {
            let found = is_own_host_name(local.parse().unwrap(), remote.parse().unwrap());
            assert_eq!(found, expected, "{remote} from {local}");
        };
        check("10.0.0.1:9093", "127.0.1.1:9093", true);
        check("10.0.0.1:9093", "127.0.1.1:9094", false);
        check("10.0.0.1:9093", "10.0.0.2:9093", false);
        check("0.0.0.0:9093", "127.0.1.1:9093", false);
        check("127.0.0.1:9093", "127.0.0.2:9093", false);
        check("[2001:db8::1]:9093", "[::1]:9093", true);
    }
}
