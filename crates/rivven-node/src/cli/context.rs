//! `rivven-node context`: saves how to reach clusters, so that commands need no flags for it.

mod file;

use std::{collections::BTreeMap, time::Duration};

use clap::{Args, Subcommand};
use rivven_cluster::{ClientConfig, PeerAddr};
use rivven_transport::{
    Carrier, Provider,
    identity::{Access, KeyGrant, NodeIdentity, SanTemplate},
};
use rivven_types::{
    codes,
    internal::{ShellCommand, shell_option},
};
use serde::Serialize;

pub(crate) use self::file::{Context, Contexts};
use super::{
    failure::{Failure, unusable_certificate},
    output::{Output, joined, printable, shown, table},
    runtime::block_on,
    typed::trimmed,
};

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List saved clusters. An asterisk marks the one that commands use by default.
    List,
    /// Use a saved cluster by default.
    Use {
        /// Name of the context.
        name: String,
    },
    /// Save the addresses of a cluster and your certificate under a name. Checks the certificate, but does not connect.
    Set(SetArgs),
    /// Remove a saved cluster. The files of its certificate are not deleted.
    Remove {
        /// Name of the context.
        name: String,
    },
    /// Show a saved cluster, with the holder and the permissions of its certificate.
    Show {
        /// Name of the context. Default: the current one.
        name: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SetArgs {
    /// Name of the context, of your choice.
    name: String,
    /// Addresses of one or more nodes, separated by commas. Default: unchanged.
    #[arg(long, value_name = "ADDR,…", value_delimiter = ',', value_parser = trimmed::<PeerAddr>)]
    server: Vec<PeerAddr>,
    /// Directory with ca.pem, node.pem and node.key, as `cert issue --operator` writes it. Default: unchanged.
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<std::path::PathBuf>,
    /// Template of the URI that identifies the holder in a certificate. Use the same one as for `cert init`. Default:
    /// unchanged.
    #[arg(long, value_name = "URI")]
    name_template: Option<SanTemplate>,
    /// Protocol: quic or tcp. Use tcp through a load balancer or a tunnel. Default: unchanged.
    #[arg(long, value_name = "NAME")]
    carrier: Option<Carrier>,
}

/// Saved cluster, for `-o json`.
#[derive(Serialize)]
struct ContextBody<'a> {
    name: &'a str,
    servers: Vec<String>,
    tls_dir: String,
    name_template: Option<String>,
    carrier: String,
    is_current: bool,
}

/// Saved cluster with the holder of its certificate, for `-o json`.
#[derive(Serialize)]
struct ShownBody<'a> {
    #[serde(flatten)]
    context: ContextBody<'a>,
    /// Holder and cluster that the certificate names; `null` if it cannot be used.
    holder: Option<String>,
    cluster: Option<String>,
    /// Role of the holder, and the keys that it is restricted to; `null` for all keys.
    role: Option<String>,
    keys: Option<&'a [KeyGrant]>,
    /// Reason why the certificate cannot be used.
    problem: Option<String>,
}

impl<'a> ContextBody<'a> {
    fn new(contexts: &Contexts, name: &'a str, context: &Context) -> Self {
        Self {
            name,
            servers: context.servers.iter().map(ToString::to_string).collect(),
            tls_dir: context.tls_dir.display().to_string(),
            name_template: context.name_template.as_ref().map(ToString::to_string),
            carrier: context.carrier.unwrap_or_default().to_string(),
            is_current: contexts.current.as_deref() == Some(name),
        }
    }
}

pub(crate) fn run(command: ContextCommand, out: &mut Output) -> Result<(), Failure> {
    let mut contexts = Contexts::load()?;
    match command {
        ContextCommand::List => {
            let all = contexts.contexts.iter();
            let bodies = all.map(|(name, context)| ContextBody::new(&contexts, name, context));
            let contexts_body = BTreeMap::from([("contexts", bodies.collect::<Vec<_>>())]);
            if out.json(&contexts_body) {
                return Ok(());
            }
            let mut table = table(["", "NAME", "SERVERS", "CERTIFICATE"]);
            for (name, context) in &contexts.contexts {
                let mark = if contexts.current.as_ref() == Some(name) {
                    "*"
                } else {
                    ""
                };
                let dir = context.tls_dir.display().to_string();
                table.add_row([mark, name, &joined(&context.servers, ","), &dir]);
            }
            out.table(table);
        }
        ContextCommand::Use { name } => {
            contexts.find(&name)?;
            contexts.current = Some(name.clone());
            contexts.save()?;
            out.fields(serde_json::json!({ "name": name, "is_current": true }));
            out.line(format_args!("commands use {name} from now on"));
        }
        ContextCommand::Set(args) => set(contexts, args, out)?,
        ContextCommand::Remove { name } => {
            contexts.find(&name)?;
            contexts.contexts.remove(&name);
            contexts.current = contexts.current.filter(|current| *current != name);
            contexts.save()?;
            out.fields(serde_json::json!({ "name": name }));
            out.line(format_args!("removed {name}"));
        }
        ContextCommand::Show { name } => show(&contexts, name, out)?,
    }
    Ok(())
}

fn set(mut contexts: Contexts, args: SetArgs, out: &mut Output) -> Result<(), Failure> {
    let SetArgs {
        name,
        server,
        tls_dir,
        name_template,
        carrier,
    } = args;
    let earlier = contexts.contexts.get(&name);
    let servers = match earlier {
        Some(earlier) if server.is_empty() => earlier.servers.clone(),
        _ => server,
    };
    let tls_dir = match (tls_dir, earlier) {
        (Some(dir), _) => std::path::absolute(dir)?,
        (None, Some(earlier)) => earlier.tls_dir.clone(),
        (None, None) => return Err(incomplete(&name)),
    };
    if servers.is_empty() {
        return Err(incomplete(&name));
    }
    let name_template = name_template.or_else(|| earlier?.name_template.clone());
    let context = Context {
        servers,
        tls_dir,
        name_template,
        carrier: carrier.or_else(|| earlier?.carrier),
    };
    check(&context)?;
    contexts.contexts.insert(name.clone(), context);
    let is_current = *contexts.current.get_or_insert_with(|| name.clone()) == name;
    let path = contexts.save()?;
    out.fields(serde_json::json!({ "name": name, "is_current": is_current, "file": path.to_string_lossy() }));
    out.line(format_args!("saved {name} in {}", shown(&path)));
    if !is_current {
        out.line(format_args!(
            "use it with {}, or by default after `{}`",
            shell_option("--context", &name),
            ShellCommand::new("rivven-node context use").operand(&name)
        ));
    }
    Ok(())
}

fn incomplete(name: &str) -> Failure {
    let cause = "a new context needs servers and a certificate";
    let remedy = format!("write `{}`", file::set_command(name));
    Failure::new(codes::CONTEXT_INCOMPLETE, cause).with_remedy(remedy)
}

/// Checks that the certificate can be used, without a connection.
fn check(context: &Context) -> Result<(), Failure> {
    let mut config = ClientConfig::new(&context.tls_dir, context.servers.clone());
    config.name_template = context.name_template.clone().unwrap_or_default();
    block_on(async {
        let transport = config.open_transport().map_err(unusable_certificate)?;
        transport.shutdown(Duration::ZERO).await;
        Ok(())
    })
}

fn show(contexts: &Contexts, name: Option<String>, out: &mut Output) -> Result<(), Failure> {
    let Some(name) = name.or_else(|| contexts.current.clone()) else {
        let cause = "no context is in use";
        let remedy = "save one with `rivven-node context set NAME --server ADDR --tls-dir DIR`";
        return Err(Failure::new(codes::UNKNOWN_CONTEXT, cause).with_remedy(remedy));
    };
    let context = contexts.find(&name)?;
    let template = context.name_template.clone().unwrap_or_default();
    let identity = NodeIdentity::load_as(&context.tls_dir, &template, &Provider::default());
    let names = identity.as_ref().ok().map(NodeIdentity::name);
    let access = identity.as_ref().ok().and_then(NodeIdentity::access);
    let shown = ShownBody {
        context: ContextBody::new(contexts, &name, &context),
        holder: names.map(|names| names.subject.to_string()),
        cluster: names.map(|names| names.cluster.to_string()),
        role: access.as_ref().map(|access| access.role().to_string()),
        keys: access.as_ref().and_then(Access::keys).map(|keys| keys.list()),
        problem: identity.as_ref().err().map(ToString::to_string),
    };
    if out.json(&shown) {
        return Ok(());
    }
    let mut table = table([]);
    table.add_row(["name", &name]);
    table.add_row(["servers", &joined(&context.servers, ",")]);
    table.add_row(["carrier", &shown.context.carrier]);
    table.add_row(["certificate", &shown.context.tls_dir]);
    let rest = [
        ("template", shown.context.name_template),
        ("holder", shown.holder),
        ("role", shown.role),
        ("keys", shown.keys.map(grants)),
        ("cluster", shown.cluster),
        ("problem", shown.problem),
    ];
    for (title, value) in rest {
        if let Some(value) = value {
            table.add_row([title, &value]);
        }
    }
    out.table(table);
    Ok(())
}

/// Keys that a holder may use, such as `read a/, write b/`.
fn grants(grants: &[KeyGrant]) -> String {
    let grant = |KeyGrant { prefix, may_write }: &KeyGrant| {
        let prefix = if prefix.is_empty() { "*" } else { prefix };
        format!(
            "{} {}",
            if *may_write { "write" } else { "read" },
            printable(prefix)
        )
    };
    match grants {
        [] => "none".to_owned(),
        grants => joined(grants.iter().map(grant), ", "),
    }
}
