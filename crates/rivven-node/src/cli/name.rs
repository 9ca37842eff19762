//! Name of the running program, which replaces `rivven-node` in help texts and in advice.

use std::{borrow::Cow, env, path::Path, sync::OnceLock};

/// Name of the shipped program, with which all texts are written.
pub(super) const SHIPPED: &str = "rivven-node";

/// Name of the running program, if it is not the shipped one.
static OWN: OnceLock<String> = OnceLock::new();

/// Takes the name from the first argument of the process.
pub(super) fn learn() {
    let started_as = env::args_os().next().unwrap_or_default();
    if let Some(name) = own_name(Path::new(&started_as)) {
        OWN.get_or_init(|| name.to_owned());
    }
}

/// Name of the running program.
pub(super) fn get() -> &'static str {
    OWN.get().map_or(SHIPPED, String::as_str)
}

/// Puts the name of the running program into the commands that `text` advises.
pub(super) fn in_commands(text: &str) -> Cow<'_, str> {
    OWN.get()
        .map_or(Cow::Borrowed(text), |name| renamed(text, name).into())
}

/// `None` for the shipped program, also as `rivven-node-linux-amd64`, and for a name that a shell would need quoted.
fn own_name(path: &Path) -> Option<&str> {
    let name = path.file_name()?.to_str()?;
    let name = name.strip_suffix(".exe").unwrap_or(name);
    let is_plain = |char: char| char.is_alphanumeric() || matches!(char, '-' | '_' | '.');
    (name.chars().all(is_plain) && !name.starts_with(SHIPPED)).then_some(name)
}

/// A command begins a line, or follows a backtick or a colon. The name elsewhere may be part of a path or a key.
fn renamed(text: &str, name: &str) -> String {
    let mut renamed = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(SHIPPED) {
        renamed.push_str(before);
        let last = renamed.trim_end_matches(' ').chars().next_back();
        let is_command = matches!(last, None | Some('\n' | '`' | ':')) && after.starts_with(' ');
        renamed.push_str(if is_command { name } else { SHIPPED });
        rest = after;
    }
    renamed + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_has_the_name_of_its_file() {
        for (path, name) in [
            ("/usr/bin/shop", Some("shop")),
            ("shop.exe", Some("shop")),
            ("dist/rivven-node-linux-amd64", None),
            ("my shop", None),
            ("", None),
        ] {
            assert_eq!(own_name(Path::new(path)), name, "{path}");
        }
    }

    #[test]
    fn only_commands_are_renamed() {
        let text =
            "NAME run\n  NAME status, `NAME check` or: NAME idle; /bin/rivven-node x, key rivven-node y";
        assert_eq!(
            renamed(&text.replace("NAME", SHIPPED), "shop"),
            text.replace("NAME", "shop")
        );
    }
}
