//! Options of the TCP sockets on which a node serves clients.

use std::io;

use tokio::net::TcpStream;

/// Most bytes that the kernel queues for a client before it has sent them. Bytes in flight do not count.
#[cfg(any(target_os = "linux", target_os = "android"))]
const MAX_UNSENT_BYTES: u32 = 64 << 10;

/// Prepares a connection over which a node answers or relays calls.
///
/// Answers are written whole or in large pieces, so Nagle's algorithm would only delay them. And Linux would queue
/// megabytes for each client that does not read. A cgroup counts those against the memory limit of the node, but its
/// memory budget cannot see them.
///
/// # Errors
/// The connection has already ended.
pub fn prepare_for_client(stream: &TcpStream) -> io::Result<()> {
    // Some sandboxes lack this option, and the connection works without it.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
    stream.set_nodelay(true)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn the_kernel_queues_little_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(4 << 10).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (served, _) = listener.accept().await.unwrap();
        prepare_for_client(&served).unwrap();

        served.writable().await.unwrap();
        let mut queued = 0;
        while let Ok(written) = served.try_write(&[0; 16 << 10]) {
            queued += written;
        }
        assert!((1..256 << 10).contains(&queued), "{queued} bytes");
    }
}
