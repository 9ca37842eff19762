//! Access to the JSON of rustdoc and rustc. A missing value reads as empty.

use serde_json::Value;

/// Reads the value at a path such as `sig/inputs`.
pub(super) trait Json {
    fn at(&self, path: &str) -> &Value;

    /// Name and content of an enum variant, which serde writes as a string or as an object with one key.
    fn variant(&self) -> (&str, &Value);

    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    fn flag(&self, path: &str) -> bool {
        self.at(path).as_bool().unwrap_or_default()
    }

    fn list(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], Vec::as_slice)
    }
}

impl Json for Value {
    fn at(&self, path: &str) -> &Value {
        let mut keys = path.split_terminator('/');
        let found = keys.try_fold(self, |value, key| match key.parse::<usize>() {
            Ok(index) if value.is_array() => value.get(index),
            _ => value.get(key),
        });
        found.unwrap_or(&Self::Null)
    }

    fn variant(&self) -> (&str, &Value) {
        match self.as_object().and_then(|object| object.iter().next()) {
            Some((name, content)) => (name, content),
            None => (self.text(""), &Self::Null),
        }
    }
}

/// Formats each value and joins the results.
pub(super) fn join(values: &[Value], separator: &str, format: impl FnMut(&Value) -> String) -> String {
    values.iter().map(format).collect::<Vec<_>>().join(separator)
}
