//! Keeps TCP connections open that a load balancer has passed to a frozen node.
//!
//! Many balancers give a new connection to the node with the fewest connections. If clients closed those that hang, a
//! frozen node would always have the fewest, and would get every further attempt. So a client holds a hanging
//! connection, and closes it at the first sign of life.
//!
//! It does so only after another attempt has reached the wanted node. Otherwise that node may be the frozen one, and
//! the held connections would burden the healthy nodes that relay them.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_transport_rpc::TaskGroup;
use rivven_types::internal::lock;
use socket2::{SockRef, Socket};
use tokio::{net::TcpStream, sync::Semaphore, time::timeout};

/// Most connections that one client holds.
const MAX_HELD: usize = 16;

/// Longest time for which a connection is held.
const HOLD_TIME: Duration = Duration::from_secs(60);

/// Connections that a client holds.
pub(crate) struct Held(Arc<Semaphore>);

impl Default for Held {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_HELD)))
    }
}

impl Held {
    /// Holds each connection in `hanging` on a task of `tasks`.
    pub(crate) fn hold(&self, hanging: &Hanging, tasks: &TaskGroup) {
        for socket in lock(&hanging.0).drain(..).flatten() {
            let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else {
                return;
            };
            tasks.spawn(async move {
                if let Ok(socket) = TcpStream::from_std(socket.into()) {
                    let _ = timeout(HOLD_TIME, socket.peek(&mut [0])).await;
                }
                drop(permit);
            });
        }
    }
}

/// Second handles of the connections of one dial whose handshakes have not ended.
#[derive(Default)]
pub(crate) struct Hanging(Mutex<Vec<Option<Socket>>>);

impl Hanging {
    /// Runs `handshake` on `socket`. If the future is dropped, the connection stays open for as long as `self` lives.
    pub(crate) async fn during<F: Future>(
        &self,
        socket: TcpStream,
        handshake: impl FnOnce(TcpStream) -> F,
    ) -> F::Output {
        let place = {
            let mut sockets = lock(&self.0);
            sockets.push(SockRef::from(&socket).try_clone().ok());
            sockets.len() - 1
        };
        let ended = handshake(socket).await;
        if let Some(socket) = lock(&self.0).get_mut(place) {
            *socket = None;
        }
        ended
    }
}
