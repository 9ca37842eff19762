//! Senders of requests: subject, role and permissions, and the certificates that are revoked.

pub(crate) mod access;
mod key_grants;
mod principal;
mod revocation;
mod rights;
mod subject;

pub use access::{Access, AccessError, AccessRole, DELETED_RECORDS, ParseAccessRoleError};

pub use key_grants::{KeyGrant, KeyGrantError, KeyGrants};

pub use principal::Principal;

pub use revocation::{
    CLOCK_TOLERANCE_S, CertificateRecord, Holder, KeyHash, PresentedCertificate, Revocations, RevokedBy,
    date_text,
};

pub use rights::Rights;

pub use subject::{Label, ParseNameError, Role, Roles, Subject};
