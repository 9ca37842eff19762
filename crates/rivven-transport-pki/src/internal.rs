//! Parts for the handshakes of `rivven-transport`. They may change in any release.

pub use crate::{
    clock::WallClock,
    identity::{
        credentials::TlsCredentials,
        expiry::{AuthorityRecord, IdentityDetails},
        holder::{principal_of, record_of},
        request::make,
        unchecked::unchecked,
        validity::validity,
        watch::ReloadFiles,
    },
    issuer::{
        due::{attempt_at, now, remind},
        issuance::JOINS_FROM,
    },
    join::{ledger::UNAVAILABLE, token::content::TokenContent},
    upkeep::spawn_upkeep,
};
