//! `rivven-node settings`: settings of the whole cluster, which topics can override.

use std::collections::BTreeMap;

use clap::Subcommand;
use rivven_admin::internal::{ConfigureBody, Json, SettingBody, SettingsBody, ops};
use rivven_cluster::topics::SettingKey;
use rivven_types::codes;

use crate::cli::{
    args::{AskArgs, ChangeArgs},
    failure::Failure,
    output::{Output, printable, table},
};

#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// List the settings with their values, their defaults, and the effect of each valid value.
    List {
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Print the value of a setting.
    Get {
        /// Name of the setting, such as `moves-in-flight`.
        name: String,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Change a setting, at once and on all nodes.
    Set {
        /// Name of the setting, such as `moves-in-flight`. Names that begin with `x-` are reserved for your
        /// application.
        name: String,
        /// New value.
        value: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Return a setting to its default.
    Unset {
        /// Name of the setting.
        name: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub(crate) fn run(command: SettingsCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        SettingsCommand::List { ask } => {
            let all = ask.ask(async |client| client.send(ops::Settings).await)?;
            if out.json(&all) {
                return Ok(());
            }
            let mut table = table(["SETTING", "VALUE", "DEFAULT", "VALID VALUES, AND THEIR EFFECT"]);
            for (name, setting) in all.settings {
                table.add_row([
                    &*printable(&name),
                    &printable(&setting.value),
                    &printable(default(&name, &setting)),
                    setting.values.as_deref().unwrap_or("any text"),
                ]);
            }
            out.table(table);
        }
        SettingsCommand::Get { name, ask } => {
            let settings = ask.ask(async |client| client.send(ops::Settings).await)?;
            let setting = find(&settings, &name)?;
            out.done(setting, &setting.value);
        }
        SettingsCommand::Set { name, value, change } => {
            configure(&change, &name, Some(value.clone()))?;
            out.fields(serde_json::json!({ "name": name, "value": value }));
            out.line(format_args!("{name} is {value}"));
        }
        SettingsCommand::Unset { name, change } => {
            let settings = change.ask(async |client| client.send(ops::Settings).await)?;
            find(&settings, &name)?;
            configure(&change, &name, None)?;
            out.fields(serde_json::json!({ "name": name, "value": known_default(&name) }));
            match known_default(&name) {
                Some(value) => out.line(format_args!("{name} has its default: {value}")),
                None => out.line(format_args!("{name} is removed")),
            }
        }
    }
    Ok(())
}

fn configure(change: &ChangeArgs, name: &str, value: Option<String>) -> Result<(), Failure> {
    let settings = BTreeMap::from([(name.to_owned(), value)]);
    let body = Json::new(&ConfigureBody { settings });
    change
        .ask(async |client| client.send(ops::Configure { body }).await)
        .map(drop)
}

fn find<'a>(settings: &'a SettingsBody, name: &str) -> Result<&'a SettingBody, Failure> {
    settings.settings.get(name).ok_or_else(|| {
        let known: Vec<&str> = settings.settings.keys().map(String::as_str).collect();
        let cause = format!("there is no setting `{name}`");
        let remedy = format!("choose one of {}", known.join(", "));
        Failure::new(codes::UNKNOWN_SETTING, cause).with_remedy(remedy)
    })
}

fn default<'a>(name: &str, setting: &'a SettingBody) -> &'a str {
    match known_default(name) {
        Some(value) => value,
        None if setting.is_default => &setting.value,
        None => "-",
    }
}

fn known_default(name: &str) -> Option<&'static str> {
    let mut keys = SettingKey::up_to(u32::MAX);
    keys.find(|key| key.name == name).map(|key| key.default)
}
