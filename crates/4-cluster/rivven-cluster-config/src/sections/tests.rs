//! Sections of a program in a configuration file.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::*;

const FILE: &str = "cluster:
  node_id: 1
shop:
  name: corner
  password: hunter2
  database:
    max-connections: 8
";

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Limits {
    rate: f64,
    tags: Vec<String>,
    by_port: BTreeMap<u16, bool>,
    mode: Option<Mode>,
    pair: [u8; 2],
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Open,
    Invited { guests: u32 },
}

#[derive(Debug, PartialEq, Deserialize)]
struct Shop {
    name: String,
    password: String,
    database: Database,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Database {
    max_connections: u16,
    read_only: Option<bool>,
}

fn sections(text: &str, variables: &[(&str, &str)]) -> Result<Sections, ConfigError> {
    let mut sections = Sections::split(text, "node.yaml", &mut ClusterConfig::new(0))?;
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    sections.apply_env(variables.iter().map(owned).collect());
    Ok(sections)
}

/// Reads the section `shop` as a program does that has no other.
fn shop(text: &str, variables: &[(&str, &str)]) -> Result<Shop, ConfigError> {
    let mut sections = sections(text, variables)?;
    let shop = sections.read("shop")?;
    sections.refuse_unread().map(|()| shop)
}

#[test]
fn variables_override_the_file_and_take_the_type_and_spelling_of_their_field() {
    let variables = [
        ("RIVVEN_SHOP__PASSWORD", "0123"),
        ("RIVVEN_SHOP__DATABASE__MAX_CONNECTIONS", "9"),
        ("RIVVEN_SHOP__DATABASE__READ_ONLY", "TRUE"),
        ("RIVVEN_MAIL__NAME", "other"),
    ];
    let expected = Shop {
        name: "corner".into(),
        password: "0123".into(),
        database: Database {
            max_connections: 9,
            read_only: Some(true),
        },
    };
    assert_eq!(shop(FILE, &variables).unwrap(), expected);
}

#[test]
fn lists_mappings_and_variants_are_read() {
    let text = "limits: { rate: 2, by_port: { 80: true }, mode: { invited: { guests: 3 } }, pair: [1, 2] }";
    let read = |variables: &[(&str, &str)]| sections(text, variables).unwrap().read::<Limits>("limits");
    let expected = Limits {
        rate: 2.0,
        tags: vec!["a".into(), "7".into()],
        by_port: [(80, true)].into(),
        mode: Some(Mode::Invited { guests: 3 }),
        pair: [1, 2],
    };
    assert_eq!(read(&[("RIVVEN_LIMITS__TAGS", "a, 7")]).unwrap(), expected);
    assert_eq!(
        read(&[("RIVVEN_LIMITS__MODE", "open")]).unwrap().mode,
        Some(Mode::Open)
    );
    for wrong in [("RIVVEN_LIMITS__MODE", "shut"), ("RIVVEN_LIMITS__PAIR", "1,2,3")] {
        assert_eq!(read(&[wrong]).unwrap_err().code(), "config-invalid-value");
    }
}

#[test]
fn a_missing_section_works_if_the_type_allows() {
    let mut none = sections("cluster: { node_id: 1 }", &[]).unwrap();
    assert_eq!(none.read::<Limits>("limits").unwrap(), Limits::default());
    assert_eq!(none.read::<Option<Shop>>("shop").unwrap(), None);
    let error = none.read::<Shop>("shop").unwrap_err();
    assert_eq!(error.kind(), ConfigErrorKind::MissingKey);
    assert!(error.to_string().contains("node.yaml"), "{error}");
}

#[test]
fn a_mistake_names_its_place_and_its_field_and_shows_no_value() {
    for (from, to, code, place, words) in [
        (
            "password",
            "pasword",
            "config-unknown-key",
            (5, 3),
            "did you mean `password`?",
        ),
        (
            "shop",
            "shpo",
            "config-unknown-key",
            (3, 1),
            "did you mean `shop`?",
        ),
        (
            "shop:",
            "mail: hunter2\nshop:",
            "config-unknown-key",
            (3, 1),
            "cluster, shop",
        ),
        (
            "cluster",
            "clutser",
            "config-unknown-key",
            (1, 1),
            "did you mean `cluster`?",
        ),
        (
            "  node_id",
            "node_id",
            "config-unknown-key",
            (2, 1),
            "belongs in `cluster`",
        ),
        (
            ": 8",
            ": hunter2",
            "config-wrong-type",
            (7, 22),
            "`shop.database.max-connections`",
        ),
        (": 8", ": 70000", "config-invalid-value", (7, 22), "u16"),
        (
            "  name: corner\n",
            "",
            "config-missing-key",
            (3, 1),
            "`shop.name`",
        ),
        ("name", "password", "config-duplicate-key", (5, 3), "`password`"),
        (
            "shop:",
            "shop: {}\nshop:",
            "config-duplicate-key",
            (4, 1),
            "`shop`",
        ),
    ] {
        let error = shop(&FILE.replacen(from, to, 1), &[]).unwrap_err();
        let shown = error.to_string();
        assert_eq!(
            (error.code(), error.line_column()),
            (code, Some(place)),
            "{shown}"
        );
        assert!(shown.contains(words) && !shown.contains("hunter2"), "{shown}");
    }
    let shown = shop(FILE, &[("RIVVEN_SHOP__PASWORD", "hunter3")])
        .unwrap_err()
        .to_string();
    assert!(
        shown.contains("RIVVEN_SHOP__PASWORD") && !shown.contains("hunter3"),
        "{shown}"
    );
}

#[test]
fn a_variable_with_a_misspelt_section_is_refused() {
    for text in [FILE, "cluster: { node_id: 1 }"] {
        let error = shop(text, &[("RIVVEN_SHPO__NAME", "other")]).unwrap_err();
        assert_eq!(error.kind(), ConfigErrorKind::UnknownKey);
        assert!(error.to_string().contains("RIVVEN_SHPO__NAME"), "{error}");
    }
}

#[test]
fn no_debug_form_shows_a_value() {
    let mut config = ClusterConfig::new(0);
    let sections = Sections::split(FILE, "node.yaml", &mut config).unwrap();
    assert_eq!(config.node_id, 1);
    assert!(!format!("{config:?} {sections:?}").contains("hunter2"));
}

#[test]
fn a_name_that_the_node_uses_is_refused() {
    for name in ["cluster", "clusters", "raft", "data_dir", "", "a.b"] {
        let error = Sections::default().read::<Limits>(name).unwrap_err();
        assert_eq!(error.kind(), ConfigErrorKind::InvalidValue, "{name}");
    }
}

#[test]
fn only_another_value_is_a_change() {
    let changed = |text: &str| {
        sections(FILE, &[])
            .unwrap()
            .changed(&sections(text, &[]).unwrap())
    };
    assert!(changed(&FILE.replace("shop:", "# ours\nshop:")).is_empty());
    assert_eq!(changed(&FILE.replace(": 8", ": 9")), ["shop"]);
    assert_eq!(changed(&format!("{FILE}mail: {{}}")), ["mail"]);
}
