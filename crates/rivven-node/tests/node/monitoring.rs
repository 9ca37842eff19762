//! The files in `docs/monitoring` name only metrics and labels that nodes report.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use rivven_node::harness::Harness;
use serde_json::Value;

use crate::support::until;

/// Labels that Prometheus adds to every series; the last one on Kubernetes.
const ADDED: [&str; 3] = ["job", "instance", "namespace"];

/// Compares the files with the metrics of a cluster of three nodes, and leaves it without a quorum.
pub(crate) async fn check(harness: &mut Harness) {
    harness.client(2).unwrap().put("k", "v".into()).await.unwrap();
    let mut reported = of_streams();
    // The lag of followers is reported after a second, free disk space once it is measured.
    until("all metrics of a healthy cluster", async || {
        for id in harness.ids() {
            collect(&scrape(harness, id).await?, &mut reported);
        }
        for awaited in ["rivven_raft_follower_lag_entries", "rivven_disk_free_bytes"] {
            anyhow::ensure!(reported.contains_key(awaited), "{awaited}");
        }
        Ok(())
    })
    .await;
    for id in [2, 3] {
        harness.node_mut(id).unwrap().kill().unwrap();
    }
    until("a problem", async || {
        let text = scrape(harness, 1).await?;
        anyhow::ensure!(
            text.contains("\nrivven_node_problem{code=\"no-quorum\"} 1\n"),
            text
        );
        anyhow::ensure!(text.contains("\nrivven_quorum_voters_live 1\n"), text);
        collect(&text, &mut reported);
        Ok(())
    })
    .await;

    let rules = parse("alerts.yml");
    let tests = include_str!("../../../../docs/monitoring/alerts.test.yml");
    for rule in rules["groups"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|group| group["rules"].as_array().unwrap())
        .filter(|rule| rule["record"].is_null())
    {
        let expected = format!("alertname={}", rule["alert"]);
        assert!(tests.contains(&expected), "alerts.test.yml lacks {expected}");
        for text in ["summary", "description"] {
            assert!(rule["annotations"][text].is_string(), "{rule}: no {text}");
        }
    }
    assert_eq!(
        parse("prometheus.yml")["rule_files"],
        serde_json::json!(["alerts.yml"])
    );
    let mut expressions = Vec::new();
    for file in [&rules, &parse("grafana.json")] {
        find_expressions(file, &mut expressions);
    }
    assert!(expressions.len() > 30, "{expressions:?}");
    for (expression, texts) in expressions {
        let mut result = BTreeSet::from(ADDED);
        result.extend(expression.contains("rivven:node").then_some("cluster_id"));
        for (name, labels) in selectors(&expression) {
            let known = reported.get(name);
            let known = known.unwrap_or_else(|| panic!("no node reports {name}, in {expression}"));
            for label in labels {
                assert!(
                    ADDED.contains(&label) || known.contains(label),
                    "{name} has no label {label}"
                );
            }
            result.extend(known.iter().map(String::as_str));
        }
        for label in grouped(&expression).chain(shown(&texts)) {
            assert!(result.contains(label), "{expression} has no label {label}");
        }
    }
}

/// Names and labels of the metrics that only nodes with records report.
fn of_streams() -> BTreeMap<String, BTreeSet<String>> {
    let labels = |labels: &[&str]| labels.iter().map(|label| (*label).to_owned()).collect();
    let metrics = rivven_log::METRICS.iter().chain(rivven_group::METRICS);
    metrics
        .map(|metric| (metric.name.to_owned(), labels(metric.labels)))
        .collect()
}

async fn scrape(harness: &Harness, id: u64) -> anyhow::Result<String> {
    Ok(harness.node(id)?.health().text("/metrics").await?.1)
}

/// Adds the names of the samples, with their labels.
fn collect(text: &str, reported: &mut BTreeMap<String, BTreeSet<String>>) {
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        for (name, labels) in selectors(line) {
            let known = reported.entry(name.to_owned()).or_default();
            known.extend(labels.into_iter().map(str::to_owned));
        }
    }
}

fn is_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Names that begin with `rivven_`, and the labels in the braces that follow.
fn selectors(text: &str) -> Vec<(&str, Vec<&str>)> {
    let starts = text.match_indices("rivven_").map(|(at, _)| &text[at..]);
    starts
        .map(|rest| {
            let (name, rest) = rest.split_at(rest.find(|c: char| !is_name(c)).unwrap_or(rest.len()));
            let braced = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
            let pairs = braced.map_or("", |(pairs, _)| pairs).split(',').map(str::trim);
            let labels = pairs.filter(|pair| !pair.is_empty());
            let labels = labels.map(|pair| pair.split(|c: char| !is_name(c)).next().unwrap_or_default());
            (name, labels.collect())
        })
        .collect()
}

/// Labels by which an expression groups.
fn grouped(expression: &str) -> impl Iterator<Item = &str> {
    let groups = expression.split("by (").skip(1);
    groups.flat_map(|rest| rest.split(')').next().unwrap_or_default().split(", "))
}

/// Labels that texts show: `{{peer}}` in a legend, `$labels.code` in an annotation.
fn shown(texts: &str) -> impl Iterator<Item = &str> {
    let marks = ["{{", "$labels."].into_iter();
    let starts = marks.flat_map(|mark| texts.split(mark).skip(1));
    starts
        .map(|rest| rest.split(|c: char| !is_name(c)).next().unwrap_or_default())
        .filter(|label| !label.is_empty())
}

fn parse(file: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/monitoring")
        .join(file);
    let text = fs::read_to_string(path).unwrap();
    match file.ends_with(".json") {
        true => serde_json::from_str(&text).unwrap(),
        false => serde_saphyr::from_str(&text).unwrap(),
    }
}

/// Collects the values of all fields `expr`, each with the legend or the annotations beside it.
fn find_expressions(value: &Value, found: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match value.as_str().filter(|_| name == "expr") {
                    Some(expression) => {
                        let texts = [&fields.get("legendFormat"), &fields.get("annotations")];
                        found.push((expression.to_owned(), format!("{texts:?}")));
                    }
                    None => find_expressions(value, found),
                }
            }
        }
        Value::Array(values) => values.iter().for_each(|value| find_expressions(value, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
