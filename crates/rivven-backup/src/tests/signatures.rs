//! Who may have written a backup, and what a forger can do who repairs all checksums.

use std::{fs, ops::Range, path::Path, sync::Arc};

use rivven_cluster::{
    disk::{SimulatedFiles, SimulatedVolume},
    identity::{CertificateAuthority, Label, NodeIdentity, Subject},
};

use super::{batches, copy, files};
use crate::{
    Archive, ArchiveError, Progress, SaveOptions, Selection,
    directory::{layout::Kind, writer::DirectoryWriter},
    manifest::FORMAT,
    verify,
};

const CLUSTER: &str = "0123456789abcdef0123456789abcdef";

/// Distance of the time in a batch of one empty record from its end.
const TIME_FROM_END: usize = 32;

fn authority() -> CertificateAuthority {
    CertificateAuthority::generate(CLUSTER.parse().unwrap()).unwrap()
}

fn identity(authority: &CertificateAuthority, subject: &Subject) -> NodeIdentity {
    let issued = authority.issue_to(subject).unwrap();
    NodeIdentity::from_pem(authority.cert_pem(), issued.cert_pem(), issued.key_pem()).unwrap()
}

/// Returns the number of records that the directory lacked.
fn save(dir: &Path, signer: Option<&NodeIdentity>, taken_ms: u64, offsets: Range<u64>) -> u64 {
    let mut options = SaveOptions::new(CLUSTER.into(), Vec::new());
    options.signer = signer.cloned();
    let directory = Arc::new(DirectoryWriter::open(dir, taken_ms, &options, [None].into()).unwrap());
    let (topic, new) = copy(&directory, taken_ms, offsets);
    directory.finish(vec![topic], |_| true, Kind::Complete).unwrap();
    new
}

/// Number of records in the newest backup, for a reader who trusts the authority of `node`.
fn read(dir: &Path, node: &NodeIdentity) -> Result<usize, ArchiveError> {
    let selection = Selection {
        authorities: Some(node.authorities()),
        ..Selection::default()
    };
    Ok(batches(Archive::open(dir, &selection)?)?.len())
}

#[test]
fn only_nodes_and_operators_of_the_authority_are_accepted() {
    let own = authority();
    let node = identity(&own, &Subject::Node(1));
    let signed_by = |signer: Option<NodeIdentity>| {
        let dir = tempfile::tempdir().unwrap();
        save(dir.path(), signer.as_ref(), 100, 0..2);
        let refusals = verify(dir.path(), Some(&node.authorities()), &Progress::default()).unwrap();
        let found = read(dir.path(), &node).map_err(|error| error.code().to_owned());
        assert_eq!(refusals.is_empty(), found.is_ok());
        found
    };
    let name = || Label::new("ann").unwrap();
    assert_eq!(signed_by(Some(node.clone())), Ok(2));
    assert_eq!(signed_by(Some(identity(&own, &Subject::Operator(name())))), Ok(2));
    assert_eq!(signed_by(None), Err("backup-not-signed".into()));
    for stranger in [
        identity(&own, &Subject::Client(name())),
        identity(&authority(), &Subject::Node(1)),
    ] {
        assert_eq!(signed_by(Some(stranger)), Err("backup-not-authentic".into()));
    }
}

#[test]
fn a_changed_manifest_with_a_right_checksum_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = identity(&authority(), &Subject::Node(1));
    save(dir.path(), Some(&node), 100, 0..2);
    let path = dir.path().join("000001.manifest");
    let text = fs::read_to_string(&path).unwrap();
    let json = text.lines().last().unwrap().replace("orders", "stolen");
    let checksum = crc32c::crc32c(json.as_bytes());
    fs::write(path, format!("{FORMAT}{checksum:08x}\n{json}")).unwrap();
    assert_eq!(
        read(dir.path(), &node).unwrap_err().code(),
        "backup-not-authentic"
    );
}

#[test]
fn changed_records_with_right_checksums_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = identity(&authority(), &Subject::Node(1));
    save(dir.path(), Some(&node), 100, 0..2);
    let file = files(dir.path()).remove(0);
    let mut bytes = fs::read(&file).unwrap();
    // Adding the polynomial of CRC32C changes no checksum. Here it changes the time of the last batch.
    let time = bytes.len() - TIME_FROM_END;
    for (byte, bits) in bytes[time..].iter_mut().zip([0xf1, 0x76, 0xec, 0x05, 0x01]) {
        *byte ^= bits;
    }
    fs::write(file, bytes).unwrap();
    assert!(
        Archive::open(dir.path(), &Selection::default())
            .and_then(batches)
            .is_ok()
    );
    assert_eq!(read(dir.path(), &node).unwrap_err().code(), "backup-damaged");
}

#[test]
fn a_signer_continues_its_own_files_and_copies_all_others_again() {
    let node = identity(&authority(), &Subject::Node(1));
    let stranger = identity(&authority(), &Subject::Node(1));
    for (first_signer, copied) in [(Some(&node), 1), (Some(&stranger), 3), (None, 3)] {
        let dir = tempfile::tempdir().unwrap();
        save(dir.path(), first_signer, 100, 0..2);
        assert_eq!(save(dir.path(), Some(&node), 200, 0..3), copied);
        assert_eq!(read(dir.path(), &node).unwrap(), 3);
    }
}

#[test]
fn a_signer_without_room_for_a_copy_continues_unsigned_files_and_does_not_vouch_for_them() {
    const SIZE: u64 = 1 << 20;
    let disk = SimulatedFiles::mount(1);
    let volume = SimulatedVolume::of(&[disk.path()]);
    volume.set_size(SIZE);
    let dir = disk.path().join("backups");
    let node = identity(&authority(), &Subject::Node(1));
    let save = |signer, taken_ms, offsets| {
        // A simulated file stays locked until its process ends.
        disk.close_files();
        save(&dir, signer, taken_ms, offsets)
    };
    save(None, 100, 0..1_000);
    // A backup leaves a tenth of the volume free.
    volume.fill(SIZE / 10 + 20_000);
    assert_eq!(save(Some(&node), 200, 0..1_001), 1);
    assert_eq!(read(&dir, &node).unwrap_err().code(), "backup-not-signed");

    volume.make_room();
    assert_eq!(save(Some(&node), 300, 0..1_001), 1_001);
    assert_eq!(read(&dir, &node).unwrap(), 1_001);
}
