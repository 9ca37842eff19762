//! Name in a certificate, `rivven://<cluster>/<role>/<id>`, and templates for other forms.

use std::{fmt, str::FromStr};

use rivven_types::{ClusterId, NodeId, explain};
use rustls_pki_types::CertificateDer;

use super::{ParseNameError, Role, Subject, x509::Certificate};

const SCHEME: &str = "rivven://";

/// Prefix of an authority's common name; the cluster id follows.
pub(super) const COMMON_NAME: &str = "rivven cluster ";

/// Longest template in bytes.
const MAX_TEMPLATE: usize = 200;

/// Placeholders of a template; each must occur once.
const PLACEHOLDERS: [&str; 3] = ["{cluster}", "{role}", "{id}"];

/// Cluster and subject that a certificate names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateName {
    /// Cluster of the holder.
    pub cluster: ClusterId,
    /// Holder of the certificate.
    pub subject: Subject,
}

/// Cluster and id of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeName {
    /// Cluster of the node.
    pub cluster: ClusterId,
    /// Id of the node.
    pub node: NodeId,
}

impl From<NodeName> for CertificateName {
    fn from(name: NodeName) -> Self {
        Self {
            cluster: name.cluster,
            subject: Subject::Node(name.node),
        }
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        CertificateName::from(*self).fmt(f)
    }
}

impl fmt::Display for CertificateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&SanTemplate::default().render(self))
    }
}

impl FromStr for CertificateName {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, ParseNameError> {
        SanTemplate::default().parse(text)
    }
}

/// Template for the URI in a certificate's subject alternative name.
///
/// The default is `rivven://{cluster}/{role}/{id}`. Certificates of another authority may use another scheme,
/// such as SPIFFE: `spiffe://example.org/rivven/{cluster}/{role}/{id}`. All nodes of a cluster must use the
/// same template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SanTemplate {
    text: String,
    /// Text before the first placeholder; distinguishes names of this template from other URIs.
    prefix: String,
}

/// The text is not a valid template. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct SanTemplateError;

explain! {
    impl SanTemplateError -> &'static str {
        Self => BAD_SAN_TEMPLATE(
                "not a template of names: write a URI of at most 200 characters that holds {{cluster}}, \
                 {{role}} and {{id}} once each, every one a whole segment between slashes, as in \
                 rivven://{{cluster}}/{{role}}/{{id}} or \
                 spiffe://example.org/rivven/{{cluster}}/{{role}}/{{id}}",
            ),
    }
}

impl Default for SanTemplate {
    fn default() -> Self {
        Self {
            text: format!("{SCHEME}{{cluster}}/{{role}}/{{id}}"),
            prefix: SCHEME.into(),
        }
    }
}

impl fmt::Display for SanTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for SanTemplate {
    type Err = SanTemplateError;

    fn from_str(text: &str) -> Result<Self, SanTemplateError> {
        let (scheme, path) = text.split_once("://").ok_or(SanTemplateError)?;
        let known = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let fixed = |segment: &str| !segment.is_empty() && segment.bytes().all(known);
        let good = |segment: &str| PLACEHOLDERS.contains(&segment) || fixed(segment);
        let once = |placeholder: &&str| path.split('/').filter(|part| part == placeholder).count() == 1;
        // Placeholders fill whole segments, and no value contains a slash, so parsing is unambiguous.
        let valid = text.len() <= MAX_TEMPLATE
            && fixed(scheme)
            && path.split('/').all(good)
            && PLACEHOLDERS.iter().all(once);
        let prefix = text.split('{').next().filter(|_| valid).ok_or(SanTemplateError)?;
        Ok(Self {
            text: text.into(),
            prefix: prefix.into(),
        })
    }
}

impl SanTemplate {
    /// Formats `name` as a URI.
    #[must_use]
    pub fn render(&self, name: &CertificateName) -> String {
        let cluster = name.cluster.to_string();
        let id = name.subject.id();
        let segments = self.text.split('/').map(|segment| match segment {
            "{cluster}" => cluster.as_str(),
            "{role}" => name.subject.role().as_str(),
            "{id}" => id.as_str(),
            fixed => fixed,
        });
        segments.collect::<Vec<_>>().join("/")
    }

    /// Parses a URI written by [`Self::render`]. Accepts the canonical form only.
    ///
    /// # Errors
    /// [`ParseNameError`].
    pub fn parse(&self, uri: &str) -> Result<CertificateName, ParseNameError> {
        let mut cluster = None;
        let mut role = None;
        let mut id = None;
        let mut expected = self.text.split('/');
        let mut found = uri.split('/');
        loop {
            match (expected.next(), found.next()) {
                (Some("{cluster}"), Some(text)) => cluster = text.parse::<ClusterId>().ok(),
                (Some("{role}"), Some(text)) => role = text.parse::<Role>().ok(),
                (Some("{id}"), Some(text)) => id = Some(text),
                (Some(fixed), Some(text)) if fixed == text => {}
                (None, None) => break,
                _ => return Err(ParseNameError),
            }
        }
        let (Some(cluster), Some(role), Some(id)) = (cluster, role, id) else {
            return Err(ParseNameError);
        };
        let subject = Subject::parse(role, id)?;
        let name = CertificateName { cluster, subject };
        // Refuses other spellings, such as upper-case digits in the cluster id.
        if self.render(&name) == uri {
            Ok(name)
        } else {
            Err(ParseNameError)
        }
    }

    /// Reads the name in a certificate, which must have exactly one URI with this template's prefix.
    ///
    /// Does not verify the certificate.
    #[doc(hidden)]
    pub fn name_of(&self, certificate: &CertificateDer<'_>) -> Result<CertificateName, ParseNameError> {
        let certificate = webpki::EndEntityCert::try_from(certificate).map_err(|_| ParseNameError)?;
        let mut names = certificate
            .valid_uri_names()
            .filter(|uri| uri.starts_with(&self.prefix));
        match (names.next(), names.next()) {
            (Some(name), None) => self.parse(name),
            _ => Err(ParseNameError),
        }
    }
}

/// DNS name of a member, such as `node-3.rivven.internal`: for HTTP clients, which cannot check a URI. Browsers resolve
/// names in `.internal` in private networks only.
#[must_use]
pub fn dns_name(member: NodeId) -> String {
    format!("node-{member}.rivven.internal")
}

/// URI in the certificate of a cluster's authority.
pub(super) fn authority_uri(cluster: ClusterId) -> String {
    format!("{SCHEME}{cluster}/ca")
}

/// Cluster of an authority that `cert init` or a change of the authority created.
pub(super) fn cluster_of_authority(certificate: &CertificateDer<'_>) -> Option<ClusterId> {
    Certificate::read(certificate)
        .ok()?
        .uris()
        .iter()
        .find_map(|uri| authority_cluster(uri))
}

/// Cluster in an [`authority_uri`].
pub(super) fn authority_cluster(uri: &str) -> Option<ClusterId> {
    uri.strip_prefix(SCHEME)?.strip_suffix("/ca")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{super::Label, *};

    fn name(subject: Subject) -> CertificateName {
        CertificateName {
            cluster: ClusterId::from_bytes([0xab; 16]),
            subject,
        }
    }

    #[test]
    fn a_name_has_one_spelling() {
        let node = name(Subject::Node(7));
        let text = node.to_string();
        assert_eq!(text, "rivven://abababab-abab-abab-abab-abababababab/node/7");
        assert_eq!(text.parse(), Ok(node));
        for wrong in [
            text.replace("node/7", "node/07"),
            text.replace("node/7", "node/+7"),
            text.replace("node/7", "node/"),
            text.replace("node/7", "ca/7"),
            text.replace("node/7", "client/A"),
            text.replace('a', "A"),
            text.replace('-', ""),
            text.replace("rivven", "spiffe"),
            format!("{text}/x"),
        ] {
            assert_eq!(wrong.parse::<CertificateName>(), Err(ParseNameError), "{wrong}");
        }
    }

    #[test]
    fn every_role_can_be_parsed_in_every_template() {
        let label = Label::new("back-up.2").unwrap();
        for template in [
            "rivven://{cluster}/{role}/{id}",
            "spiffe://example.org/rivven/{cluster}/{role}/{id}",
            "spiffe://example.org/{role}/of/{cluster}/x/{id}/end",
        ] {
            let template: SanTemplate = template.parse().unwrap();
            for subject in [
                Subject::Node(7),
                Subject::Observer(8),
                Subject::Operator(label.clone()),
                Subject::Client(label.clone()),
            ] {
                let name = name(subject);
                assert_eq!(template.parse(&template.render(&name)), Ok(name));
            }
        }
    }

    #[test]
    fn ambiguous_templates_are_refused() {
        for wrong in [
            "",
            "rivven",
            "rivven://{cluster}/{role}",
            "rivven://{cluster}/{role}/{id}/{id}",
            "rivven://{cluster}/{role}-{id}",
            "rivven://{cluster}/{role}/{id}/{zone}",
            "rivven://{cluster}//{role}/{id}",
            "{cluster}://{role}/{id}",
            "rivven://{cluster}/{role}/{id}/ä",
        ] {
            assert_eq!(wrong.parse::<SanTemplate>(), Err(SanTemplateError), "{wrong}");
        }
    }
}
