//! Check that a directory holds the present authority of the asked cluster, before anything is changed.

use rivven_admin::internal::MemberAuthoritiesBody;
use rivven_transport::identity::Rotation;
use rivven_types::codes;

use super::survey::trusted;
use crate::cli::failure::Failure;

/// Refuses a directory that does not know an authority which a member trusts: with it, the change would cut off the
/// holders of that authority's certificates.
pub(super) fn check(rotation: &Rotation, members: &[MemberAuthoritiesBody]) -> Result<(), Failure> {
    let known = rotation.known_authorities()?;
    let is_strange = |member: &&MemberAuthoritiesBody| {
        let mut trusted = trusted(member).into_iter();
        trusted.any(|authority| !known.contains(&authority))
    };
    let Some(member) = members.iter().find(is_strange) else {
        return Ok(());
    };
    let node = member.node;
    let dir = rotation.dir().display();
    if !rotation.names_cluster(&member.certificate) {
        let cause = format!("{dir} holds the authority of another cluster than that of node {node}");
        let remedy = "name the directory with this cluster's ca.key with --ca. Nothing was changed";
        return Err(Failure::new(codes::AUTHORITY_OF_OTHER_CLUSTER, cause).with_remedy(remedy));
    }
    let cause = format!(
        "node {node} trusts an authority that {dir} does not know, so another copy of this directory has begun to \
         change the authority"
    );
    let remedy = "run this command with that copy, and delete this one. If that copy is lost, first copy ca.pem and \
                  node.pem of every holder from here to its machine. Nothing was changed";
    Err(Failure::new(codes::AUTHORITY_CHANGED_ELSEWHERE, cause).with_remedy(remedy))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rivven_transport::identity::{NodeIdentity, write_cluster};

    use super::*;
    use crate::cli::cert::rotate::waiting::hex;

    /// Member with the files in `dir`.
    fn member(dir: &Path) -> MemberAuthoritiesBody {
        let identity = NodeIdentity::load(&dir.join("node-1")).unwrap();
        MemberAuthoritiesBody {
            node: 1,
            error: None,
            authorities: identity.trusted().iter().map(hex).collect(),
            certificate: identity.certificate_pem(),
            is_writable: true,
            issuer: None,
        }
    }

    #[test]
    fn only_the_directory_of_the_present_change_is_accepted() {
        let root = tempfile::tempdir().unwrap();
        let [ours, other] = ["ours", "other"].map(|name| root.path().join(name));
        for dir in [&ours, &other] {
            write_cluster(dir, &[1]).unwrap();
        }
        let before = member(&ours);
        let copy = Rotation::open(&ours).unwrap();
        let code = |rotation: &Rotation, member: &MemberAuthoritiesBody| {
            let checked = check(rotation, std::slice::from_ref(member));
            checked.map_err(|failure| failure.code().to_owned())
        };
        let elsewhere = Err("authority-of-other-cluster".to_owned());
        assert_eq!(code(&Rotation::open(&other).unwrap(), &before), elsewhere);
        let changed = Err("authority-changed-elsewhere".to_owned());
        let mut rotation = Rotation::open(&ours).unwrap();
        rotation.begin().unwrap();
        for finish in [false, true] {
            if finish {
                rotation.issue(|_| false).unwrap();
                rotation.switch_key().unwrap();
                rotation.finish().unwrap();
            }
            let present = member(&ours);
            assert_eq!(code(&rotation, &before), Ok(()), "a member that is behind");
            assert_eq!(code(&rotation, &present), Ok(()));
            assert_eq!(code(&copy, &present), changed);
        }
    }
}
