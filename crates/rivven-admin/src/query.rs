//! Parameters in the path and the query of a request, as text. Invalid or unknown parameters are refused by name.

#[cfg(feature = "streams")]
pub(crate) mod date;
pub(crate) mod field;

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str};
use rivven_types::codes;

use crate::error::ApiError;

/// Maximum number of parameters in a request.
const MAX_PARAMETERS: usize = 16;

/// Maximum time limit of a change.
const MAX_TIME: Duration = Duration::from_mins(1);

/// Characters that are encoded in a path: all but the unreserved ones (RFC 3986, section 2.3).
pub(crate) const IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Characters that are encoded in a query. Lists and partitions stay readable in the audit log.
pub(crate) const IN_QUERY: &AsciiSet = &IN_PATH.remove(b',').remove(b'/');

/// Decoded parameters of a request. An operation takes those that it has, and [`Query::finish`] refuses the rest.
#[derive(Debug, Default)]
pub(crate) struct Query {
    values: BTreeMap<String, String>,
    /// Name and value of the parameter in the path.
    argument: Option<(&'static str, String)>,
}

impl Query {
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let mut values = BTreeMap::new();
        for pair in query.unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode_form(name)?;
            if values.len() == MAX_PARAMETERS {
                return Err(bad_parameter("too many parameters"));
            }
            if values.contains_key(&name) {
                return Err(bad_parameter(format!("`{name}` is given twice")));
            }
            values.insert(name, decode_form(value)?);
        }
        Ok(Self {
            values,
            argument: None,
        })
    }

    /// Adds the parameter of the path, as it was sent.
    pub(crate) fn add_argument(&mut self, name: &'static str, text: &str) -> Result<(), ApiError> {
        self.argument = Some((name, decode_text(text)?));
        Ok(())
    }

    /// Value of a parameter of the query, which stays for the operation to take.
    pub(crate) fn peek(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn take(&mut self, name: &str) -> Option<String> {
        match self.argument.take_if(|(in_path, _)| *in_path == name) {
            Some((_, value)) => Some(value),
            None => self.values.remove(name),
        }
    }

    /// Refuses parameters of the query that were not taken, so that a misspelled one is not ignored.
    pub(crate) fn finish(&self) -> Result<(), ApiError> {
        match self.values.keys().next() {
            None => Ok(()),
            Some(name) => Err(bad_parameter(format!(
                "`{}` is not a parameter of this path",
                name.escape_default()
            ))),
        }
    }
}

/// Time limit that a parameter gives in milliseconds. At most [`MAX_TIME`].
pub(crate) fn time_limit(time_ms: Option<u64>, default: Duration) -> Duration {
    time_ms.map_or(default, Duration::from_millis).min(MAX_TIME)
}

/// Refuses an empty parameter, which is mostly an unset variable of a script.
pub(crate) fn require_text(name: &str, text: &str) -> Result<(), ApiError> {
    match text.is_empty() {
        true => Err(bad_parameter(format!("`{name}` is empty"))),
        false => Ok(()),
    }
}

pub(crate) fn bad_parameter(message: impl Display) -> ApiError {
    ApiError::new(
        codes::BAD_PARAMETER,
        message,
        "GET /v1/openapi.json lists the parameters of each path",
    )
}

/// Decodes a name or value of a query, in which `+` is a space (WHATWG URL, section 5.1).
fn decode_form(text: &str) -> Result<String, ApiError> {
    decode_text(&text.replace('+', " "))
}

/// Decodes percent-encoded UTF-8 (WHATWG URL, section 1.3). `+` is kept, as in a path.
pub(crate) fn decode_text(text: &str) -> Result<String, ApiError> {
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => Err(ApiError::new(
            codes::BAD_ENCODING,
            "the decoded text is not UTF-8",
            "percent-encode the UTF-8 bytes of the text",
        )),
    }
}

/// Refuses JSON fields or form data in the body of a request that takes none. Ignoring them could drop a condition.
pub(crate) fn refuse_parameters_in(body: &[u8]) -> Result<(), ApiError> {
    if !body.iter().any(|byte| b":=".contains(byte)) {
        return Ok(());
    }
    Err(ApiError::new(
        codes::BAD_PARAMETER,
        "this path takes no body, so the parameters in it would have no effect",
        "send them in the query, as in ?NAME=VALUE; GET /v1/openapi.json lists them",
    ))
}

#[cfg(test)]
mod tests {
    use rivven_cluster::topics::ZoneRule;

    use super::{field::Field as _, *};

    #[test]
    fn percent_encoding_is_undone_or_refused() {
        assert_eq!(decode_text("a%2Fb+%00").unwrap(), "a/b+\0");
        assert_eq!(decode_text("50%").unwrap(), "50%");
        assert_eq!(decode_text("%ff").unwrap_err().body().code, "bad-encoding");
    }

    #[test]
    fn a_plus_is_a_space_in_a_query() {
        let mut query = Query::parse(Some("to+do=a+b%2Bc%20d")).unwrap();
        assert_eq!(query.take("to do").as_deref(), Some("a b+c d"));
    }

    #[test]
    fn unknown_repeated_and_malformed_parameters_are_refused() {
        let mut query = Query::parse(Some("to=2&x=y")).unwrap();
        assert_eq!(u64::from_query("to", &mut query).unwrap(), 2);
        assert!(query.finish().unwrap_err().body().message.contains("`x`"));
        assert!(Query::parse(Some("a=1&a=2")).is_err());
        let mut query = Query::parse(Some("to=two&zones=soft&plan=true")).unwrap();
        assert!(Option::<u64>::from_query("to", &mut query).is_err());
        let unknown = ZoneRule::from_query("zones", &mut query).unwrap_err();
        assert!(unknown.body().message.contains("preferred, hard"));
        assert!(bool::from_query("plan", &mut query).unwrap());
        assert!(!bool::from_query("force", &mut query).unwrap());
        assert!(u64::from_query("to", &mut query).is_err());
        let many: String = (0..=MAX_PARAMETERS).map(|i| format!("p{i}=1&")).collect();
        assert!(Query::parse(Some(&many)).is_err());
    }

    #[test]
    fn a_time_has_a_default_and_a_maximum() {
        let default = Duration::from_secs(2);
        assert_eq!(time_limit(Some(1_000), default), Duration::from_secs(1));
        assert_eq!(time_limit(Some(999_999), default), MAX_TIME);
        assert_eq!(time_limit(None, default), default);
    }
}
