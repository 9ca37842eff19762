//! Runs the tutorial and the pages on deployment and disasters with a real Kubernetes and a real systemd, in namespaces.

pub(crate) mod backups;
pub(crate) mod first_year;
pub(crate) mod kubernetes;
mod machine;
pub(crate) mod steps;
pub(crate) mod systemd;
pub(crate) mod tutorial;
