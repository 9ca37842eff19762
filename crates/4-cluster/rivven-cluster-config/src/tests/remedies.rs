//! Notations of values in files and in variables; following a remedy yields a valid value.

use super::*;

fn with_variable(key: &str, value: &str) -> Result<ClusterConfig, ConfigError> {
    let mut config = ClusterConfig::new(1);
    config.apply_env([(format!("RIVVEN_CLUSTER__{key}"), value)])?;
    config.validate()?;
    Ok(config)
}

/// `docker run --env-file` and similar tools keep quotes and Windows line endings.
#[test]
fn variables_are_read_without_the_quotes_around_them() {
    for value in ["/a b", "\"/a b\"", "'/a b'", " /a b \r", "\"/a b\"\r"] {
        let config = with_variable("DATA_DIR", value).unwrap();
        assert_eq!(config.data_dir.as_deref(), Some("/a b".as_ref()), "{value:?}");
    }
    assert_eq!(
        with_variable("ZONE", "\"eu #1\"").unwrap().zone.as_deref(),
        Some("eu #1")
    );
    assert_eq!(with_variable("WEIGHT", "'50'").unwrap().weight, 50);
    assert!(
        with_variable("RAFT__LEASE_READS", "True")
            .unwrap()
            .raft
            .lease_reads
    );
    let refused = |key, value, expected: &str| {
        let error = with_variable(key, value).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected:?} is not in:\n{error}");
    };
    refused("DATA_DIR", "\"/a", "one quote of two is missing");
    refused("ZONE", "'eu", "one quote of two is missing");
    refused(
        "DATA_DIR",
        "/a # the disk",
        "`#` begins no comment in a variable; write /a",
    );
}

#[test]
fn lists_in_variables_are_read_in_every_common_form() {
    let expected = ["a:1", "[::1]:2"].map(|addr| addr.parse().unwrap());
    for value in [
        "a:1,[::1]:2",
        "a:1 , [::1]:2,",
        "a:1 [::1]:2",
        "a:1\n[::1]:2\n",
        "[a:1, [::1]:2]",
        r#"["a:1","[::1]:2"]"#,
        r#""a:1","[::1]:2""#,
        r#""a:1,[::1]:2""#,
        "['a:1', '[::1]:2']",
    ] {
        let config = with_variable("RAFT__PEERS", value).unwrap();
        assert_eq!(config.raft.peers, expected, "{value:?}");
    }
    assert!(with_variable("RAFT__PEERS", "[]").unwrap().raft.peers.is_empty());
    for value in [
        "rpc=[::1]:1, b=h:2",
        "{rpc: '[::1]:1', b: h:2}",
        r#"{"rpc":"[::1]:1","b":"h:2"}"#,
        r#""rpc=[::1]:1,b=h:2""#,
    ] {
        let config = with_variable("ENDPOINTS", value).unwrap();
        let endpoints: Vec<_> = config
            .endpoints
            .iter()
            .map(|(name, addr)| format!("{name}={addr}"))
            .collect();
        assert_eq!(endpoints, ["b=h:2", "rpc=[::1]:1"], "{value:?}");
    }
}

/// Each line is a mistake, a part of its remedy, and the corrected line.
#[test]
fn every_remedy_works_when_it_is_typed() {
    let file = |line: &str| {
        let line = line
            .replace("\\n", "\n")
            .replace("<tab>", "\t")
            .replace("<nbsp>", "\u{a0}");
        format!("cluster:\n  node_id: 1\n  {line}\n")
    };
    for case in r#"
        raft: {peers: ["https://node2:9093"]} => host:port alone, without a scheme => raft: {peers: ["node2:9093"]}
        raft: {peers: ["node2:9093 node3:9093"]} => an entry of its own => raft: {peers: ["node2:9093", "node3:9093"]}
        raft: {peers: "node2:9093,node3:9093"} => write a list: ["node2:9093", "node3:9093"] => raft: {peers: ["node2:9093", "node3:9093"]}
        raft: {peers: "node2:9093"} => write a list: ["node2:9093"] => raft: {peers: ["node2:9093"]}
        raft: {peers: [node2: 9093]} => write "node2:9093", without a space => raft: {peers: ["node2:9093"]}
        raft: {peers: ["::1:9093"]} => as in [::1]:9093 => raft: {peers: ["[::1]:9093"]}
        raft: {lease_reads: "true"} => remove the quotes => raft: {lease_reads: true}
        weight: "50" => remove the quotes => weight: 50
        weight: 01 => write 1 => weight: 1
        weight: 50.0 => write 50 => weight: 50
        gossip: {protocol_period_ms: 500ms} => write 500 => gossip: {protocol_period_ms: 500}
        gossip: {bind_address: "0.0.0.0:7946"} => write "0.0.0.0" => gossip: {bind_address: "0.0.0.0"}
        raft.priority: 1 => `priority` belongs in `cluster.raft` => raft: {priority: 1}
        issuer: {ca_key: a} => `issuer` belongs in `cluster.tls` => tls: {issuer: {ca_key: a}}
        dataDir: /a => did you mean `data_dir` => data_dir: /a
        zone: “eu” => this quotation mark => zone: "eu"
        data_dir: "C:\temp" => in single quotes => data_dir: 'C:\temp'
        zone: 7 => put it in quotes => zone: "7"
        zone: true => put it in quotes => zone: "true"
        bind_address: 9193 => "0.0.0.0:9193" => bind_address: "0.0.0.0:9193"
        bind_address: ":9193" => "0.0.0.0:9193" => bind_address: "0.0.0.0:9193"
        bind_address: "node1:9193" => "0.0.0.0:9193" => bind_address: "0.0.0.0:9193"
        bind_address: "10.0.0.1" => as in "10.0.0.1:9093" => bind_address: "10.0.0.1:9093"
        bind_address: "[::]" => as in "[::]:9093" => bind_address: "[::]:9093"
        bind_address: [::]:9193 => quotes: "[::]:9193" => bind_address: "[::]:9193"
        raft: {peers: [[::1]:9093]} => quotes: "[::1]:9093" => raft: {peers: ["[::1]:9093"]}
        raft:\n    peers:\n      - [::1]:9093 => quotes: "[::1]:9093" => raft:\n    peers:\n      - "[::1]:9093"
        raft:\n    peers:\n      - a:1\n      -b:2 => after the hyphen => raft:\n    peers:\n      - a:1\n      - b:2
        <tab>weight: 1 => indent with spaces => weight: 1
        zone:<nbsp>a\n  weight: 1 => no-break space => zone: a\n  weight: 1
        data_dir: "C:\data" => in single quotes => data_dir: 'C:\data'
        zone: a: b => put the value in quotes => zone: "a: b"
        zone: *a => put the value in quotes => zone: "*a"
        zone: @a => put the value in quotes => zone: "@a"
        zone: {{ zone }} => put the value in quotes => zone: "{{ zone }}"
        zone a\n  weight: 1 => a colon and a space => zone: a\n  weight: 1
        raft:\n    priority 1\n    lease_reads: true => line before lacks the colon => raft:\n    priority: 1\n    lease_reads: true
        zone: a\n   weight: 1 => in the same column => zone: a\n  weight: 1
        zone: a\n weight: 1 => in the same column => zone: a\n  weight: 1
    "#
    .trim()
    .lines()
    {
        let parts: Vec<&str> = case.split(" => ").map(str::trim).collect();
        let &[mistake, remedy, corrected] = parts.as_slice() else {
            panic!("not a case: {case:?}");
        };
        let error = verdict(&file(mistake)).expect_err(mistake).to_string();
        assert!(error.contains(remedy), "{remedy:?} is not in:\n{error}");
        verdict(&file(corrected)).unwrap();
    }
}

#[test]
fn a_second_document_is_refused_in_plain_words() {
    let two = "cluster:\n  node_id: 1\n---\ncluster:\n  node_id: 2\n";
    let error = verdict(two).unwrap_err().to_string();
    assert!(error.contains("`---`") && !error.contains("from_"), "{error}");
    for one in [
        "---\ncluster:\n  node_id: 1\n",
        "cluster:\n  node_id: 1\n---\n",
        "cluster:\n  node_id: 1\n...\n",
    ] {
        assert_eq!(verdict(one).unwrap().node_id, 1, "{one:?}");
    }
}

#[test]
fn no_path_begins_with_a_tilde() {
    for key in [
        "DATA_DIR",
        "TLS_DIR",
        "TLS__ISSUER__CA_KEY",
        "RECORDS__DIR",
        "BACKUP__DIR",
        "BACKUP__COPY_PROGRAM",
        "AUDIT__FILE",
    ] {
        for path in ["~", "~/x", "~ann/x"] {
            let error = with_variable(key, path).unwrap_err().to_string();
            assert!(
                error.contains("only a shell expands `~`"),
                "{key}={path}: {error}"
            );
        }
    }
    with_variable("DATA_DIR", "./~/x").unwrap();
    let refused = ClusterConfig::dev_cluster("~/x", 1).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::InvalidInput);
}

#[test]
fn no_path_begins_with_a_variable() {
    for path in ["$HOME/d", "${HOME}/d", "$(VOLUME)/d", "%APPDATA%/d"] {
        let error = with_variable("DATA_DIR", path).unwrap_err().to_string();
        assert!(
            error.contains("only a shell expands variables"),
            "{path}: {error}"
        );
    }
    with_variable("DATA_DIR", "./$HOME/d").unwrap();
}
