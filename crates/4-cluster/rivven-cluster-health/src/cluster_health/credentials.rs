//! Findings about authorities, and about the certificates of clients and operators. The verdict and the doctor share
//! them.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_transport::{
    identity::{CertificateRecord, Subject},
    internal::AuthorityRecord,
};
use rivven_types::{NodeId, internal::ShellCommand};

use super::{
    HealthFinding,
    finding::{CA_MACHINE, nodes, remaining},
    users::Users,
};

const DAY_S: u64 = 24 * 3_600;

/// Time before its end at which an operator must care about a certificate.
pub(super) const NOTICE_S: u64 = 14 * DAY_S;

/// The same for an authority, whose change involves every holder.
const AUTHORITY_NOTICE_S: u64 = 30 * DAY_S;

/// Maximum number of clients that a finding names.
const MAX_NAMED: usize = 10;

/// Whether a certificate is overdue for its renewal, which issuers make after two thirds of its life.
pub(super) const fn is_late(from_s: u64, until_s: u64, now_s: u64) -> bool {
    until_s.saturating_sub(now_s) < until_s.saturating_sub(from_s) / 4
}

/// Credentials of a cluster, except for the certificates of its nodes.
pub(crate) struct Credentials<'a> {
    authorities: BTreeMap<NodeId, &'a [AuthorityRecord]>,
    users: &'a [CertificateRecord],
}

impl<'a> Credentials<'a> {
    /// Ignores nodes that report no authorities.
    pub(crate) fn new(
        authorities: impl Iterator<Item = (NodeId, &'a [AuthorityRecord])>,
        users: &'a Users,
    ) -> Self {
        Self {
            authorities: authorities.filter(|(_, list)| !list.is_empty()).collect(),
            users: &users.0,
        }
    }

    pub(crate) fn findings(&self, now_s: u64) -> Vec<HealthFinding> {
        let in_use = self.in_use(now_s).into_iter();
        let expiring = in_use.filter_map(|(authority, on)| expiring_authority(authority, &on, now_s));
        let differing = self.differing().into_iter();
        differing
            .chain(expiring)
            .chain(self.expiring_users(now_s))
            .collect()
    }

    /// Ends of the certificates in use, with their holders.
    pub(crate) fn ends(&self, now_s: u64) -> impl Iterator<Item = (u64, String)> {
        let authorities = self.in_use(now_s).into_iter();
        let user = self.users.iter().find(|user| user.expires_s >= now_s);
        authorities
            .map(|(authority, _)| (authority.until_s, format!("authority `{}`", authority.name)))
            .chain(user.map(|user| (user.expires_s, user.holder.to_string())))
    }

    /// Authorities on which the certificate of a node, client or operator depends, with the nodes that have them.
    fn in_use(&self, now_s: u64) -> Vec<(&'a AuthorityRecord, Vec<NodeId>)> {
        let valid = self.users.iter().filter(|user| user.expires_s >= now_s);
        let issuers: BTreeSet<&str> = valid.map(|user| user.issuer.as_str()).collect();
        let mut found = BTreeMap::new();
        for (node, list) in &self.authorities {
            for authority in *list {
                let is_renewed = list
                    .iter()
                    .any(|other| other.name == authority.name && other.until_s > authority.until_s);
                if authority.is_above_node || (issuers.contains(authority.name.as_str()) && !is_renewed) {
                    let key = (authority.until_s, &authority.id, authority.is_trusted);
                    found
                        .entry(key)
                        .or_insert((authority, BTreeSet::new()))
                        .1
                        .insert(*node);
                }
            }
        }
        let found = found.into_values();
        found
            .map(|(authority, on)| (authority, on.into_iter().collect()))
            .collect()
    }

    /// Finding about the nodes that trust other authorities than most. It does not say who is right: the first node to
    /// take a step of a change is as alone as the last.
    fn differing(&self) -> Option<HealthFinding> {
        let mut groups: BTreeMap<BTreeMap<&str, &str>, Vec<NodeId>> = BTreeMap::new();
        for (node, list) in &self.authorities {
            let trusted = list.iter().filter(|authority| authority.is_trusted);
            let trusted = trusted.map(|authority| (authority.id.as_str(), authority.name.as_str()));
            groups.entry(trusted.collect()).or_default().push(*node);
        }
        let (usual, rest) = groups
            .iter()
            .max_by_key(|(trusted, on)| (on.len(), std::cmp::Reverse(trusted.len())))?;
        let others = || groups.iter().filter(|(trusted, _)| *trusted != usual);
        let mut odd: Vec<NodeId> = others().flat_map(|(_, on)| on).copied().collect();
        odd.sort_unstable();
        let verb = match odd.len() {
            0 => return None,
            1 => "trusts",
            _ => "trust",
        };
        let differences = others().flat_map(|(trusted, on)| {
            let on = nodes(on);
            let rest = nodes(rest);
            let lists = [
                (trusted, usual, on.clone(), rest.clone()),
                (usual, trusted, rest, on),
            ];
            lists.into_iter().flat_map(|(has, lacks, with, without)| {
                let only = has.iter().filter(|(id, _)| !lacks.contains_key(*id));
                only.map(move |(_, name)| {
                    format!("Certificates of `{name}` are accepted by {with}, and refused by {without}. ")
                })
            })
        });
        let finding = HealthFinding::of(ProblemKind::AuthoritiesDiffer, &odd)
            .title(format!("{} {verb} other certificate authorities than {}", nodes(&odd), nodes(rest)))
            .message(format!(
                "{}If a change of the authority has begun, complete its step with `rivven-node cert rotate-ca --ca DIR`. \
                 Otherwise give all nodes the same `ca.pem`; they read it without a restart.",
                differences.collect::<String>()
            ));
        Some(finding)
    }

    /// One finding for the clients and operators that are overdue, and a note for the others whose certificates end.
    fn expiring_users(&self, now_s: u64) -> impl Iterator<Item = HealthFinding> {
        // Short-lived certificates are replaced by other programs, or are meant to end.
        let is_lasting = |user: &CertificateRecord| user.expires_s.saturating_sub(user.issued_s) > NOTICE_S;
        let ending = self.users.iter().filter(|user| {
            user.expires_s.abs_diff(now_s) <= NOTICE_S && (user.expires_s >= now_s || is_lasting(user))
        });
        // An expired one is only worth a note: its holder may be gone for good.
        let (overdue, others): (Vec<_>, Vec<_>) = ending.partition(|user| {
            user.expires_s >= now_s && is_lasting(user) && is_late(user.issued_s, user.expires_s, now_s)
        });
        let groups = [(overdue, HealthState::Degraded), (others, HealthState::Healthy)];
        groups
            .into_iter()
            .filter_map(move |(users, state)| expiring_users(&users, state, now_s))
    }
}

/// End of a certificate as the predicate of a sentence.
fn ends(until_s: u64, now_s: u64) -> String {
    match until_s.checked_sub(now_s) {
        Some(left_s) => format!("expires in {}", remaining(left_s)),
        None => "has expired".to_owned(),
    }
}

fn expiring_authority(authority: &AuthorityRecord, on: &[NodeId], now_s: u64) -> Option<HealthFinding> {
    let AuthorityRecord {
        name,
        from_s,
        until_s,
        ..
    } = authority;
    if until_s.saturating_sub(now_s) > AUTHORITY_NOTICE_S {
        return None;
    }
    let holders = nodes(on);
    let finding = HealthFinding::of(ProblemKind::AuthorityExpiring, on).title(format!(
        "the certificate of the authority `{name}` {}",
        ends(*until_s, now_s)
    ));
    let finding = if authority.is_trusted {
        finding.message(format!(
            "Nodes ignore its end, but other programs, such as HTTPS clients, then refuse its certificates. Change the \
             authority, or renew its certificate with the same key, and replace `ca.pem` of {holders} and of all clients."
        ))
    } else {
        let message = format!(
            "From its end on, all peers refuse {holders}. Get a new certificate of this intermediate authority, and replace \
             the old one in `node.pem`; a node reads it without a restart."
        );
        let list = "openssl storeutl -noout -text -certs node.pem";
        finding.message(message).command(list).run_on(holders)
    };
    let state = match is_late(*from_s, *until_s, now_s) {
        true => HealthState::Degraded,
        false => HealthState::Healthy,
    };
    Some(HealthFinding { state, ..finding })
}

fn expiring_users(users: &[&CertificateRecord], state: HealthState, now_s: u64) -> Option<HealthFinding> {
    let (first, further) = users.split_first()?;
    let describe = |user: &CertificateRecord| format!("{} {}", user.holder, ends(user.expires_s, now_s));
    let mut title = format!("the certificate of {}", describe(first));
    let mut list = String::new();
    if !further.is_empty() {
        title = format!("{title} (and {} more)", further.len());
        let named = users.iter().take(MAX_NAMED);
        list = named.map(|user| describe(user) + "; ").collect::<String>()
            + "`rivven-node cert list` shows all. ";
    }
    let subject = first.holder.subject();
    let (issue, revoke) = match &subject {
        Subject::Operator(name) => (
            ShellCommand::new("rivven-node cert issue --ca DIR")
                .option("--operator", name)
                .to_string(),
            ShellCommand::new("rivven-node cert revoke")
                .option("--operator", name)
                .to_string(),
        ),
        client => (
            ShellCommand::new("rivven-node cert issue --ca DIR")
                .option("--client", client.id())
                .to_string(),
            ShellCommand::new("rivven-node cert revoke")
                .option("--client", client.id())
                .to_string(),
        ),
    };
    let finding = HealthFinding::of(ProblemKind::ClientCertificateExpiring, &[])
        .title(title)
        .message(format!(
            "{list}Nodes refuse an expired certificate. Issue a new one, and copy `node.pem` to the holder; this finding ends \
             when it has connected with that. If the holder is no longer used: `{revoke}`."
        ))
        .command(issue)
        .run_on(CA_MACHINE.to_owned());
    Some(HealthFinding { state, ..finding })
}
