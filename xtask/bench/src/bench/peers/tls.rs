//! Mutual TLS 1.3 for etcd, ZooKeeper and NATS, on the links of their clients and between their members.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    sync::Arc,
};

use anyhow::{Context as _, Result, ensure};
use rivven_transport::{ByteStream, Provider};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// One certificate for all servers and clients of a system.
#[derive(Debug)]
pub(in crate::bench) struct PeerTls {
    /// Path of the authority's certificate.
    pub(in crate::bench) authority: String,
    /// Path of a file with the key and the certificate.
    pub(in crate::bench) identity: String,
    client: Arc<ClientConfig>,
}

impl PeerTls {
    /// Creates the files in `dir`. The peers check addresses, which the certificates of nodes do not have.
    pub(in crate::bench) fn create(dir: &Path, protocol: Option<&[u8]>) -> Result<Self> {
        for arguments in [
            "-subj /CN=ca -keyout ca.key -out ca.pem",
            "-subj /CN=localhost -CA ca.pem -CAkey ca.key -keyout key.pem -out cert.pem -addext basicConstraints=CA:FALSE \
             -addext subjectAltName=IP:127.0.0.1,DNS:localhost -addext extendedKeyUsage=serverAuth,clientAuth",
        ] {
            let mut openssl = Command::new("openssl");
            openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split(' '));
            let output = openssl
                .args(arguments.split(' '))
                .current_dir(dir)
                .output()
                .context("peers with TLS need `openssl` in PATH")?;
            ensure!(
                output.status.success(),
                "openssl: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        let both = [fs::read(dir.join("key.pem"))?, fs::read(dir.join("cert.pem"))?].concat();
        fs::write(dir.join("both.pem"), both)?;
        Self::load(dir, protocol)
    }

    /// Reads the files that [`Self::create`] has written to `dir`.
    pub(in crate::bench) fn load(dir: &Path, protocol: Option<&[u8]>) -> Result<Self> {
        let both = fs::read(dir.join("both.pem"))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&fs::read(dir.join("ca.pem"))?)?)?;
        let mut client = ClientConfig::builder_with_provider(Arc::clone(Provider::default().tls()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(&both)?],
                PrivateKeyDer::from_pem_slice(&both)?,
            )?;
        client.alpn_protocols.extend(protocol.map(<[u8]>::to_vec));
        Ok(Self {
            authority: dir.join("ca.pem").display().to_string(),
            identity: dir.join("both.pem").display().to_string(),
            client: Arc::new(client),
        })
    }
}

pub(in crate::bench) async fn connect(
    addr: SocketAddr,
    tls: Option<&PeerTls>,
) -> Result<Box<dyn ByteStream>> {
    secure(TcpStream::connect(addr).await?, tls).await
}

/// Performs the handshake on `stream`, if there is `tls`.
pub(in crate::bench) async fn secure(
    stream: TcpStream,
    tls: Option<&PeerTls>,
) -> Result<Box<dyn ByteStream>> {
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        return Ok(Box::new(stream));
    };
    let handshake = TlsConnector::from(Arc::clone(&tls.client)).connect(Ipv4Addr::LOCALHOST.into(), stream);
    Ok(Box::new(Box::pin(handshake).await?))
}
