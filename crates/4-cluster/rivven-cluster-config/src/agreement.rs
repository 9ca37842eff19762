//! Settings in which the nodes of a cluster should not differ. The schema states that for each setting.

use std::collections::BTreeMap;

use rivven_transport::issuer::RENEWABLE_FOR;

use crate::{
    ClusterConfig,
    schema::{self, Agreement},
    yaml::value::Written,
};

const DAY_S: u64 = 24 * 3_600;

/// Value of a setting that the nodes compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// Never [`Agreement::Free`].
    pub agreement: Agreement,
    /// Text of the value, as in YAML.
    pub value: String,
}

/// Settings that the nodes compare, by their names below `cluster`. `full` has the defaults that depend on other settings.
pub(crate) fn compared(full: &ClusterConfig) -> BTreeMap<String, Compared> {
    // These stay unset in `full`. An unset one equals its default.
    let mut full = full.clone();
    full.tls
        .expired_grace_days
        .get_or_insert(RENEWABLE_FOR.as_secs() / DAY_S);
    full.tcp_clients.get_or_insert_default();
    full.records.enabled.get_or_insert_default();
    full.audit.keys.get_or_insert_default();

    let mut settings = schema::described(&full);
    settings.retain(|setting| setting.key.agreement != Agreement::Free);
    let named = settings.into_iter().map(|setting| {
        let name = setting.path.get(1..).unwrap_or_default().join(".");
        let value = match setting.value {
            Written::Absent => "the default".to_owned(),
            Written::Scalar(text) => text,
            Written::List(items) => items.join(", "),
            Written::Map(entries) => format!("{entries:?}"),
        };
        let agreement = setting.key.agreement;
        (name, Compared { agreement, value })
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use crate::{ClusterConfig, validate::CheckedConfig};

    use super::*;

    fn compared_in(settings: &str) -> BTreeMap<String, Compared> {
        let config = ClusterConfig::from_yaml_str(&format!("cluster: {{{settings}}}"), "node.yaml").unwrap();
        CheckedConfig::of(&config).unwrap().compared
    }

    #[test]
    fn a_default_that_is_written_out_equals_one_that_is_left_out() {
        let written = "node_id: 2, zone: a, tcp_clients: false, tls: {expired_grace_days: 365}, records: {enabled: false}, \
                       audit: {keys: false}, raft: {voter_target: 5, election_timeout_min_ms: 500}";
        assert_eq!(compared_in(written), compared_in("node_id: 1"));
    }
}
