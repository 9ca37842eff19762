//! `rivven-node cert`: creates certificates.

pub(crate) mod holder;
mod join;
mod renew;
mod revoke;
mod rotate;

use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueEnum};
use rivven_cluster::NodeId;
use rivven_transport::{
    KeyKind,
    identity::{
        AccessChange, AccessRole, CA_KEY_FILE, CERT_FILE, HostName, Issued, KEY_FILE, KeyGrant, KeyGrants,
        MAX_HOSTS, SanTemplate, Subject, issue_for_hosts, issue_with_access, node_dir_name, subject_dir_name,
        write_cluster_with,
    },
};
use rivven_types::codes;

use self::{
    holder::{HolderArgs, key_prefix},
    join::JoinTokenArgs,
    renew::RenewArgs,
    revoke::RevokeArgs,
    rotate::RotateArgs,
};
use super::{
    args::{AskArgs, ChangeArgs},
    failure::Failure,
    output::Output,
    typed::trimmed,
};

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a new cluster whose authority stays offline: that authority, and a certificate and keys for each node.
    ///
    /// Each node's directory also gets a permit, with which these nodes found one cluster within a week.
    Init {
        /// Ids of the nodes, separated by commas.
        #[arg(long, value_delimiter = ',', required = true, value_name = "ID,…", value_parser = trimmed::<NodeId>)]
        nodes: Vec<NodeId>,
        /// DNS name or IP address of each node's host, in the order of --nodes. HTTPS clients can then verify the
        /// nodes by these names.
        #[arg(long, value_delimiter = ',', value_name = "HOST,…", value_parser = trimmed::<HostName>)]
        hosts: Vec<HostName>,
        /// Output directory. Existing files are not overwritten.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Template of the URI that identifies the holder in a certificate. It must equal the setting
        /// `cluster.tls.name_template` of every node.
        #[arg(long, value_name = "URI", default_value_t)]
        name_template: SanTemplate,
        /// Kind of the private keys of the certificate authority and of the nodes.
        #[arg(long, value_enum, default_value_t = Key::P256)]
        key: Key,
    },
    /// Issue a certificate for a node, client or operator, or renew an existing one.
    ///
    /// A new holder also gets a private key. A renewal keeps the holder's private key.
    Issue {
        /// Directory of the authority, with ca.pem and ca.key: /etc/rivven/ca after `init`, or that of `cert init`.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        #[command(flatten)]
        holder: HolderArgs,
        /// DNS name or IP address of a node's host, for HTTPS clients. Can be repeated. By default, a node keeps its
        /// earlier hosts.
        #[arg(long = "host", value_name = "HOST", value_parser = trimmed::<HostName>, conflicts_with_all = ["client", "operator"])]
        hosts: Vec<HostName>,
        /// Role of an operator or client: client, viewer, manager or admin. `token create --help` explains the roles.
        ///
        /// By default, a holder keeps its earlier role. A new operator gets the role admin, and a new client the role
        /// client. In a directory that `cert init` did not write, name the role or the prefixes.
        #[arg(long, value_name = "ROLE", conflicts_with = "node")]
        role: Option<AccessRole>,
        /// Let the holder read keys with this prefix, or all keys with `*`. Can be repeated.
        ///
        /// With --read or --write, the holder may use only the keys that these options name. Without them, the role
        /// client may use all keys, and the roles viewer and manager may use none. Without them, a holder also keeps
        /// its earlier prefixes, unless --role names a role other than client.
        #[arg(long, value_name = "PREFIX", value_parser = key_prefix, conflicts_with = "node")]
        read: Vec<String>,
        /// Let the holder read and change keys with this prefix, or all keys with `*`. Can be repeated.
        ///
        /// End the prefix with its separator, as in `jobs/`, because `jobs` also covers `jobs-archive/1`. To grant one
        /// lock, write `rivven/locks/NAME@`.
        #[arg(long, value_name = "PREFIX", value_parser = key_prefix, conflicts_with = "node")]
        write: Vec<String>,
        /// Template of the URI that identifies the holder in a certificate. Use the same one as for `cert init`.
        #[arg(long, value_name = "URI", default_value_t)]
        name_template: SanTemplate,
    },
    /// Create or renew a node's certificate in its TLS directory, in place of the node.
    ///
    /// Run it in a container that has the authority's key, so that the node needs no access to that key. A running node
    /// reads the new certificate by itself.
    Renew(RenewArgs),
    /// Replace the certificate authority of a running cluster without an interruption. Each run does one of three
    /// steps.
    #[command(name = "rotate-ca")]
    RotateCa(RotateArgs),
    /// List the certificates that the members of a running cluster have seen, the join tokens, and the revocations.
    List(AskArgs),
    /// Revoke certificates. Every member at once closes the connections that use them, and refuses new ones.
    Revoke(RevokeArgs),
    /// Delete a revocation, so that its certificates are accepted again.
    Unrevoke {
        /// Number of the revocation, as `cert list` prints it.
        #[arg(required_unless_present = "ended")]
        id: Option<u64>,
        /// Delete all revocations that are no longer needed, because their certificates can no longer be valid or be
        /// renewed.
        #[arg(long, conflicts_with = "id")]
        ended: bool,
        #[command(flatten)]
        ask: ChangeArgs,
    },
    /// Request a join token from a running node. With it, `rivven-node join` sets up one node, once.
    JoinToken(JoinTokenArgs),
}

/// Kind of a private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Key {
    /// Ed25519, which browsers do not accept.
    Ed25519,
    /// ECDSA over P-256.
    P256,
}

impl From<Key> for KeyKind {
    fn from(key: Key) -> Self {
        match key {
            Key::Ed25519 => Self::Ed25519,
            Key::P256 => Self::P256,
        }
    }
}

pub(crate) fn run(command: CertCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        CertCommand::Init {
            nodes,
            hosts,
            out: dir,
            name_template,
            key,
        } => init(&nodes, &hosts, &dir, (&name_template, key.into()), out),
        CertCommand::Issue {
            ca,
            holder,
            hosts,
            role,
            read,
            write,
            name_template,
        } => {
            let holder = holder.subject();
            let access = access(role, (read, write))?;
            issue(&ca, holder, &hosts, (access, &name_template), out)
        }
        CertCommand::Renew(args) => renew::run(args, out),
        CertCommand::RotateCa(args) => rotate::run(&args, out),
        CertCommand::List(args) => revoke::list(&args, out),
        CertCommand::Revoke(args) => revoke::revoke(args, out),
        CertCommand::Unrevoke { id, ask, .. } => revoke::unrevoke(id, &ask, out),
        CertCommand::JoinToken(args) => join::token(&args, out),
    }
}

/// Creates the certificates and keys of a new cluster below `dir`.
fn init(
    nodes: &[NodeId],
    hosts: &[HostName],
    dir: &Path,
    (template, kind): (&SanTemplate, KeyKind),
    out: &mut Output,
) -> Result<(), Failure> {
    if !hosts.is_empty() && hosts.len() != nodes.len() {
        let cause = format!(
            "--nodes has {} entries, and --hosts has {}",
            nodes.len(),
            hosts.len()
        );
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy("name one host for each node"));
    }
    let cluster = write_cluster_with(dir, nodes, template, kind)?;
    for (node, host) in nodes.iter().zip(hosts) {
        issue_for_hosts(dir, *node, template, std::slice::from_ref(host))?;
    }
    let tls_dir = |node: &NodeId| dir.join(node_dir_name(*node)).display().to_string();
    let listed = nodes
        .iter()
        .map(|node| serde_json::json!({ "node_id": node, "tls_dir": tls_dir(node) }));
    out.fields(serde_json::json!({
        "cluster_id": cluster.to_string(),
        "nodes": listed.collect::<Vec<_>>(),
        "ca_key": dir.join(CA_KEY_FILE).to_string_lossy(),
    }));
    out.line(format_args!("cluster {cluster}"));
    for node in nodes {
        let path = dir.join(node_dir_name(*node));
        out.line(format_args!(
            "node {node}: give it {} as --tls-dir, or copy it to <data_dir>/tls",
            path.display()
        ));
    }
    out.line(format_args!(
        "keep {} away from the nodes: anyone who can read it can impersonate any node",
        dir.join(CA_KEY_FILE).display()
    ));
    Ok(())
}

/// Role and keys that the command names.
fn access(
    role: Option<AccessRole>,
    (read, write): (Vec<String>, Vec<String>),
) -> Result<AccessChange, Failure> {
    let grant = |may_write| move |prefix| KeyGrant { prefix, may_write };
    let grants: Vec<_> = read
        .into_iter()
        .map(grant(false))
        .chain(write.into_iter().map(grant(true)))
        .collect();
    if grants.is_empty() {
        return Ok(AccessChange { role, keys: None });
    }
    let grants = KeyGrants::new(grants).map_err(|error| Failure::new(codes::BAD_GRANT, error))?;
    let keys = Some(grants);
    Ok(AccessChange { role, keys })
}

/// Issues a certificate for `holder`, signed by the certificate authority in `ca`.
fn issue(
    ca: &Path,
    holder: Option<Subject>,
    hosts: &[HostName],
    (access, template): (AccessChange, &SanTemplate),
    out: &mut Output,
) -> Result<(), Failure> {
    let holder = holder.ok_or_else(|| {
        Failure::new(codes::NO_HOLDER, "the command names no certificate holder")
            .with_remedy("give --node, --client or --operator")
    })?;
    let dir = ca.join(subject_dir_name(&holder));
    if hosts.len() > MAX_HOSTS {
        let cause = format!("a certificate names at most {MAX_HOSTS} hosts");
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy("give --host less often"));
    }
    let issued = match holder {
        Subject::Node(node) => issue_for_hosts(ca, node, template, hosts)?,
        _ => issue_with_access(ca, &holder, template, access)?,
    };
    out.fields(serde_json::json!({
        "holder": format!("{}/{}", holder.role(), holder.id()),
        "tls_dir": dir.to_string_lossy(),
        "is_renewed": matches!(issued, Issued::Renewed),
    }));
    match issued {
        // An issuer may have given the node another key.
        Issued::Renewed if holder.is_member() => out.line(format_args!(
            "{holder}: replace its {CERT_FILE} and {KEY_FILE} with those in {}; a running node reads the new files by itself",
            dir.display()
        )),
        Issued::Renewed => out.line(format_args!(
            "{holder}: replace its {CERT_FILE} with {}; a running process reads the new file by itself",
            dir.join(CERT_FILE).display()
        )),
        Issued::Added if holder.is_member() => out.line(format_args!(
            "{holder}: give it {} as --tls-dir, or copy it to <data_dir>/tls; a new node also needs `rivven-node member add {}`",
            dir.display(),
            holder.id()
        )),
        Issued::Added => out.line(format_args!(
            "{holder}: give it {} as --tls-dir of commands such as `rivven-node kv`; `rivven-node context set` saves it",
            dir.display()
        )),
    }
    Ok(())
}
