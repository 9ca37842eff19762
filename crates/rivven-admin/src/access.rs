//! Access to the API: credentials, permissions, and checks of the host and the site of a request.

pub(crate) mod admin_token;
pub(crate) mod check;
pub(crate) mod founding;
pub(crate) mod host_check;
pub(crate) mod permission;
pub(crate) mod proof;
pub(crate) mod site_check;
