//! `cluster.node_id`: a number, or the ordinal of the host name.

use rivven_types::NodeId;

use super::Check;
use crate::{
    ClusterConfig, ConfigError, ConfigErrorKind,
    yaml::{
        document::{Content, Node},
        value::{Mistake, Value, Written},
    },
};

/// Value of `cluster.node_id` that derives the id from the host name.
const FROM_HOSTNAME: &str = "from-hostname";

/// Maximum id of a new node: ids appear in JSON, which represents integers exactly only up to 2^53.
const MAX_NEW_ID: NodeId = 1 << 53;

/// Created together with the data directory of a node.
const IDENTITY_FILE: &str = "identity.json";

/// `cluster.node_id`: a number, or the ordinal of the host name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct OwnId {
    /// 0 if the setting is absent or the host name has no ordinal.
    pub(crate) number: NodeId,
    /// Host name without an ordinal.
    pub(crate) bad_hostname: Option<String>,
}

impl OwnId {
    /// Id that host `name` stands for: its ordinal plus 1.
    fn of_host(name: String) -> Self {
        match ordinal(&name).and_then(|ordinal| ordinal.checked_add(1)) {
            Some(number) => Self {
                number,
                bad_hostname: None,
            },
            None => Self {
                number: 0,
                bad_hostname: Some(name),
            },
        }
    }
}

/// Ordinal of a host: the number after the last hyphen of its first label.
fn ordinal(host: &str) -> Option<u64> {
    let (own, _domain) = host.split_once('.').unwrap_or((host, ""));
    let (_, digits) = own.rsplit_once('-')?;
    // `parse` would accept a leading `+`.
    digits
        .bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

impl Value for OwnId {
    fn expected() -> String {
        format!("{}, or `{FROM_HOSTNAME}`", NodeId::expected())
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        match &node.content {
            Content::Text(text) | Content::Untyped(text) if text.trim() == FROM_HOSTNAME => Ok(
                Self::of_host(gethostname::gethostname().to_string_lossy().into_owned()),
            ),
            _ => NodeId::read(node).map(|number| Self {
                number,
                bad_hostname: None,
            }),
        }
    }

    fn write(&self) -> Written {
        match self.bad_hostname {
            Some(_) => Written::Scalar(FROM_HOSTNAME.into()),
            None => self.number.write(),
        }
    }
}

pub(crate) fn check(check: &Check<'_>, full: &ClusterConfig) -> Result<(), ConfigError> {
    const PATH: &str = "cluster.node_id";
    let data_dir = full.data_dir.as_deref();
    match (full.node_id, &full.bad_hostname) {
        (0, Some(host)) => {
            let problem = format!("the host name {host:?} does not end in a hyphen and a number");
            let help =
                "host names count from 0: `rivven-0` is node 1, `rivven-1` node 2; or write the number";
            Err(check.invalid(PATH, problem, help))
        }
        (0, None) => {
            let message = "`cluster.node_id` is not given, or 0";
            let error = ConfigError::new(ConfigErrorKind::MissingKey, check.origin(PATH), message);
            Err(error.help("give this node a number of its own, 1 or higher: the one in its certificate"))
        }
        // The limit does not apply to nodes that already have a data directory.
        (id, _) if id > MAX_NEW_ID && !data_dir.is_some_and(|dir| dir.join(IDENTITY_FILE).exists()) => {
            let problem = format!("JSON cannot represent {id} exactly");
            Err(check.invalid(PATH, problem, format!("write a number from 1 to {MAX_NEW_ID}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_count_from_zero_and_nodes_from_one() {
        let check = |host: &str, expected: NodeId| {
            let id = OwnId::of_host(host.into());
            assert_eq!(
                (id.number, id.bad_hostname.is_some()),
                (expected, expected == 0),
                "{host:?}"
            );
        };
        check("rivven-0", 1);
        check("rivven-11", 12);
        check("my-rivven-2.rivven.default.svc.cluster.local", 3);
        check("rivven-0.", 1);
        check("rivven-007", 8);
        // Names without a hyphen do not tell whether hosts count from 0 or from 1.
        for host in [
            "node3",
            "localhost",
            "",
            "-",
            "rivven-",
            "rivven-+1",
            "rivven.zone-3",
            "rivven-0a",
        ] {
            check(host, 0);
        }
        check("rivven-18446744073709551615", 0);
    }

    #[test]
    fn the_host_name_is_read_from_file_variable_and_flag_and_gives_way_to_a_number() {
        let own = OwnId::of_host(gethostname::gethostname().to_string_lossy().into_owned());
        let text = "cluster: {node_id: from-hostname}";
        let mut config = ClusterConfig::from_yaml_str(text, "node1.yaml").unwrap();
        assert_eq!(config.node_id, own.number);
        assert_eq!(
            ClusterConfig::from_yaml_str(&config.to_yaml(), "again").unwrap(),
            config
        );
        config.set("cluster.node_id", "7", "--node-id").unwrap();
        config.validate().unwrap();
        assert_eq!(config.node_id, 7);
        config
            .apply_env([("RIVVEN_CLUSTER__NODE_ID", "from-hostname")])
            .unwrap();
        assert_eq!(config.node_id, own.number);
        config
            .set("cluster.node_id", "from-hostname", "--node-id")
            .unwrap();
        assert_eq!(config.node_id, own.number);

        config.node_id = 0;
        config.bad_hostname = Some("web".into());
        let error = config.validate().unwrap_err().to_string();
        for part in ["\"web\"", "`rivven-0` is node 1", "--node-id from-hostname"] {
            assert!(error.contains(part), "{part:?} is not in:\n{error}");
        }
        config.node_id = 3;
        config.validate().unwrap();
    }

    #[test]
    fn ids_that_json_cannot_carry_are_for_nodes_that_have_them() {
        let dir = tempfile::tempdir().unwrap();
        let with = |id: NodeId| {
            let mut config = ClusterConfig::new(id);
            config.data_dir = Some(dir.path().into());
            config.validate()
        };
        with(MAX_NEW_ID).unwrap();
        for id in [MAX_NEW_ID + 1, NodeId::MAX] {
            let error = with(id).unwrap_err();
            assert_eq!(error.code(), "config-invalid-value");
            assert!(
                error.to_string().contains("from 1 to 9007199254740992"),
                "{error}"
            );
        }
        std::fs::write(dir.path().join(IDENTITY_FILE), "{}").unwrap();
        with(NodeId::MAX).unwrap();
    }
}
