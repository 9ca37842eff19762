//! Tests that private keys of all formats are read, and that errors name the reason.

use super::*;

macro_rules! key {
    ($name:literal) => {
        include_str!(concat!("../../tests/keys/", $name, ".pem"))
    };
}

#[track_caller]
fn read(text: &str) -> Result<PrivateKey, PrivateKeyError> {
    PrivateKey::read(text, &Provider::default())
}

#[test]
fn one_key_is_the_same_in_every_form_it_is_written_in() {
    let pkcs8 = key!("p256-pkcs8");
    let expected = read(pkcs8).unwrap();
    assert_eq!(expected.public_key().len(), 65);
    let sec1 = key!("p256-sec1");
    assert!(sec1.starts_with("-----BEGIN EC PARAMETERS-----"));
    let certificate = include_str!("../../tests/chain/node.pem");
    for text in [
        sec1.to_owned(),
        format!("\u{feff}{}", sec1.replace('\n', "\r\n")),
        format!("subject=CN = caf\u{fffd}\n{}", pkcs8.trim_end()),
        format!("{certificate}{pkcs8}{certificate}"),
        format!("{}{sec1}", certificate.trim_end()),
        format!("{}{pkcs8}", key!("rsa2048-pkcs1")),
        format!("{}{pkcs8}", key!("p256-sec1-encrypted")),
        pkcs8.replace('\n', "  \n    "),
        pkcs8.replace('\n', "\\n"),
        pkcs8.replace('\n', " "),
    ] {
        let found = read(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(found.public_key(), expected.public_key(), "{text}");
        let signing = found.signing_key().unwrap();
        assert_eq!(signing.public_key(), expected.public_key());
    }
    assert_eq!(*SigningKey::from_pem(sec1).unwrap().to_pem(), *pkcs8);
    assert_eq!(read(key!("ed25519-pkcs8")).unwrap().public_key().len(), 32);
}

/// RFC 8410, section 10.3: the second example, which carries attributes and the public key (PKCS #8, version 2).
#[test]
fn the_second_version_of_pkcs8_is_read() {
    let text = "-----BEGIN PRIVATE KEY-----\n\
        MHICAQEwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC\n\
        oB8wHQYKKoZIhvcNAQkJFDEPDA1DdXJkbGUgQ2hhaXJzgSEAGb9ECWmEzf6FQbrB\n\
        Z9w7lshQhqowtrbLDFw4rXAxZuE=\n\
        -----END PRIVATE KEY-----\n";
    assert_eq!(read(text).unwrap().public_key()[..4], [0x19, 0xbf, 0x44, 0x09]);
}

#[test]
fn what_cannot_be_used_is_named() {
    use PrivateKeyError::{Encrypted, Malformed, Missing, Unsupported};
    let check = |text: &str, expected| assert_eq!(read(text).unwrap_err(), expected, "{text}");
    check(key!("p256-pkcs8-encrypted"), Encrypted);
    check(key!("p256-sec1-encrypted"), Encrypted);
    check(key!("p384-sec1"), Unsupported("a P-384 key"));
    check(key!("p384-pkcs8"), Unsupported("a P-384 key"));
    check(key!("p521-sec1"), Unsupported("a P-521 key"));
    check(key!("secp256k1-sec1"), Unsupported("a secp256k1 key"));
    check(key!("rsa2048-pkcs1"), Unsupported("an RSA key"));
    check(key!("rsa2048-pkcs8"), Unsupported("an RSA key"));
    check("", Missing);
    check(include_str!("../../tests/chain/node.pem"), Missing);
    let whole = key!("p256-pkcs8");
    check(&whole[..150], Malformed);
    check(&whole.replacen("MIGH", "MIGI", 1), Malformed);
}
