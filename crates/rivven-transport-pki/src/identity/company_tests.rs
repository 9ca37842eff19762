//! Authorities as companies make them, with OpenSSL: each works, or the error names the obstacle.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use tempfile::TempDir;

use super::{
    AccessChange, AccessRole, IdentityError, Label, NodeIdentity, Rotation, SanTemplate, Subject, create_own,
    issue_with_access,
};

const CLUSTER: &str = "subjectAltName=URI:rivven://7d1f7a52-6f0e-4c1e-9b1d-0c7f6f5a1b11/ca";
const NODE: &str = "subjectAltName=URI:rivven://7d1f7a52-6f0e-4c1e-9b1d-0c7f6f5a1b11/node/1";
const AUTHORITY: &str = "basicConstraints=critical,CA:TRUE";
const SUBJECT: &str = "/C=DE/O=Example/CN=Issuing/emailAddress=pki@example.com";
const DIRECTORY: &str = "nameConstraints=critical,permitted;dirName:name\n[name]\nC=DE";

/// Directory with the authority `root`.
struct Company(TempDir);

impl Company {
    fn new() -> Self {
        let company = Self(tempfile::tempdir().unwrap());
        company.certify("root", "/O=Example/CN=Root", "root", &[AUTHORITY]);
        company
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        let output = shell.args(["-ec", script]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// Writes `NAME.key` and `NAME.pem`, signed by `signer`.
    fn certify(&self, name: &str, subject: &str, signer: &str, extensions: &[&str]) {
        fs::write(self.path("extensions"), extensions.join("\n")).unwrap();
        let signed = match signer == name {
            true => format!("-signkey {name}.key"),
            false => format!("-CA {signer}.pem -CAkey {signer}.key -CAcreateserial"),
        };
        self.shell(&format!(
            "umask 077; openssl ecparam -name prime256v1 -genkey -noout -out {name}.key
             openssl req -new -utf8 -multivalue-rdn -key {name}.key -subj '{subject}' -out request
             openssl x509 -req -in request {signed} -days 30 -extfile extensions -out {name}.pem"
        ));
    }

    /// Lets a node issue its own certificate with the authority `ca`.
    fn own_certificate(&self) -> Result<NodeIdentity, IdentityError> {
        let dir = self.path("tls");
        let life = Duration::from_hours(1);
        create_own(&dir, &self.path("ca.key"), 1, &SanTemplate::default(), life, &[])?;
        NodeIdentity::load(&dir)
    }
}

#[track_caller]
fn assert_outcome(outcome: &Result<NodeIdentity, IdentityError>, obstacle: Option<&str>) {
    match (outcome, obstacle) {
        (Ok(_), None) => {}
        (Err(error), Some(obstacle)) => assert!(error.to_string().contains(obstacle), "{obstacle}: {error}"),
        _ => panic!("expected {obstacle:?}, found {outcome:?}"),
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: `sh` and OpenSSL")]
fn an_authority_with_any_subject_issues_certificates_and_can_be_replaced() {
    for subject in [
        SUBJECT,
        "/DC=com/DC=example/OU=Platform/OU=Storage/CN=Issuing",
        "/O=Müller & Söhne/OU=Platform+CN=Issuing",
        "/O=Example/OU=Issuing",
    ] {
        let company = Company::new();
        company.certify("ca", subject, "root", &[AUTHORITY, CLUSTER]);
        assert_eq!(
            company.own_certificate().unwrap().record().unwrap().issuer,
            "Issuing"
        );
        let client = Subject::Client(Label::new("billing").unwrap());
        let access = AccessChange {
            role: Some(AccessRole::Client),
            keys: None,
        };
        issue_with_access(company.0.path(), &client, &SanTemplate::default(), access).unwrap();
        company
            .shell("openssl verify -CAfile root.pem -untrusted ca.pem tls/node.pem client-billing/node.pem");

        let mut rotation = Rotation::open(company.0.path()).unwrap();
        let earlier = company.text("ca.pem");
        rotation.begin().unwrap();
        rotation.issue(|_| false).unwrap();
        let [certificate, key] =
            ["client-billing/node.pem", "client-billing/node.key"].map(|name| company.text(name));
        assert!(rotation.has_new_certificate(&certificate));
        NodeIdentity::from_pem(&earlier, &certificate, &key).unwrap();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: `sh` and OpenSSL")]
fn an_authority_issues_certificates_or_names_the_obstacle() {
    for (extensions, obstacle) in [
        (&[CLUSTER, "subjectKeyIdentifier=none"][..], None),
        (&[CLUSTER, "certificatePolicies=critical,1.2.3.4"], None),
        (
            &[CLUSTER, "nameConstraints=critical,permitted;DNS:example.com"],
            None,
        ),
        (
            &[CLUSTER, "nameConstraints=critical,permitted;URI:.example.com"],
            Some("`Issuing` has a name constraint on URIs"),
        ),
        (&[CLUSTER, DIRECTORY], Some("name constraint on directory names")),
        (&[], Some("URI:rivven://<cluster id>/ca")),
    ] {
        let company = Company::new();
        company.certify("ca", SUBJECT, "root", &[&[AUTHORITY], extensions].concat());
        // Bundles contain the root as well.
        company.shell("cat root.pem >>ca.pem");
        assert_outcome(&company.own_certificate(), obstacle);
        // A failure leaves nothing behind that would hide a corrected authority.
        company.certify("ca", SUBJECT, "root", &[AUTHORITY, CLUSTER]);
        assert_outcome(&company.own_certificate(), None);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: `sh` and OpenSSL")]
fn keys_that_cannot_issue_are_explained() {
    let company = Company::new();
    company.certify("ca", SUBJECT, "root", &[AUTHORITY, CLUSTER]);
    company.shell("cp root.pem ca.pem");
    assert_outcome(
        &company.own_certificate(),
        Some("key of an intermediate authority"),
    );
    company.shell("openssl ecparam -name secp384r1 -genkey -noout -out ca.key");
    assert_outcome(&company.own_certificate(), Some("sign an intermediate one"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: `sh` and OpenSSL")]
fn a_certificate_below_an_intermediate_authority_works_or_names_the_obstacle() {
    let in_domain = format!("{NODE},DNS:node1.example.com");
    let constrained = |to| format!("nameConstraints=critical,permitted;{to}");
    let host = "URI:7d1f7a52-6f0e-4c1e-9b1d-0c7f6f5a1b11";
    for (of_authority, of_node, obstacle) in [
        ("certificatePolicies=1.2.3.4", "", None),
        (
            &constrained("DNS:example.com,permitted;IP:10.0.0.0/255.0.0.0"),
            "",
            None,
        ),
        (&constrained("email:example.com"), "", None),
        (
            &constrained("DNS:example.org"),
            "",
            Some("constraints of the authority `Issuing` do not permit"),
        ),
        (
            &constrained(host),
            "",
            Some("`Issuing` has a name constraint on URIs"),
        ),
        (
            DIRECTORY,
            "",
            Some("`Issuing` has a name constraint on directory names"),
        ),
        (
            "extendedKeyUsage=serverAuth",
            "",
            Some("An intermediate authority with extended key usages"),
        ),
        (
            "policyConstraints=critical,requireExplicitPolicy:5",
            "",
            Some("`Issuing` has the critical extension 2.5.29.36"),
        ),
        (
            "",
            "certificatePolicies=critical,1.2.3.4",
            Some("`node 1` has the critical extension 2.5.29.32"),
        ),
    ] {
        let company = Company::new();
        company.certify("ca", SUBJECT, "root", &[AUTHORITY, of_authority]);
        company.certify("node", "/C=DE/O=Example/CN=node 1", "ca", &[&in_domain, of_node]);
        let chain = company.text("node.pem") + &company.text("ca.pem");
        let key = company.text("node.key");
        let outcome = NodeIdentity::from_pem(&company.text("root.pem"), &chain, &key);
        assert_outcome(&outcome, obstacle);
        if let Ok(identity) = outcome {
            let records = identity.authority_records();
            let found = records
                .iter()
                .map(|found| (&*found.name, found.is_trusted, found.is_above_node));
            assert!(
                found.eq([("Root", true, true), ("Issuing", false, true)]),
                "{records:?}"
            );
        }
        if of_authority.starts_with("policyConstraints") {
            NodeIdentity::from_pem(&company.text("ca.pem"), &chain, &key).unwrap();
        }
    }
}
