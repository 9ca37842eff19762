//! Parser for the `KEY=VALUE` argument of the `--set` option.

/// Parses `KEY=VALUE`, or `KEY=` to remove a setting. In the form `KEY = VALUE`, the spaces around `=` are ignored.
pub(crate) fn setting(text: &str) -> Result<(String, Option<String>), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or_else(|| format!("`{text}` is not a setting; write KEY=VALUE, or KEY= to unset it"))?;
    let value = if key.ends_with(' ') { value.trim() } else { value };
    let value = Some(value.to_owned()).filter(|value| !value.is_empty());
    Ok((key.trim().to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_a_key_and_a_value_or_none() {
        let pair = |key: &str, value: Option<&str>| Ok((key.to_owned(), value.map(str::to_owned)));
        assert_eq!(setting("zones=hard"), pair("zones", Some("hard")));
        assert_eq!(setting("x-a=b=c"), pair("x-a", Some("b=c")));
        assert_eq!(setting("zones="), pair("zones", None));
        assert_eq!(setting("zones = hard"), pair("zones", Some("hard")));
        assert!(setting("zones").is_err());
    }
}
