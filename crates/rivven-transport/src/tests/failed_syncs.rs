//! Durability tests of this crate's files on a disk whose syncs fail.

use rivven_disk::SimulatedFiles;
use rivven_transport_rpc::TaskGroup;
use rivven_transport_seal::internal::FileMode;
use rivven_types::ClusterId;

use super::rounds;
use crate::{
    datagram::{GossipKey, KeyRing},
    gossip_keys::KeyRingStore,
    identity::{CA_FILE, CERT_FILE, CertificateAuthority, KEY_FILE, NodeIdentity},
};

/// Kills the process, or cuts the power of its machine.
fn end(disk: &SimulatedFiles, number: u64) {
    if number.is_multiple_of(2) {
        disk.kill();
    } else {
        disk.cut_power();
    }
}

#[tokio::test]
async fn gossip_keys_in_use_are_never_lost_in_a_power_cut() {
    for seed in 0..rounds(100, 10_000) as u64 {
        let disk = SimulatedFiles::mount(seed);
        let path = disk.path().join("gossip.keys");
        let mut used = None;
        for life in 1..=8_u8 {
            disk.fail_syncs(2 + seed % 3);
            match KeyRingStore::open(Some(path.clone()), None, TaskGroup::current()) {
                Ok(keyring) => {
                    let found = keyring.held().map(|ring| ring.version());
                    assert!(found >= used, "seed {seed}: {found:?} after {used:?}");
                    let ring = KeyRing::create(GossipKey::from_bytes([life; 32]), life.into(), 0);
                    // A ring that is not durable is not adopted.
                    let _refused = keyring.adopt(ring).await;
                    used = keyring.held().map(|ring| ring.version());
                }
                Err(error) => assert_eq!(error.code(), "gossip-keys-io", "seed {seed}: {error}"),
            }
            end(&disk, seed >> life);
        }
    }
}

/// A renewal replaces the certificate file alone and keeps the key, so the old and the new certificate both
/// match it.
#[test]
fn certificate_and_key_match_after_failed_syncs() {
    let ca = CertificateAuthority::generate(ClusterId::from_bytes([1; 16])).unwrap();
    let issued = ca.issue(2).unwrap();
    for seed in 0..rounds(20, 1000) as u64 {
        let disk = SimulatedFiles::mount(seed);
        let write = |file: &str, text: &str| FileMode::Public.replace(&disk.path().join(file), text);
        write(CA_FILE, ca.cert_pem()).unwrap();
        write(CERT_FILE, issued.cert_pem()).unwrap();
        write(KEY_FILE, issued.key_pem()).unwrap();
        disk.fail_syncs(2);
        for life in 0..6 {
            let identity = NodeIdentity::load(disk.path()).unwrap();
            // A failed write is repeated after the next restart.
            let _failed = write(CERT_FILE, &ca.renew(&identity).unwrap());
            end(&disk, seed >> life);
        }
        NodeIdentity::load(disk.path()).unwrap();
    }
}
