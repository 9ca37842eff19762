//! Reaches the limits at the values that are promised, and goes one step beyond.

mod cluster;
mod keys;
mod quotas;

use std::{fmt::Display, time::Duration};

use cluster_rig::Rig;
use rivven_cluster::{WriteError, monitoring::ProblemKind};

use crate::operator::Operator as _;

/// Lifetime of leases, sessions and tokens that must outlast a test.
const HOUR: Duration = Duration::from_hours(1);

/// Promised limit.
struct Limit {
    value: usize,
    /// Name of the setting in backquotes, or `fixed`.
    setting: &'static str,
    /// Code of the error.
    code: &'static str,
}

impl Limit {
    fn of(name: &str) -> Self {
        let (value, setting, code) = match name {
            "members" => (128, "fixed", "too-many-members"),
            "topics" => (100_000, "fixed", "too-many-topics"),
            "partitions" => (1_000_000, "fixed", "too-many-partitions"),
            "partitions of one topic" => (16_384, "fixed", "invalid-partition-count"),
            "API tokens" => (1_000, "fixed", "api-tokens-full"),
            "join tokens" => (1_024, "fixed", "join-tokens-full"),
            "key" => (4 << 10, "fixed", "key-too-long"),
            "value" => (1 << 20, "fixed", "value-too-large"),
            "operations of a transaction" => (128, "`transaction-operations`", "operations-out-of-range"),
            "operations of a transaction, if raised" => (2_048, "fixed", "operations-out-of-range"),
            "encoded command" => (4 << 20, "fixed", "command-too-large"),
            "keys of one client" => (1_000_000, "`client-keys`", "key-quota"),
            "keys of all" => (10_000_000, "`total-keys`", "too-many-keys"),
            "bytes of one client" => (512 << 20, "`client-bytes`", "byte-quota"),
            "bytes of all" => (4 << 30, "`total-bytes`", "state-full"),
            "keys of one lease" => (10_000, "fixed", "lease-full"),
            "leases of one client" => (20_000, "`client-leases`", "lease-quota"),
            "leases of all clients" => (90_000, "fixed", "too-many-leases"),
            "leases" => (100_000, "fixed", "too-many-leases"),
            "sessions of one client" => (2_000, "`client-sessions`", "session-quota"),
            "sessions of all clients" => (9_000, "fixed", "too-many-sessions"),
            "sessions" => (10_000, "fixed", "too-many-sessions"),
            "requests per second of one client to one node" => {
                (100_000, "`client-requests-per-second`", "request-quota")
            }
            _ => panic!("there is no limit {name}"),
        };
        Self { value, setting, code }
    }

    /// Asserts that an error has the code of the limit, and names its value and its setting.
    #[track_caller]
    fn is_named(&self, code: &str, error: &impl Display) {
        let text = error.to_string();
        assert_eq!(code, self.code, "{text}");
        let mut numbers = text.split(|c: char| !c.is_ascii_digit());
        assert!(numbers.any(|number| number.parse() == Ok(self.value)), "{text}");
        assert!(text.contains(self.setting), "{text}");
    }

    #[track_caller]
    fn refuses<T>(&self, result: Result<T, WriteError>) {
        let error = result.err().unwrap();
        self.is_named(error.code(), &error);
    }
}

/// Waits until the health of the cluster has a finding of `kind` with the use of a limit, such as "128 members".
async fn shows(rig: &Rig, kind: ProblemKind, used: usize, name: &str) {
    let text = format!("the cluster has {used} {name},");
    rig.until(1, |health| {
        let mut findings = health.findings.iter();
        findings.any(|found| found.kind() == Some(kind) && found.message.contains(&text))
    })
    .await;
}
