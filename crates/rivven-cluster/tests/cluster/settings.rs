//! The table of settings in the documentation equals the settings.

use rivven_cluster::{partition::Scope, topics::SettingKey};

#[test]
fn every_setting_is_documented() {
    let mut table = String::from("| Key | Of | Default | Values |\n|---|---|---|---|\n");
    for key in SettingKey::up_to(u32::MAX) {
        let of = match key.scope {
            Scope::Cluster => "the cluster",
            Scope::Topic => "the cluster, or a topic",
        };
        let name = key.name;
        let default = key.default;
        let values = key.values;
        table += &format!("| `{name}` | {of} | `{default}` | {values} |\n");
    }
    let documented = include_str!("../../../4-cluster/rivven-cluster-partitions/src/settings.md");
    assert!(
        documented.ends_with(&table),
        "the table of src/settings.md must be:\n{table}"
    );
}
