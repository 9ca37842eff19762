//! Configuration sources of a node, and `rivven-node config`.

use std::path::Path;

use rivven_cluster::ClusterConfig;
use rivven_types::codes;

use crate::cli::{args::RunArgs, failure::Failure, output::Output};

/// Prefix of environment variables that are settings.
const ENV_PREFIX: &str = "RIVVEN_CLUSTER__";

/// Loads the configuration of `rivven-node run`. Flags override the environment, which overrides the file, which
/// overrides the defaults.
pub(crate) fn load(args: &RunArgs) -> Result<ClusterConfig, Failure> {
    let mut config = match &args.config {
        Some(file) => ClusterConfig::from_yaml_file(file)?,
        None => super::dev::config(),
    };
    config.apply_env(environment()?)?;
    let flags = [
        ("cluster.data_dir", "--data-dir", &args.data_dir),
        ("cluster.tls_dir", "--tls-dir", &args.tls_dir),
    ];
    for (path, flag, value) in flags {
        if let Some(value) = value {
            let text = value.to_str().ok_or_else(|| {
                let cause = format!("{flag} is not UTF-8");
                let remedy = "choose a path that is";
                Failure::new(codes::PATH_NOT_UTF8, cause).with_remedy(remedy)
            })?;
            config.set(path, text, flag)?;
        }
    }
    if let Some(id) = &args.node_id {
        config.set("cluster.node_id", id, "--node-id")?;
    }
    if args.records {
        config.set("cluster.records.enabled", "true", "--records")?;
    }
    config.validate()?;
    Ok(config)
}

/// Checks `file` with the environment applied, as `run` reads it.
pub(crate) fn check(file: &Path, out: &mut Output) -> Result<(), Failure> {
    let mut config = ClusterConfig::from_yaml_file(file)?;
    config.apply_env(environment()?)?;
    config.validate()?;
    out.line(format_args!(
        "{} is valid; the effective configuration is:",
        file.display()
    ));
    out.fields(serde_json::json!({ "file": file.to_string_lossy() }));
    show(&config, out);
    Ok(())
}

/// Prints the effective configuration.
pub(super) fn show(config: &ClusterConfig, out: &mut Output) {
    let yaml = config.effective().to_yaml();
    if out.is_json() {
        let settings: Option<serde_json::Value> = serde_saphyr::from_str(&yaml).ok();
        out.fields(serde_json::json!({ "config": settings }));
    }
    out.line(yaml.trim_end());
}

/// Environment variables that are UTF-8. A setting that is not UTF-8 is an error; other such variables are skipped.
fn environment() -> Result<Vec<(String, String)>, Failure> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        match (name.into_string(), value.into_string()) {
            (Ok(name), Ok(value)) => variables.push((name, value)),
            (Ok(name), Err(_)) if name.starts_with(ENV_PREFIX) => {
                let cause = format!("{name} is not UTF-8");
                let remedy = "choose a value that is";
                return Err(Failure::new(codes::PATH_NOT_UTF8, cause).with_remedy(remedy));
            }
            _ => {}
        }
    }
    Ok(variables)
}
