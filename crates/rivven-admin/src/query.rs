//! Percent-decoding and query parameters. Invalid or unknown parameters are refused by name.

#[cfg(feature = "streams")]
pub(crate) mod date;

use std::{collections::BTreeMap, str::FromStr, time::Duration};

use crate::error::ApiError;

/// Maximum number of parameters in a request.
const MAX_PARAMETERS: usize = 16;

/// Maximum time limit of a change.
const MAX_TIME: Duration = Duration::from_secs(60);

/// Query parameters of a request. A handler takes those that it knows, and [`Query::finish`] refuses the rest.
#[derive(Debug, Default)]
pub(crate) struct Query {
    values: BTreeMap<String, String>,
    /// Parameters that the handler has asked for, if they are recorded.
    asked: Option<Vec<Asked>>,
}

/// Parameter that a handler has asked for.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) name: String,
    pub(crate) kind: Kind,
}

/// Values of a parameter.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Text,
    Number { maximum: u64 },
    Choice(Vec<String>),
}

impl Query {
    /// Query with a valid value for each of `given`, which records what a handler asks for.
    pub(crate) fn recording(given: &[Asked]) -> Self {
        let values = given.iter().map(|Asked { name, kind }| match kind {
            Kind::Text | Kind::Number { .. } => (name.clone(), "1".to_owned()),
            Kind::Choice(names) => (name.clone(), names.first().cloned().unwrap_or_default()),
        });
        Self {
            values: values.collect(),
            asked: Some(Vec::new()),
        }
    }

    pub(crate) fn into_asked(self) -> Vec<Asked> {
        self.asked.unwrap_or_default()
    }

    pub(crate) fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let mut parameters = BTreeMap::new();
        for pair in query.unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode_form(name)?;
            if parameters.len() == MAX_PARAMETERS {
                return Err(bad_parameter("too many parameters"));
            }
            if parameters.contains_key(&name) {
                return Err(bad_parameter(format!("`{name}` is given twice")));
            }
            parameters.insert(name, decode_form(value)?);
        }
        Ok(Self {
            values: parameters,
            asked: None,
        })
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        self.take_as(name, || Kind::Text)
    }

    /// Removes the parameter `name`, which the request must have.
    pub(crate) fn require(&mut self, name: &str) -> Result<String, ApiError> {
        self.take(name)
            .ok_or_else(|| bad_parameter(format!("`{name}` is missing")))
    }

    fn take_as(&mut self, name: &str, kind: impl FnOnce() -> Kind) -> Option<String> {
        if let Some(asked) = &mut self.asked {
            let name = name.to_owned();
            let kind = kind();
            asked.push(Asked { name, kind });
        }
        self.values.remove(name)
    }

    /// Removes the parameter `name`, and returns its value as a number.
    pub(crate) fn take_number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, ApiError> {
        self.take_parsed(name, "a number in range")
    }

    /// Removes the parameter `name`, and parses it. `form` describes a valid value.
    pub(crate) fn take_parsed<T: FromStr>(&mut self, name: &str, form: &str) -> Result<Option<T>, ApiError> {
        let kind = || {
            let mut maxima = [u64::MAX, u32::MAX.into(), u16::MAX.into()].into_iter();
            match maxima.find(|maximum| maximum.to_string().parse::<T>().is_ok()) {
                Some(maximum) if "a".parse::<T>().is_err() => Kind::Number { maximum },
                _ => Kind::Text,
            }
        };
        let value = self.take_as(name, kind).map(|text| text.parse()).transpose();
        value.map_err(|_| bad_parameter(format!("`{name}` is not {form}")))
    }

    /// Removes the parameter `name`, which the request must have, and returns its value as a number.
    pub(crate) fn require_number<T: FromStr>(&mut self, name: &str) -> Result<T, ApiError> {
        let number = self.take_number(name)?;
        number.ok_or_else(|| bad_parameter(format!("`{name}` is missing")))
    }

    /// Removes the parameter `name`, a time limit in milliseconds. At most [`MAX_TIME`].
    pub(crate) fn take_time(&mut self, name: &str, default: Duration) -> Result<Duration, ApiError> {
        let time = self.take_number(name)?.map_or(default, Duration::from_millis);
        Ok(time.min(MAX_TIME))
    }

    /// Removes the parameter `name`, and returns the value that it stands for.
    pub(crate) fn take_choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, ApiError> {
        let kind = || Kind::Choice(choices.iter().map(|(choice, _)| (*choice).to_owned()).collect());
        let Some(text) = self.take_as(name, kind) else {
            return Ok(None);
        };
        if let Some((_, value)) = choices.iter().find(|(choice, _)| *choice == text) {
            return Ok(Some(*value));
        }
        let names: Vec<&str> = choices.iter().map(|(choice, _)| *choice).collect();
        Err(bad_parameter(format!(
            "`{name}` is none of: {}",
            names.join(", ")
        )))
    }

    /// Removes the parameter `name`, which is true, false or missing.
    pub(crate) fn take_flag(&mut self, name: &str) -> Result<bool, ApiError> {
        let flag = self.take_choice(name, &[("true", true), ("false", false)])?;
        Ok(flag.unwrap_or(false))
    }

    /// Refuses parameters that were not taken, so that a misspelled one is not ignored.
    pub(crate) fn finish(self) -> Result<(), ApiError> {
        match self.values.into_keys().next() {
            None => Ok(()),
            Some(name) => Err(bad_parameter(format!(
                "`{}` is not a parameter of this path",
                name.escape_default()
            ))),
        }
    }
}

pub(crate) fn bad_parameter(message: impl Into<String>) -> ApiError {
    ApiError::bad_request(
        "bad-parameter",
        message,
        "see docs/operating/admin-api.md for the parameters of each path",
    )
}

/// Decodes a name or value of a query, in which `+` is a space (WHATWG URL, section 5.1).
fn decode_form(text: &str) -> Result<String, ApiError> {
    decode_text(&text.replace('+', " "))
}

/// Decodes percent-encoding (RFC 3986, section 2.1). `+` is kept, as in a path.
fn decode(text: &str) -> Result<Vec<u8>, ApiError> {
    let mut bytes = text.bytes();
    let mut decoded = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || bytes.next().and_then(|byte| char::from(byte).to_digit(16));
        match (digit(), digit()) {
            (Some(high), Some(low)) => decoded.extend(u8::try_from(high << 4 | low)),
            _ => {
                return Err(ApiError::bad_request(
                    "bad-encoding",
                    "a percent sign is not followed by two hexadecimal digits",
                    "write a literal percent sign as %25",
                ));
            }
        }
    }
    Ok(decoded)
}

/// Decodes percent-encoding like [`decode`], and requires UTF-8.
pub(crate) fn decode_text(text: &str) -> Result<String, ApiError> {
    String::from_utf8(decode(text)?).map_err(|_| {
        ApiError::bad_request(
            "bad-encoding",
            "the decoded text is not UTF-8",
            "percent-encode the UTF-8 bytes of the text",
        )
    })
}

/// Refuses JSON fields or form data in the body of a request that takes none. Ignoring them could drop a condition.
pub(crate) fn refuse_parameters_in(body: &[u8]) -> Result<(), ApiError> {
    if !body.iter().any(|byte| b":=".contains(byte)) {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "bad-parameter",
        "this path takes no body, so the parameters in it would have no effect",
        "send them in the query, as in ?NAME=VALUE; GET /v1/openapi.json lists them",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_is_undone_or_refused() {
        assert_eq!(decode("a%2Fb+%00").unwrap(), b"a/b+\0");
        for text in ["%", "%2", "%zz", "%\u{e9}"] {
            assert_eq!(decode(text).unwrap_err().body.code, "bad-encoding", "{text:?}");
        }
        assert_eq!(decode_text("%ff").unwrap_err().body.code, "bad-encoding");
    }

    #[test]
    fn a_plus_is_a_space_in_a_query() {
        let mut query = Query::parse(Some("to+do=a+b%2Bc%20d")).unwrap();
        assert_eq!(query.take("to do").as_deref(), Some("a b+c d"));
    }

    #[test]
    fn unknown_repeated_and_malformed_parameters_are_refused() {
        let mut query = Query::parse(Some("to=2&x=y")).unwrap();
        assert_eq!(query.take_number::<u64>("to").unwrap(), Some(2));
        assert!(query.finish().unwrap_err().body.message.contains("`x`"));
        assert!(Query::parse(Some("a=1&a=2")).is_err());
        let mut query = Query::parse(Some("to=two")).unwrap();
        assert!(query.take_number::<u64>("to").is_err());
        let mut query = Query::parse(Some("a=1000&b=999999&zones=soft&plan=true")).unwrap();
        let time = |query: &mut Query, name| query.take_time(name, Duration::from_secs(2)).unwrap();
        assert_eq!(time(&mut query, "a"), Duration::from_secs(1));
        assert_eq!(time(&mut query, "b"), MAX_TIME);
        assert_eq!(time(&mut query, "c"), Duration::from_secs(2));
        let unknown = query.take_choice("zones", &[("hard", 1), ("preferred", 2)]);
        assert!(unknown.unwrap_err().body.message.contains("hard, preferred"));
        assert!(query.take_flag("plan").unwrap() && !query.take_flag("force").unwrap());
        assert!(query.require_number::<u64>("to").is_err());
        let many: String = (0..=MAX_PARAMETERS).map(|i| format!("p{i}=1&")).collect();
        assert!(Query::parse(Some(&many)).is_err());
    }
}
