//! [`HostName`]: a name in a member's certificate that HTTPS clients check.

use std::{fmt, net::IpAddr, str::FromStr};

use rcgen::SanType;
use rivven_types::PeerAddr;
use rustls_pki_types::DnsName;
use x509_cert::ext::pkix::name::GeneralName;

/// DNS name that the certificates of all members have, for clients behind a load balancer.
pub const CLUSTER_DNS_NAME: &str = "cluster.rivven.internal";

/// Maximum number of hosts in a certificate. So many of the longest names fit into a signing request.
pub const MAX_HOSTS: usize = 8;

/// Domain of the names that the authority alone chooses.
const OWN_DOMAIN: &str = ".rivven.internal";

/// DNS name or IP address of a member's host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostName(Kind);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// In lower case, without a dot at the end.
    Dns(String),
    Ip(IpAddr),
}

/// The text cannot name a host in a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write the DNS name or IP address at which others reach the host, without a scheme or port")]
pub struct ParseHostNameError;

impl HostName {
    /// Host of `address`, unless no certificate can name it.
    #[must_use]
    pub fn of(address: &PeerAddr) -> Option<Self> {
        address.host().parse().ok()
    }

    /// IP address, unless this is a DNS name.
    #[must_use]
    pub const fn ip(&self) -> Option<IpAddr> {
        match self.0 {
            Kind::Dns(_) => None,
            Kind::Ip(ip) => Some(ip),
        }
    }

    /// Hosts among the alternative names of a certificate or signing request, at most [`MAX_HOSTS`].
    pub(super) fn among(names: &[GeneralName]) -> Vec<Self> {
        let host = |name: &GeneralName| match name {
            GeneralName::DnsName(name) => name.as_str().parse().ok(),
            GeneralName::IpAddress(bytes) => ip_of(bytes.as_bytes()).map(|ip| Self(Kind::Ip(ip))),
            _ => None,
        };
        names.iter().filter_map(host).take(MAX_HOSTS).collect()
    }

    /// Alternative name for a certificate or signing request.
    pub(super) fn alt_name(&self) -> Option<SanType> {
        match &self.0 {
            Kind::Dns(name) => name.as_str().try_into().ok().map(SanType::DnsName),
            Kind::Ip(ip) => Some(SanType::IpAddress(*ip)),
        }
    }
}

pub(super) fn ip_of(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

impl FromStr for HostName {
    type Err = ParseHostNameError;

    fn from_str(text: &str) -> Result<Self, ParseHostNameError> {
        let bracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(ip) = bracketed.unwrap_or(text).parse::<IpAddr>() {
            let is_host = !ip.is_unspecified() && !ip.is_multicast();
            return is_host.then_some(Self(Kind::Ip(ip))).ok_or(ParseHostNameError);
        }
        DnsName::try_from(text).map_err(|_| ParseHostNameError)?;
        let name = text.trim_end_matches('.').to_ascii_lowercase();
        if name.ends_with(OWN_DOMAIN) {
            return Err(ParseHostNameError);
        }
        Ok(Self(Kind::Dns(name)))
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Dns(name) => f.write_str(name),
            Kind::Ip(ip) => ip.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rivven_crypto::{KeyKind, SigningKey};
    use rivven_types::ClusterId;
    use rustls_pki_types::ServerName;
    use webpki::EndEntityCert;

    use super::*;
    use crate::identity::{
        CertificateAuthority, CertificateName, Label, NodeIdentity, SanTemplate, Subject, Validity,
        authority::NODE_LIFE, check::certificates, issue_for_hosts, issue_node, request, write_cluster,
    };

    fn hosts(names: &[&str]) -> Vec<HostName> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    /// Whether an HTTPS client accepts `certificate` for `name`.
    fn names(certificate: &str, name: &str) -> bool {
        let chain = certificates(certificate, Path::new("test")).unwrap();
        let leaf = EndEntityCert::try_from(&chain[0]).unwrap();
        let name = ServerName::try_from(name).unwrap();
        leaf.verify_is_valid_for_subject_name(&name).is_ok()
    }

    #[test]
    fn a_host_is_a_dns_name_or_an_ip_address() {
        let read = |text: &str| text.parse::<HostName>().ok().map(|host| host.to_string());
        assert_eq!(read("Node1.Example.org.").as_deref(), Some("node1.example.org"));
        assert_eq!(read("10.0.0.1").as_deref(), Some("10.0.0.1"));
        assert_eq!(read("[fd00::1]").as_deref(), Some("fd00::1"));
        for wrong in [
            "",
            "a b",
            "node1:9093",
            "https://node1",
            "*.example.org",
            "0.0.0.0",
            "10.0.0.300",
            "node-2.rivven.internal",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn hosts_stay_through_reissue_renewal_and_a_new_authority() {
        let dir = tempfile::tempdir().unwrap();
        write_cluster(dir.path(), &[1]).unwrap();
        let given = hosts(&["node1", "10.0.0.1", "fd00::1"]);
        issue_for_hosts(dir.path(), 1, &SanTemplate::default(), &given).unwrap();
        issue_node(dir.path(), 1).unwrap();
        let identity = NodeIdentity::load(&dir.path().join("node-1")).unwrap();
        assert_eq!(identity.hosts(), given);

        let old = identity.authority(&dir.path().join("ca.key")).unwrap();
        let life = Validity::from_now(NODE_LIFE);
        let renewed = old.sign_request(&identity.request().unwrap(), identity.name().clone(), life);
        let renewed = renewed.unwrap();
        let new = old
            .successor(SigningKey::generate_of(KeyKind::P256).unwrap())
            .unwrap();
        let read = |pem: &str| certificates(pem, Path::new("test")).unwrap();
        let replaced = new.replace(&read(&renewed)[0], &read(old.cert_pem())).unwrap();
        for certificate in [&renewed, &replaced] {
            for name in [
                "node1",
                "10.0.0.1",
                "fd00::1",
                "node-1.rivven.internal",
                CLUSTER_DNS_NAME,
            ] {
                assert!(names(certificate, name), "{name}");
            }
            assert!(!names(certificate, "node2"));
        }
    }

    #[test]
    fn a_request_gets_neither_the_name_of_another_node_nor_a_host_for_a_client() {
        let cluster = ClusterId::from_bytes([1; 16]);
        let authority = CertificateAuthority::generate(cluster).unwrap();
        let other = HostName(Kind::Dns("node-2.rivven.internal".into()));
        let asked = [other, "node1".parse().unwrap()];
        let request = request::for_hosts(&SigningKey::generate().unwrap(), &asked).unwrap();
        let sign = |subject| {
            let name = CertificateName { cluster, subject };
            authority
                .sign_request(&request, name, Validity::from_now(NODE_LIFE))
                .unwrap()
        };
        let of_node = sign(Subject::Node(1));
        assert!(names(&of_node, "node1"));
        assert!(!names(&of_node, "node-2.rivven.internal"));
        assert!(!names(&sign(Subject::Client(Label::new("a").unwrap())), "node1"));
    }
}
