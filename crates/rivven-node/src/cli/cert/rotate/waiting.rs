//! Holders of certificates that still need something before a step.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use data_encoding::HEXLOWER;
use rivven_admin::internal::MemberAuthoritiesBody;
use rivven_transport::identity::{
    CA_FILE, CA_KEY_FILE, CertificateRecord, Holder, OLD_CA_FILE, Rotation, RotationStage, Subject,
};
use rivven_types::{codes, internal::shell_option};
use serde::Serialize;

use super::survey::{Survey, trusted};

/// Holder that would lose its connections if the change went on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Waiting {
    /// Role and id, such as `node/3`.
    pub(super) holder: String,
    pub(super) state: String,
    pub(super) todo: String,
    /// Step that must not begin before; 4 for the end of the change, which does not wait for [`CUT_OFF`].
    #[serde(skip)]
    pub(super) before: u8,
    #[serde(skip)]
    pub(super) is_member: bool,
}

/// Value of [`Waiting::before`] for clients and operators that `--force` has cut off.
pub(super) const CUT_OFF: u8 = 5;

/// Value of [`Waiting::before`] for holders that no step waits for, because no node sees which authorities they trust.
const UNSEEN: u8 = 6;

/// End of the instruction for a client or operator. Its new `ca.pem` lacks the earlier authority, so it refuses a member
/// that still has a certificate of that one, or gets one from an issuer with the earlier key.
const AFTER_MEMBERS: &str = "; first do what the list says for the nodes";

/// Work that the next run of the command does by itself.
const BY_ITSELF: &str = "nothing, this command updates it";

/// Lists the holders that are not up to date at the present stage: members, and the users of all certificates that the
/// cluster has seen or that have a directory beside the authority.
pub(super) fn waiting(rotation: &Rotation, survey: &Survey) -> Vec<Waiting> {
    let directory = rotation.certificates().unwrap_or_default();
    let members = survey.members.iter();
    let mut all: Vec<_> = members
        .flat_map(|found| member(rotation, survey, &directory, found))
        .collect();
    let mut users = users(rotation, survey, &directory);
    if rotation.stage() == RotationStage::Issued && !all.is_empty() {
        users
            .iter_mut()
            .for_each(|user| user.todo.push_str(AFTER_MEMBERS));
    }
    all.extend(users);
    all.extend(without_certificate(rotation, &survey.tokens));
    all
}

/// Clients that verify the nodes and present no certificate: the holders of `tokens`, and all that the cluster cannot name.
fn without_certificate(rotation: &Rotation, tokens: &[String]) -> Vec<Waiting> {
    if rotation.stage() != RotationStage::Begun {
        return Vec::new();
    }
    let holders = tokens.iter().map(|name| format!("token/{name}"));
    let waits = |holder| Waiting {
        holder,
        state: "may trust the earlier authority only".to_owned(),
        todo: trust_both(rotation),
        before: UNSEEN,
        is_member: false,
    };
    holders
        .chain(["any other client".to_owned()])
        .map(waits)
        .collect()
}

/// Instruction for a client after the first step; see [`Rotation::is_announced`].
fn trust_both(rotation: &Rotation) -> String {
    let both = rotation.dir().join(CA_FILE);
    format!("if it uses HTTPS, make it trust {} before step 2", both.display())
}

/// Lists all holders with a directory, for a change without an answer of the cluster.
pub(super) fn by_hand(rotation: &Rotation) -> Vec<Waiting> {
    let waits = |holder: String, todo: String| Waiting {
        holder,
        state: "was not asked".to_owned(),
        todo,
        before: 0,
        is_member: false,
    };
    let directory = rotation.certificates().unwrap_or_default().into_iter();
    let todo = |holder: &Holder| match rotation.stage() {
        RotationStage::Issued if !holder.subject().is_member() => copy(rotation, holder) + AFTER_MEMBERS,
        RotationStage::Idle | RotationStage::Begun | RotationStage::Issued | RotationStage::Finished => {
            copy(rotation, holder)
        }
    };
    let mut all: Vec<_> = directory
        .map(|record| waits(record.holder.to_string(), todo(&record.holder)))
        .collect();
    all.extend(without_certificate(rotation, &[]));
    if rotation.stage() >= RotationStage::Issued {
        let key = rotation.dir().join(CA_KEY_FILE);
        let todo = format!("copy {} to members that issue certificates", key.display());
        all.push(waits("issuers".to_owned(), todo));
    }
    all
}

fn member(
    rotation: &Rotation,
    survey: &Survey,
    directory: &[CertificateRecord],
    member: &MemberAuthoritiesBody,
) -> Vec<Waiting> {
    let new = rotation.new_authority();
    let holder = Holder::from(Subject::Node(member.node));
    let waits = |before, state: &str, todo: String| Waiting {
        holder: holder.to_string(),
        state: state.to_owned(),
        todo,
        before,
        is_member: true,
    };
    if let Some(error) = &member.error {
        let (state, todo) = silent(rotation, &holder, &error.code);
        return vec![waits(2, state, todo)];
    }
    let is_prepared = || {
        let mut own = directory.iter().filter(|record| record.holder == holder);
        own.all(|record| new.is_some_and(|new| record.issuer == new.name()))
    };
    let todo = || match survey.failed.get(&member.node) {
        _ if !rotation.signs_for(&trusted(member)) => copy(rotation, &holder),
        Some(error) => format!("correct this: {error}"),
        None if member.is_writable => BY_ITSELF.to_owned(),
        None if is_prepared() => format!("its files are read-only: {}", copy(rotation, &holder)),
        None => "its files are read-only: nothing before step 2".to_owned(),
    };
    let mut found = Vec::new();
    let trusts_new = new.is_some_and(|new| trusted(member).contains(&new.fingerprint()));
    if !trusts_new {
        // Members with read-only files get both files in the second step. Until then they accept the others, whose new
        // certificates are certified by the earlier authority too.
        let before = if member.is_writable { 2 } else { 3 };
        found.push(waits(before, "trusts the earlier authority only", todo()));
    } else if !rotation.has_new_certificate(&member.certificate) {
        found.push(waits(3, "has a certificate of the earlier authority", todo()));
    }
    if rotation.stage() == RotationStage::Finished && trusts_new && member.authorities.len() > 1 {
        found.push(waits(4, "still trusts the earlier authority", todo()));
    }
    if let Some(todo) = issuer_key(rotation, member) {
        found.push(Waiting {
            is_member: false,
            ..waits(3, "issues certificates with the earlier key", todo)
        });
    }
    found
}

/// State of a member that gave no answer but the error `code`, and what to do.
fn silent(rotation: &Rotation, holder: &Holder, code: &str) -> (&'static str, String) {
    let copy = copy(rotation, holder);
    if code == codes::UNKNOWN_METHOD {
        return ("is starting", "wait until it is ready".to_owned());
    }
    let remove = format!(
        "or remove it: rivven-node member remove {}",
        holder.subject().node()
    );
    // The others refuse a node that was away during a whole change.
    let todo = if rotation.dir().join(OLD_CA_FILE).exists() {
        format!("{copy} and start it, {remove}")
    } else {
        format!("start it, {remove}")
    };
    ("does not answer", todo)
}

/// Remedy for an issuer that still has the earlier key.
fn issuer_key(rotation: &Rotation, member: &MemberAuthoritiesBody) -> Option<String> {
    let new = rotation.new_authority().map(|new| hex(&new.fingerprint()));
    let issuer = member.issuer.as_ref()?;
    (rotation.stage() >= RotationStage::Issued && issuer.authority != new).then(|| {
        let key = rotation.dir().join(CA_KEY_FILE);
        format!(
            "copy {} to {} on its machine",
            key.display(),
            issuer.file.display()
        )
    })
}

/// Clients and operators that have not presented a certificate of the new authority.
fn users(rotation: &Rotation, survey: &Survey, directory: &[CertificateRecord]) -> Vec<Waiting> {
    let new = rotation.new_authority().map(|new| new.name());
    // Names of the authorities whose certificates a holder has presented.
    let mut holders: BTreeMap<Holder, BTreeSet<&str>> = BTreeMap::new();
    let valid = survey
        .certificates
        .certificates
        .iter()
        .filter(|known| known.state == "valid");
    for certificate in valid {
        if let Ok(holder) = certificate.holder.parse::<Holder>() {
            holders.entry(holder).or_default().insert(&certificate.issuer);
        }
    }
    let mut all = Vec::new();
    if holders.is_empty() && rotation.stage() != RotationStage::Finished {
        all.push(Waiting {
            holder: "clients".into(),
            state: "the cluster does not list their certificates yet".into(),
            todo: "wait some seconds".into(),
            before: 3,
            is_member: false,
        });
    }
    if let Some(own) = &survey.own {
        holders.entry(own.holder.clone()).or_default().insert(&own.issuer);
    }
    for record in directory.iter().filter(|record| !survey.is_revoked(record)) {
        holders.entry(record.holder.clone()).or_default();
    }
    let earlier = holders.into_iter().filter(|(holder, issuers)| {
        !holder.subject().is_member() && !new.is_some_and(|new| issuers.contains(new))
    });
    all.extend(earlier.map(|(holder, issuers)| user(&holder, issuers.is_empty(), rotation)));
    all
}

fn user(holder: &Holder, is_unseen: bool, rotation: &Rotation) -> Waiting {
    let (state, connect) = if is_unseen {
        let connect = ", and connect with it once; or delete that directory if nobody uses it";
        ("has not connected with a valid certificate", connect)
    } else {
        ("presents a certificate of the earlier authority", "")
    };
    let todo = match rotation.stage() {
        RotationStage::Idle => "nothing before step 1 is done".to_owned(),
        RotationStage::Begun => trust_both(rotation),
        RotationStage::Issued | RotationStage::Finished => copy(rotation, holder) + connect,
    };
    Waiting {
        holder: holder.to_string(),
        state: state.into(),
        todo,
        before: match rotation.stage() {
            RotationStage::Finished => CUT_OFF,
            _ => 3,
        },
        is_member: false,
    }
}

/// Instruction to replace the files of `holder` by hand.
fn copy(rotation: &Rotation, holder: &Holder) -> String {
    if let Some(dir) = rotation.dir_of(holder.subject()) {
        // An issuer may have given a member another key.
        let key = if holder.subject().is_member() {
            ", with node.key"
        } else {
            ""
        };
        return format!(
            "copy ca.pem and node.pem from {} to its machine{key}",
            dir.display()
        );
    }
    let id = holder.to_string();
    let (role, name) = id.split_once('/').unwrap_or_default();
    format!(
        "give it new files: {}",
        issue(rotation.dir(), &shell_option(&format!("--{role}"), name))
    )
}

fn issue(ca: &Path, holder: &str) -> String {
    format!(
        "rivven-node cert issue {} {holder}",
        shell_option("--ca", ca.display())
    )
}

pub(super) fn hex(fingerprint: &[u8; 32]) -> String {
    HEXLOWER.encode(fingerprint)
}

#[cfg(test)]
mod tests;
