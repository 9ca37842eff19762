//! Tests of the certificates and revocations in the replicated state.

use super::*;

fn record(serial: &str, holder: &str, key: u8) -> CertificateRecord {
    CertificateRecord {
        holder: holder.parse().unwrap(),
        serial: serial.into(),
        key: [key; 32],
        issuer: "authority".into(),
        issued_s: 100,
        expires_s: 200,
    }
}

fn revoke(book: &mut CertificateRegistry, index: u64, revoke: Revoke) -> Result<u64, RevokeRefusal> {
    let reason = "stolen".to_owned();
    let command = CertificateCommand::Revoke {
        revoke,
        reason,
        now_s: 150,
    };
    book.apply((index, 3), command)
}

#[test]
fn a_revoked_holder_needs_a_new_key() {
    let mut book = CertificateRegistry::default();
    let seen = vec![record("A1", "client/billing", 1), record("B2", "client/other", 2)];
    book.apply((1, 3), CertificateCommand::Record { seen, now_s: 100 })
        .unwrap();
    let holder = "client/billing".parse().unwrap();
    assert_eq!(revoke(&mut book, 7, Revoke::Holder(holder)), Ok(7));
    let revoked = book.revocations();
    let with = |issued_s, key| CertificateRecord {
        issued_s,
        ..record("C3", "client/billing", key)
    };
    assert!(revoked.contains(&with(150, 3)), "issued before the revocation");
    assert!(
        revoked.contains(&with(151, 1)),
        "a new certificate for the stolen key"
    );
    assert!(!revoked.contains(&with(151, 3)));
    assert!(!revoked.contains(&record("B2", "client/other", 2)));
    assert_eq!(book.apply((8, 3), CertificateCommand::Unrevoke { id: 7 }), Ok(0));
    assert_eq!(
        book.apply((9, 3), CertificateCommand::Unrevoke { id: 7 }),
        Err(RevokeRefusal::Unknown)
    );
    assert_eq!(book.revocations(), Revocations::default());
}

/// Certificate of `client/billing` that was issued at `issued_s`.
fn billing(serial: &str, key: u8, issued_s: u64) -> CertificateRecord {
    CertificateRecord {
        issued_s,
        ..record(serial, "client/billing", key)
    }
}

/// Book at a feature level in which `client/billing` is revoked at 150, and then certificates are presented.
fn revoked_billing(level: u32, seen: Vec<CertificateRecord>, now_s: u64) -> Revocations {
    let mut book = CertificateRegistry::default();
    let holder = "client/billing".parse().unwrap();
    revoke(&mut book, 7, Revoke::Holder(holder)).unwrap();
    let command = CertificateCommand::Record { seen, now_s };
    book.apply((8, level), command).unwrap();
    book.revocations()
}

#[test]
fn a_revocation_learns_keys_from_certificates_that_are_presented_later() {
    let renewed = billing("C3", 1, 170);
    let cases = [
        ("issued before the revocation", billing("A1", 1, 150), 160, true),
        ("issued after it", billing("A1", 1, 151), 160, false),
        ("dated in the future", billing("A1", 1, 180), 160, true),
        (
            "presented before it",
            billing("A1", 1, 160),
            CertificateCommand::BEFORE_REVOCATION,
            true,
        ),
    ];
    for (case, seen, now_s, expected) in cases {
        let revoked = revoked_billing(CertificateCommand::LEARNING_LEVEL, vec![seen.clone()], now_s);
        assert_eq!(revoked.contains(&renewed), expected, "{case}");
        let revoked = revoked_billing(CertificateCommand::LEARNING_LEVEL - 1, vec![seen], now_s);
        assert!(
            revoked.keys.is_empty(),
            "{case}: members of earlier releases learn nothing"
        );
    }
}

#[test]
fn a_wrong_clock_of_one_member_revokes_no_known_certificate() {
    let mut book = CertificateRegistry::default();
    revoke(&mut book, 7, Revoke::Holder("client/billing".parse().unwrap())).unwrap();
    for now_s in [181, 90] {
        let seen = vec![billing("A1", 1, 180)];
        let command = CertificateCommand::Record { seen, now_s };
        book.apply((8, CertificateCommand::LEARNING_LEVEL), command)
            .unwrap();
    }
    assert!(book.revocations().keys.is_empty());
}

#[test]
fn a_repeated_revocation_renews_the_earlier_one() {
    let mut book = CertificateRegistry::default();
    let holder: Holder = "client/billing".parse().unwrap();
    let revoke = |book: &mut CertificateRegistry, (index, level), now_s, reason: &str| {
        let command = CertificateCommand::Revoke {
            revoke: Revoke::Holder(holder.clone()),
            reason: reason.into(),
            now_s,
        };
        book.apply((index, level), command)
    };
    // Two revocations from before the level, then a third.
    assert_eq!(revoke(&mut book, (3, 4), 150, "stolen"), Ok(3));
    assert_eq!(revoke(&mut book, (4, 4), 160, ""), Ok(4));
    let seen = vec![billing("A1", 1, 170)];
    book.apply(
        (5, CertificateCommand::LEARNING_LEVEL),
        CertificateCommand::Record { seen, now_s: 171 },
    )
    .unwrap();
    assert_eq!(
        revoke(&mut book, (6, CertificateCommand::LEARNING_LEVEL), 180, ""),
        Ok(3)
    );
    let only = book.revocations.get(&3).unwrap();
    assert_eq!((book.revocations.len(), only.at_s, only.keys.len()), (1, 180, 1));
    assert_eq!(only.reason, "stolen");
    book.apply(
        (7, CertificateCommand::LEARNING_LEVEL),
        CertificateCommand::Unrevoke { id: 3 },
    )
    .unwrap();
    assert_eq!(book.revocations(), Revocations::default());
}

#[test]
fn a_serial_number_is_accepted_as_tools_print_it() {
    for typed in ["0a:1B:ff", "0A1BFF", "000a1bff"] {
        let mut book = CertificateRegistry::default();
        revoke(&mut book, 1, Revoke::Serial(typed.into())).unwrap();
        assert!(
            book.revocations().contains(&record("0A1BFF", "node/1", 1)),
            "{typed}"
        );
    }
    for wrong in ["", "xyz", &"A".repeat(66)] {
        let mut book = CertificateRegistry::default();
        assert_eq!(
            revoke(&mut book, 1, Revoke::Serial(wrong.into())),
            Err(RevokeRefusal::Malformed)
        );
    }
}

/// Reaches the limit "revocations".
#[test]
fn a_full_list_of_revocations_forgets_none() {
    let mut book = CertificateRegistry::default();
    for index in 0..CertificateRegistry::MAX_REVOCATIONS as u64 {
        revoke(&mut book, index + 1, Revoke::Serial(format!("{index:X}"))).unwrap();
    }
    assert_eq!(
        revoke(&mut book, 1 << 40, Revoke::Serial("FFFFFF".into())),
        Err(RevokeRefusal::Full)
    );
    assert_eq!(book.revocations.len(), CertificateRegistry::MAX_REVOCATIONS);
}

#[test]
fn the_list_of_certificates_first_forgets_expired_ones() {
    let mut book = CertificateRegistry::default();
    for index in 0..=MAX_CERTIFICATES {
        let seen = vec![record(&format!("{index:X}"), "client/a", 1)];
        book.apply((1, 3), CertificateCommand::Record { seen, now_s: 150 })
            .unwrap();
    }
    assert_eq!(book.known.len(), MAX_CERTIFICATES);
    let seen = vec![record("NEW", "client/a", 1)];
    book.apply((1, 3), CertificateCommand::Record { seen, now_s: 201 })
        .unwrap();
    assert_eq!(book.known.len(), 1);
}
