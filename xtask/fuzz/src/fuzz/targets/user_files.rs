//! Fuzz targets of files that a user provides.

#[expect(dead_code, reason = "the export")]
#[path = "../../../../../crates/rivven-node/src/cli/kv/dump.rs"]
mod dump;

use anyhow::Result;
use data_encoding::{BASE64, BASE64_MIME};
use rivven_cluster::keys::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use rivven_transport::identity::{CertificateAuthority, NodeIdentity};

use self::dump::Dump;
use super::{identity::CLUSTER, interface::Target};

/// Labels of the three files of a node: the authority's certificate, its own, and its key.
const LABELS: [&str; 3] = ["CERTIFICATE", "CERTIFICATE", "PRIVATE KEY"];

/// A byte that selects one of the files of a node, and then the DER that replaces its content.
pub(super) struct Certificates {
    ders: [Vec<u8>; 3],
}

impl Certificates {
    pub(super) fn new() -> Result<Self> {
        let authority = CertificateAuthority::generate(CLUSTER)?;
        let issued = authority.issue(2)?;
        let der = |pem: &str| {
            let lines = pem.lines().filter(|line| !line.starts_with("-----"));
            BASE64.decode(String::from_iter(lines).as_bytes())
        };
        Ok(Self {
            ders: [
                der(authority.cert_pem())?,
                der(issued.cert_pem())?,
                der(issued.key_pem())?,
            ],
        })
    }

    fn load(&self, input: &[u8]) -> Option<NodeIdentity> {
        let (choice, replaced) = input.split_first()?;
        let mut ders = self.ders.each_ref().map(Vec::as_slice);
        *ders.get_mut(usize::from(*choice) % LABELS.len())? = replaced;
        let pems = ders.into_iter().zip(LABELS).map(|(der, label)| {
            format!(
                "-----BEGIN {label}-----\n{}-----END {label}-----\n",
                BASE64_MIME.encode(der)
            )
        });
        let [authority, certificate, key] = <[String; 3]>::try_from(Vec::from_iter(pems)).ok()?;
        NodeIdentity::from_pem(&authority, &certificate, &key).ok()
    }
}

impl Target for Certificates {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let inputs = (0..)
            .zip(&self.ders)
            .map(|(choice, der)| [&[choice], &der[..]].concat());
        inputs.collect()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        // The certificate is signed, so no damage can make it that of another node.
        self.load(input).is_none_or(|identity| identity.node() == 2)
    }
}

/// Text for `kv import`.
pub(super) struct Import;

impl Target for Import {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let own = r#"{"key":"a","value":"text"}
{"key":"b","value_base64":"/w=="}"#;
        let etcd = r#"{"header":{"revision":4},"count":2,"kvs":[{"key":"YQ==","value":"/w=="},{"key":"Yg==","lease":7}]}"#;
        let consul = r#"[{"key":"a","flags":1,"value":"/w=="},{"key":"b","flags":0,"value":""}]"#;
        [own, etcd, consul].map(Vec::from).to_vec()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        let Ok(dump) = Dump::parse(&String::from_utf8_lossy(input), "") else {
            return true;
        };
        // The import writes each key once and in order, and the cluster must be able to take each.
        let fits = |(key, value): (&str, &[u8])| {
            (1..=MAX_KEY_BYTES).contains(&key.len()) && value.len() <= MAX_VALUE_BYTES
        };
        dump.entries().all(fits) && dump.entries().is_sorted_by(|earlier, later| earlier.0 < later.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_valid_input_is_accepted() {
        let certificates = Certificates::new().unwrap();
        assert!(
            certificates
                .corpus()
                .iter()
                .all(|input| certificates.load(input).is_some())
        );
        for input in Import.corpus() {
            assert!(Dump::parse(&String::from_utf8(input).unwrap(), "").unwrap().len() > 0);
        }
    }
}
