//! Configuration sources of a node, and `rivven-node config`.

use std::path::Path;

use rivven_cluster::{ClusterConfig, configuration::Sections};
use rivven_types::codes;

use crate::{
    app::{App, Setup},
    cli::{args::RunArgs, failure::Failure, home, output::Output, runtime::block_on},
};

/// Prefix of the environment variables that may be settings. In those, `__` follows the name of the section.
const ENV_PREFIX: &str = "RIVVEN_";

/// Loads the settings of the node, for a command that has no use for the sections of the program.
pub(crate) fn load(args: &RunArgs) -> Result<ClusterConfig, Failure> {
    load_with_sections(args).map(|(config, _)| config)
}

/// Loads the configuration of `rivven-node run`. Flags override the environment, which overrides the file, which
/// overrides the defaults.
pub(super) fn load_with_sections(args: &RunArgs) -> Result<(ClusterConfig, Sections), Failure> {
    let (mut config, mut sections) = match &args.config {
        Some(file) => Sections::split_file(file)?,
        None if args.dev => (super::dev::config(), Sections::default()),
        None => Sections::split_file(home::config_file()?.as_path())?,
    };
    let variables = environment()?;
    config.apply_env(variables.iter().map(|(name, value)| (name, value)))?;
    sections.apply_env(variables);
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
    Ok((config, sections))
}

/// Checks `file` with the environment applied, as `run` reads it.
pub(crate) fn check(file: &Path, setup: Setup<'_>, out: &mut Output) -> Result<(), Failure> {
    let (config, sections) = load_with_sections(&RunArgs {
        config: Some(file.to_owned()),
        ..RunArgs::default()
    })?;
    let app = block_on(async { Ok(App::build(&config, sections, setup)?) })?;
    out.line(format_args!(
        "{} is valid; the effective configuration is:",
        file.display()
    ));
    out.fields(serde_json::json!({ "file": file.to_string_lossy() }));
    show(&app, out);
    Ok(())
}

/// Prints the effective configuration. It only names the sections of the program, which may hold secrets.
pub(super) fn show(app: &App, out: &mut Output) {
    let yaml = app.cluster_config().to_yaml();
    if out.is_json() {
        let settings: Option<serde_json::Value> = serde_saphyr::from_str(&yaml).ok();
        out.fields(serde_json::json!({ "config": settings }));
    }
    out.line(yaml.trim_end());
    for name in app.sections().read_names() {
        out.line(format_args!(
            "# The section `{name}` is valid. Its values are not shown."
        ));
    }
}

/// Environment variables that are UTF-8. A setting that is not UTF-8 is an error; other such variables are skipped.
fn environment() -> Result<Vec<(String, String)>, Failure> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        match (name.into_string(), value.into_string()) {
            (Ok(name), Ok(value)) => variables.push((name, value)),
            (Ok(name), Err(_)) if name.starts_with(ENV_PREFIX) && name.contains("__") => {
                let cause = format!("{name} is not UTF-8");
                let remedy = "choose a value that is";
                return Err(Failure::new(codes::PATH_NOT_UTF8, cause).with_remedy(remedy));
            }
            _ => {}
        }
    }
    Ok(variables)
}
