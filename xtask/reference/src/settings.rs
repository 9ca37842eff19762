//! Tables of the settings of a node and of the cluster.

use rivven_cluster_config::{Agreement, settings_reference};
use rivven_settings::{Key, Scope};

use crate::markdown::table;

pub(crate) fn of_a_node() -> String {
    let rows = settings_reference().into_iter().map(|setting| {
        let agreement = match setting.agreement {
            Agreement::Free => "",
            Agreement::Advised => "should be",
            Agreement::Required => "must be",
        };
        [
            format!("`{}`", setting.name),
            setting.default.to_owned(),
            setting.values,
            setting.effect.to_owned(),
            agreement.to_owned(),
        ]
    });
    let head = [
        "Setting below `cluster`",
        "Default",
        "Valid values",
        "Meaning",
        "Equal on all nodes",
    ];
    table(head, rows)
}

pub(crate) fn of_the_cluster() -> String {
    let rows = Key::ALL.iter().map(|key| {
        let scope = match key.scope {
            Scope::Cluster => "the cluster",
            Scope::Topic => "the cluster or a topic",
        };
        [
            format!("`{}`", key.name),
            format!("`{}`", key.default),
            key.values.to_owned(),
            scope.to_owned(),
            key.level.to_string(),
        ]
    });
    table(
        [
            "Setting",
            "Default",
            "Values and their effect",
            "Set for",
            "Feature level",
        ],
        rows,
    )
}
