//! Users that own a file and a TCP socket, on Linux.

use std::{
    fs::{self, File},
    io::Read as _,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

/// Number of bytes of a token file that are read.
const MAX_FILE: u64 = 1024;

/// Owner of the file at `path`, if it contains `text`. Both come from one descriptor, because the server chooses the path,
/// and could replace a link in between.
pub(super) fn of_file(path: &Path, text: &str) -> Option<u32> {
    let file = File::open(path).ok()?;
    let owner = file.metadata().ok()?.uid();
    let mut content = String::new();
    file.take(MAX_FILE).read_to_string(&mut content).ok()?;
    content.contains(text).then_some(owner)
}

/// Whether a process of `user` holds the server's end of the local connection between the two ports.
pub(super) fn has_accepted(user: u32, server_port: u16, client_port: u16) -> bool {
    // A kernel without IPv6 has only the first table.
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    is_only_owner(&tables.concat(), user, (server_port, client_port))
}

/// Whether `table` has sockets with this local and remote port, and `user` holds all of them.
fn is_only_owner(table: &str, user: u32, ports: (u16, u16)) -> bool {
    let port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    let is_held = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, uid, _, inode, ..] = words[..] else {
            return None;
        };
        // A socket that no process holds has the inode 0, and may show the user 0.
        ((port(local)?, port(remote)?) == ports).then(|| uid.parse() == Ok(user) && inode != "0")
    };
    let sockets: Vec<bool> = table.lines().filter_map(is_held).collect();
    !sockets.is_empty() && !sockets.contains(&false)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_of_a_connection_is_the_user_who_accepted_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "secret\n").unwrap();
        assert_eq!(of_file(file.path(), "other"), None);
        let me = of_file(file.path(), "secret").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let is_of = |user| has_accepted(user, server.port(), client.local_addr().unwrap().port());
        assert!(!is_of(me));
        let _accepted = listener.accept().unwrap();
        assert!(is_of(me));
        assert!(!is_of(me + 1));
    }
}
