//! Long and exploding files are refused early, and no error repeats a long text.

use super::{parse, verdict};
use crate::{ClusterConfig, yaml::document::MAX_VALUES};

/// Error for `text`, which must be short.
fn refusal(text: &str) -> String {
    let error = verdict(text).unwrap_err().to_string();
    assert!(error.len() < 3_000, "{} bytes: {error:.3000}", error.len());
    error
}

#[test]
fn a_file_with_too_many_values_is_refused() {
    let lines = (0..MAX_VALUES).map(|number| format!("  route-{number}: 1\n"));
    let error = refusal(&format!("paths:\n{}", String::from_iter(lines)));
    let expected = format!("more than {MAX_VALUES} keys and values");
    assert!(error.contains(&expected), "{error}");
}

#[test]
fn aliases_count_with_their_copies() {
    let mut levels = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let copies = vec![format!("*a{}", level - 1); 9].join(", ");
        levels += &format!("a{level}: &a{level} [{copies}]\n");
    }
    let error = refusal(&levels);
    assert!(error.contains("keys and values"), "{error}");

    let copies = vec!["*a"; 90].join(", ");
    let error = refusal(&format!("a: &a {}\nb: [{copies}]", "x".repeat(100_000)));
    assert!(error.contains("bytes of text"), "{error}");

    let config = parse("cluster: { zone: &name east, data_dir: *name }").unwrap();
    assert_eq!(config.data_dir, Some("east".into()));
}

#[test]
fn no_error_repeats_a_long_text() {
    let long = "x".repeat(100_000);
    for text in [
        format!("cluster:\n  node_id: {long}"),
        format!("cluster:\n  ? {long}\n  : 1"),
        format!("cluster: {{ zone: {long}, nodeid: 1 }}"),
        format!("cluster: {{ node_id: 1, data_dir: ~/{long} }}"),
        format!("cluster: {{ zone: {long} ]"),
    ] {
        refusal(&text);
    }
    let variable = [("RIVVEN_CLUSTER__NODE_ID", &long)];
    let error = ClusterConfig::new(1).apply_env(variable).unwrap_err();
    assert!(error.to_string().len() < 3_000);
}
