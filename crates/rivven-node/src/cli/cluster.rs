//! Commands about the cluster as a whole: its founding, members, leader, settings, feature levels, quotas, states and gossip keys.

pub(crate) mod feature;
pub(crate) mod found;
pub(crate) mod gossip_keys;
pub(crate) mod leader;
pub(crate) mod member;
pub(crate) mod quota;
pub(crate) mod settings;
pub(crate) mod state;
