//! Parts for the handshakes of `rivven-transport`. They may change in any release.

pub use crate::{
    clock::WallClock,
    identity::{
        expiry::AuthorityRecord,
        holder::{operator_on_host, record_of, rights_of, rights_on_host},
        request::make,
        unchecked::unchecked,
        validity::validity,
    },
    issuer::due::{attempt_at, now, remind},
    upkeep::spawn_upkeep,
};
