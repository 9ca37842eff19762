//! Time to live of the leases that a write creates, renews or keeps.

use std::time::Duration;

use rivven_kv::{KvCommand, KvResponse, Lifetime, Refusal};
use rivven_types::codes;

use crate::WriteError;

/// Shortest time to live that `command` gives to a key.
pub(super) fn of_keys(command: &KvCommand) -> Option<Duration> {
    command.lifetimes().filter_map(of_lifetime).min()
}

/// Time to live of the lease that was granted or renewed.
pub(super) const fn of_lease(response: &KvResponse) -> Option<Duration> {
    match response {
        KvResponse::Leased { ttl_ms, .. } => Some(Duration::from_millis(*ttl_ms)),
        _ => None,
    }
}

/// Names the cause and the remedy if a write with a `part_of_level_10` is refused below that feature level. A node of
/// release 0.1.5 refuses it as malformed. Returns any other `error` unchanged.
pub(super) fn explain(part_of_level_10: Option<&str>, error: WriteError) -> WriteError {
    let causes = [codes::FEATURE_NOT_FINALIZED, codes::MALFORMED_REQUEST];
    let Some(part) = part_of_level_10.filter(|_| causes.iter().any(|code| error.code() == *code)) else {
        return error;
    };
    let message =
        format!("{part} needs level 10 of feature `rivven`; upgrade every member, then finalise the level");
    WriteError::Refused(Refusal::new(codes::FEATURE_NOT_FINALIZED, message))
}

const fn of_lifetime(lifetime: Lifetime) -> Option<Duration> {
    match lifetime {
        Lifetime::Ttl(ttl_ms) => Some(Duration::from_millis(ttl_ms)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_cannot_decode_a_kept_expiry_is_a_missing_level() {
        for (keeps_expiry, refused, explained) in [
            (true, "malformed-request", "feature-not-finalized"),
            (true, "key-quota", "key-quota"),
            (false, "malformed-request", "malformed-request"),
        ] {
            let error = WriteError::Refused(Refusal::new(refused, ""));
            let part = keeps_expiry.then_some("keeping the expiry of a key");
            assert_eq!(explain(part, error).code(), explained);
        }
    }
}
