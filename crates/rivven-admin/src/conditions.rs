//! Conditional requests: `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! Other conditions are ignored: no resource has a modification date or is served in ranges (sections 13.1.3 to
//! 13.1.5).

use std::{collections::BTreeSet, fmt::Display};

use http_body_util::{BodyExt as _, Empty};
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH},
};
use rivven_types::codes;

use crate::error::{ApiError, Body};

/// Entity tag (section 8.8.3).
#[derive(Clone, Debug, PartialEq, Eq)]
struct Tag {
    weak: bool,
    opaque: Vec<u8>,
}

/// Value of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    Any,
    These(Vec<Tag>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

impl Conditions {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, ApiError> {
        Ok(Self {
            if_match: Tags::of(headers, &IF_MATCH)?,
            if_none_match: Tags::of(headers, &IF_NONE_MATCH)?,
        })
    }

    /// Applies the conditions to `response`, the answer of a read.
    pub(crate) fn check(&self, response: Response<Body>) -> Response<Body> {
        if !response.status().is_success() {
            return response;
        }
        let tag = response.headers().get(ETAG);
        let tag = tag.and_then(|tag| parse(tag.as_bytes())?.into_iter().next());
        // The order is that of section 13.2.2. `If-None-Match` on a read uses the weak comparison.
        if let Some(tags) = &self.if_match
            && !tags.contain(tag.as_ref(), |one, other| !one.weak && one == other)
        {
            return not_met("the current entity tag is not in If-Match").into_response();
        }
        match &self.if_none_match {
            Some(tags) if tags.contain(tag.as_ref(), |one, other| one.opaque == other.opaque) => {
                not_modified(response)
            }
            _ => response,
        }
    }

    /// Revisions at which a write may change the key.
    pub(crate) fn revisions(&self) -> Revisions {
        let matching = match &self.if_match {
            None => Revisions::any(),
            Some(Tags::Any) => Revisions::NoneOf(BTreeSet::from([0])),
            // A weak tag does not guarantee that the value is the same byte for byte.
            Some(Tags::These(tags)) => {
                let strong = tags.iter().filter(|tag| !tag.weak);
                Revisions::OneOf(strong.filter_map(Tag::revision).collect())
            }
        };
        let others = match &self.if_none_match {
            None => Revisions::any(),
            Some(Tags::Any) => Revisions::only(0),
            Some(Tags::These(tags)) => Revisions::NoneOf(tags.iter().filter_map(Tag::revision).collect()),
        };
        matching.and(others)
    }
}

impl Tags {
    fn of(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, ApiError> {
        let mut found = None;
        for line in headers.get_all(name) {
            if line.as_bytes().trim_ascii() == b"*" {
                return Ok(Some(Self::Any));
            }
            let tags = parse(line.as_bytes()).ok_or_else(|| malformed(name))?;
            found.get_or_insert_with(Vec::new).extend(tags);
        }
        Ok(found.map(Self::These))
    }

    /// Returns `true` if `tag` is among these. `None` is a resource without a tag.
    fn contain(&self, tag: Option<&Tag>, equal: impl Fn(&Tag, &Tag) -> bool) -> bool {
        match self {
            Self::Any => true,
            Self::These(tags) => tag.is_some_and(|tag| tags.iter().any(|other| equal(tag, other))),
        }
    }
}

impl Tag {
    /// Revision of a key with this tag.
    fn revision(&self) -> Option<u64> {
        let text = std::str::from_utf8(&self.opaque).ok()?;
        let revision: u64 = text.parse().ok().filter(|revision| *revision > 0)?;
        (revision.to_string() == text).then_some(revision)
    }
}

/// Parses a list of tags; `None` if it is invalid.
fn parse(list: &[u8]) -> Option<Vec<Tag>> {
    let mut tags = Vec::new();
    let mut rest = list.trim_ascii_start();
    while !rest.is_empty() {
        // A list may contain empty elements (section 5.6.1.2).
        if let Some(next) = rest.strip_prefix(b",") {
            rest = next.trim_ascii_start();
            continue;
        }
        let quoted = rest.strip_prefix(b"W/");
        let text = quoted.unwrap_or(rest).strip_prefix(b"\"")?;
        let end = text.iter().position(|byte| *byte == b'"')?;
        let (opaque, after) = text.split_at(end);
        tags.push(Tag {
            weak: quoted.is_some(),
            opaque: opaque.to_owned(),
        });
        rest = after.strip_prefix(b"\"")?.trim_ascii_start();
        if !rest.is_empty() && !rest.starts_with(b",") {
            return None;
        }
    }
    Some(tags)
}

/// Set of revisions of a key. 0 stands for a missing key: the first change has revision 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Revisions {
    OneOf(BTreeSet<u64>),
    NoneOf(BTreeSet<u64>),
}

impl Revisions {
    pub(crate) const fn any() -> Self {
        Self::NoneOf(BTreeSet::new())
    }

    pub(crate) fn only(revision: u64) -> Self {
        Self::OneOf(BTreeSet::from([revision]))
    }

    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::OneOf(one), Self::OneOf(other)) => Self::OneOf(&one & &other),
            (Self::OneOf(some), Self::NoneOf(not)) | (Self::NoneOf(not), Self::OneOf(some)) => {
                Self::OneOf(&some - &not)
            }
            (Self::NoneOf(one), Self::NoneOf(other)) => Self::NoneOf(&one | &other),
        }
    }
}

/// Sets the entity tag of a response to `version`.
///
/// A weak tag stands for the same content, which another release may encode in other bytes.
pub(crate) fn tag(response: &mut Response<Body>, version: u64, weak: bool) {
    let prefix = if weak { "W/" } else { "" };
    // A number between quotes is a valid header value.
    if let Ok(tag) = HeaderValue::try_from(format!("{prefix}\"{version}\"")) {
        response.headers_mut().insert(ETAG, tag);
    }
}

/// Refuses a conditional change of a resource that has no version, so that no condition is ignored.
pub(crate) fn refuse_unless_met(revisions: &Revisions) -> Result<(), ApiError> {
    // `If-Match: *` requires only that the resource exists, which every change checks itself.
    let met = matches!(revisions, Revisions::NoneOf(not) if not.iter().all(|revision| *revision == 0));
    if met {
        return Ok(());
    }
    Err(ApiError::new(
        codes::CONDITION_NOT_SUPPORTED,
        "only changes of keys support entity tags, and nothing was changed",
        "leave out If-Match and If-None-Match",
    ))
}

/// Error for a condition that does not hold.
pub(crate) fn not_met(message: impl Display) -> ApiError {
    ApiError::new(
        codes::REVISION_MISMATCH,
        message,
        "read the key again, then decide whether to repeat the change",
    )
}

fn malformed(name: &HeaderName) -> ApiError {
    ApiError::new(
        codes::BAD_PARAMETER,
        format!("the header {name} is not a list of entity tags"),
        r#"write tags as ETag has them, in double quotes: "7", or *"#,
    )
}

/// Response with the same headers, except those that describe the body (section 15.4.5).
fn not_modified(response: Response<Body>) -> Response<Body> {
    let (mut head, _) = response.into_parts();
    head.status = StatusCode::NOT_MODIFIED;
    head.headers.remove(CONTENT_TYPE);
    head.headers.remove(CONTENT_LENGTH);
    Response::from_parts(head, Empty::new().boxed_unsync())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::plain;

    fn conditions(lines: &[(&HeaderName, &str)]) -> Result<Conditions, ApiError> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        Conditions::of(&headers)
    }

    #[test]
    fn a_read_is_answered_by_the_tags_it_names() {
        let check = |lines: &[(&HeaderName, &str)], tag: Option<&'static str>, expected: u16| {
            let mut response = plain(StatusCode::OK, "text/plain", "value");
            if let Some(tag) = tag {
                response.headers_mut().insert(ETAG, HeaderValue::from_static(tag));
            }
            let answer = conditions(lines).unwrap().check(response);
            assert_eq!(answer.status().as_u16(), expected, "{lines:?} of {tag:?}");
        };
        let strong = Some(r#""7""#);
        let weak = Some(r#"W/"7""#);
        for (value, strong_status, weak_status) in [
            (r#""7""#, 304, 304),
            (r#"W/"7""#, 304, 304),
            (r#""6", "a,b" ,"7""#, 304, 304),
            ("*", 304, 304),
            (r#""8""#, 200, 200),
        ] {
            check(&[(&IF_NONE_MATCH, value)], strong, strong_status);
            check(&[(&IF_NONE_MATCH, value)], weak, weak_status);
        }
        for (value, strong_status, weak_status) in [
            (r#""7""#, 200, 412),
            (r#"W/"7""#, 412, 412),
            (r#""8""#, 412, 412),
            ("*", 200, 200),
        ] {
            check(&[(&IF_MATCH, value)], strong, strong_status);
            check(&[(&IF_MATCH, value)], weak, weak_status);
        }
        check(&[(&IF_MATCH, r#""7""#)], None, 412);
        check(&[(&IF_NONE_MATCH, r#""7""#)], None, 200);
        let two_lines = [(&IF_NONE_MATCH, r#""6""#), (&IF_NONE_MATCH, r#""7""#)];
        check(&two_lines, strong, 304);
        let first_fails = [(&IF_MATCH, r#""8""#), (&IF_NONE_MATCH, r#""7""#)];
        check(&first_fails, strong, 412);
    }

    #[test]
    fn a_refusal_stays_what_it_is() {
        let missing = plain(StatusCode::NOT_FOUND, "text/plain", "");
        let asked = conditions(&[(&IF_MATCH, r#""7""#)]).unwrap();
        assert_eq!(asked.check(missing).status(), StatusCode::NOT_FOUND);
    }

    #[test]
    fn a_write_names_the_revisions_it_is_for() {
        let check = |lines: &[(&HeaderName, &str)], expected: Revisions| {
            assert_eq!(conditions(lines).unwrap().revisions(), expected, "{lines:?}");
        };
        let one_of = |revisions: &[u64]| Revisions::OneOf(revisions.iter().copied().collect());
        let none_of = |revisions: &[u64]| Revisions::NoneOf(revisions.iter().copied().collect());
        check(&[], Revisions::any());
        check(&[(&IF_MATCH, "*")], none_of(&[0]));
        check(&[(&IF_MATCH, r#""7""#)], one_of(&[7]));
        check(&[(&IF_MATCH, r#"W/"7", "8", "0", "09", "x""#)], one_of(&[8]));
        check(&[(&IF_NONE_MATCH, "*")], one_of(&[0]));
        check(&[(&IF_NONE_MATCH, r#"W/"7", "8""#)], none_of(&[7, 8]));
        check(
            &[(&IF_MATCH, r#""7", "8""#), (&IF_NONE_MATCH, r#""8""#)],
            one_of(&[7]),
        );
        check(&[(&IF_MATCH, "*"), (&IF_NONE_MATCH, "*")], one_of(&[]));
        check(&[(&IF_MATCH, "*"), (&IF_NONE_MATCH, r#""8""#)], none_of(&[0, 8]));
    }

    #[test]
    fn what_is_no_list_of_tags_is_refused() {
        for value in ["7", r#""7"#, r#""7" "8""#, r#"w/"7""#, "*, *"] {
            assert!(conditions(&[(&IF_MATCH, value)]).is_err(), "{value}");
        }
        assert_eq!(
            conditions(&[(&IF_MATCH, r#" ,"7", ,"#)]).unwrap().revisions(),
            Revisions::only(7)
        );
    }

    #[test]
    fn only_keys_are_changed_on_condition() {
        let met = |value| refuse_unless_met(&conditions(&[(&IF_MATCH, value)]).unwrap().revisions()).is_ok();
        assert!(met("*") && !met(r#""7""#));
        assert!(refuse_unless_met(&Revisions::any()).is_ok());
        assert!(refuse_unless_met(&Revisions::only(0)).is_err());
    }
}
