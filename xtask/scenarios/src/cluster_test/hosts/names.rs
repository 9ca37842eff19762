//! Name resolution of the hosts: through `/etc/hosts`, or through nameservers.

use std::net::{IpAddr, UdpSocket};

use tokio::task::JoinSet;

use super::Network;

/// Addresses of the nameserver that answers and of the one that does not.
const ANSWERING: &str = "10.90.0.1";
const SILENT: &str = "10.90.0.2";
/// First lines of every `/etc/hosts`.
const LOCAL: &str = "127.0.0.1 localhost\n::1 localhost\n";

/// Two nameservers: the first does not answer, the second knows every host. Both stop on drop.
#[derive(Debug)]
pub struct Nameservers {
    _silent: UdpSocket,
    _answering: JoinSet<()>,
}

impl Network {
    /// Makes `name`, which must not be that of a host, resolve to these addresses.
    pub fn set_alias(&self, name: &str, addresses: &[IpAddr]) -> anyhow::Result<()> {
        let records = addresses.iter().map(|address| (name.to_owned(), *address));
        let mut aliases = self.aliases();
        aliases.retain(|(known, _)| known != name);
        aliases.extend(records);
        drop(aliases);
        self.write_names()
    }

    /// All pairs of name and address.
    fn records(&self) -> Vec<(String, IpAddr)> {
        let mut records = self.aliases().clone();
        for host in self.hosts() {
            let own = host.addresses().into_iter();
            records.extend(own.map(|address| (host.name().to_owned(), address)));
        }
        records
    }

    /// Writes all names to the `/etc/hosts` of each host. The host's own name resolves to loopback, as on Debian.
    pub(super) fn write_names(&self) -> anyhow::Result<()> {
        let records = self.records();
        for host in self.hosts() {
            let mut text = format!("{LOCAL}127.0.1.1 {}\n", host.name());
            for (name, address) in records.iter().filter(|(name, _)| name != host.name()) {
                text.push_str(&format!("{address} {name}\n"));
            }
            host.write_names(&text)?;
        }
        Ok(())
    }

    /// Makes the hosts use nameservers, the first of which does not answer, and removes all names from `/etc/hosts`.
    pub fn ask_nameservers(&self) -> anyhow::Result<Nameservers> {
        for address in [ANSWERING, SILENT] {
            self.switch(&format!("ip addr add {address}/24 dev bridge"))?;
        }
        let bind = |address: &str| self.0.switch.inside(|| UdpSocket::bind((address, 53)));
        let silent = bind(SILENT)?;
        let socket = bind(ANSWERING)?;
        socket.set_nonblocking(true)?;
        let socket = tokio::net::UdpSocket::from_std(socket)?;
        let mut answering = JoinSet::new();
        answering.spawn(serve(socket, self.clone()));
        for host in self.hosts() {
            host.write_names(LOCAL)?;
            host.write_resolver(&format!("nameserver {SILENT}\nnameserver {ANSWERING}\n"))?;
        }
        Ok(Nameservers {
            _silent: silent,
            _answering: answering,
        })
    }
}

async fn serve(socket: tokio::net::UdpSocket, network: Network) {
    let mut buffer = [0; dns::MAX_MESSAGE];
    while let Ok((length, asker)) = socket.recv_from(&mut buffer).await {
        let question = buffer.get(..length).unwrap_or_default();
        if let Some(answer) = dns::answer(question, &network.records()) {
            let _ = socket.send_to(&answer, asker).await;
        }
    }
}

/// The part of RFC 1035 that a resolver needs to find an address.
mod dns {
    use std::net::IpAddr;

    /// Maximum length of a message, in bytes (section 2.3.4).
    pub(super) const MAX_MESSAGE: usize = 512;
    /// Length of the header, in bytes (section 4.1.1).
    const HEADER: usize = 12;
    /// Record types (section 3.2.2; RFC 3596, section 2.1).
    const A: u16 = 1;
    const AAAA: u16 = 28;
    /// Flags of an authoritative answer, with recursion desired and available.
    const ANSWER: u16 = 0x8580;
    const NO_SUCH_NAME: u16 = 3;
    /// Reference to the name in the question (section 4.1.4), and the class of the internet.
    const SAME_NAME: u16 = 0xc00c;
    const INTERNET: u16 = 1;

    /// Answers `question` from `records`; `None` if it is invalid.
    pub(super) fn answer(question: &[u8], records: &[(String, IpAddr)]) -> Option<Vec<u8>> {
        let id = u16::from_be_bytes(*question.first_chunk()?);
        let (name, rest) = read_name(question.get(HEADER..)?)?;
        let kind = u16::from_be_bytes(*rest.first_chunk()?);
        // The type and the class follow the name.
        let asked = question.get(HEADER..question.len() - rest.len() + 4)?;
        let named = records.iter().filter(|record| record.0 == name);
        let known = named.clone().next().is_some();
        let found: Vec<Vec<u8>> = named
            .filter_map(|(_, address)| match (kind, address) {
                (A, IpAddr::V4(address)) => Some(address.octets().to_vec()),
                (AAAA, IpAddr::V6(address)) => Some(address.octets().to_vec()),
                _ => None,
            })
            .collect();
        let flags = if known { ANSWER } else { ANSWER | NO_SUCH_NAME };
        let header = [id, flags, 1, u16::try_from(found.len()).ok()?, 0, 0];
        let mut answer: Vec<u8> = header.into_iter().flat_map(u16::to_be_bytes).collect();
        answer.extend(asked);
        for address in found {
            // The time to live is 0 s, so that changed addresses are visible at once.
            let record = [
                SAME_NAME,
                kind,
                INTERNET,
                0,
                0,
                u16::try_from(address.len()).ok()?,
            ];
            answer.extend(record.into_iter().flat_map(u16::to_be_bytes));
            answer.extend(address);
        }
        Some(answer)
    }

    /// Reads the name at the start of `bytes`, and returns it with the remaining bytes.
    fn read_name(mut bytes: &[u8]) -> Option<(String, &[u8])> {
        let mut labels: Vec<String> = Vec::new();
        loop {
            let (length, rest) = bytes.split_first()?;
            let (label, rest) = rest.split_at_checked(usize::from(*length))?;
            bytes = rest;
            if label.is_empty() {
                return Some((labels.join("."), bytes));
            }
            labels.push(String::from_utf8_lossy(label).to_lowercase());
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_name_is_answered_with_its_addresses_of_the_asked_family() {
            let records = [
                ("node-1".to_owned(), "10.90.0.11".parse().unwrap()),
                ("node-1".to_owned(), "fd90::b".parse().unwrap()),
            ];
            let ask = |name: &str, kind: u8| {
                let mut question = vec![7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
                question.push(u8::try_from(name.len()).unwrap());
                question.extend(name.as_bytes());
                question.extend([0, 0, kind, 0, 1]);
                answer(&question, &records).unwrap()
            };
            let found = ask("node-1", 1);
            assert_eq!((found[..4].to_vec(), found[7]), (vec![7, 7, 0x85, 0x80], 1));
            assert!(found.ends_with(&[0, 4, 10, 90, 0, 11]));
            assert!(
                ask("Node-1", 28).ends_with(&[0, 16, 0xfd, 0x90, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xb])
            );
            let unknown = ask("node-2", 1);
            assert_eq!((unknown[3] & 0xf, unknown[7]), (3, 0));
            assert_eq!(answer(&[7; 20], &records), None);
        }
    }
}
