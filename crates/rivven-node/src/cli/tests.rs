//! Tests of the command tree and its help.

use clap::{Command, CommandFactory as _};

use super::{Cli, help};

/// Commands without subcommands, with their paths.
fn leaves(command: &Command, path: &str, found: &mut Vec<String>) {
    for inner in command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help")
    {
        let path = format!("{path} {}", inner.get_name()).trim_start().to_owned();
        if inner.has_subcommands() {
            leaves(inner, &path, found);
        } else {
            found.push(path);
        }
    }
}

#[test]
fn every_example_is_a_valid_command() {
    let mut paths = Vec::new();
    leaves(&Cli::command(), "", &mut paths);
    for (path, examples) in help::EXAMPLES {
        assert!(
            paths.iter().any(|known| known == path),
            "there is no command {path}"
        );
        for example in *examples {
            let command_line = example.split(" > ").next().unwrap();
            // Every other piece is in quotes.
            let pieces = command_line.split('\'').enumerate().flat_map(|(at, piece)| {
                let words: Vec<&str> = if at % 2 == 1 {
                    vec![piece]
                } else {
                    piece.split_whitespace().collect()
                };
                words
            });
            let words = std::iter::once("rivven-node").chain(pieces);
            let parsed = super::command().try_get_matches_from(words);
            assert!(parsed.is_ok(), "{example}: {}", parsed.unwrap_err());
            assert!(example.starts_with(path), "{example} is no example of {path}");
        }
    }
}

#[test]
fn the_help_lists_every_command_once() {
    let text = super::command().render_help().to_string();
    for inner in Cli::command().get_subcommands() {
        let line = format!("\n  {} ", inner.get_name());
        assert_eq!(text.matches(&line).count(), 1, "{}: {text}", inner.get_name());
    }
}

#[test]
fn every_command_stands_under_a_task() {
    let help = super::command().render_help().to_string();
    assert!(!help.contains("\nMore:"), "{help}");
}

#[test]
fn every_command_is_tried_with_a_dev_node_or_asks_no_cluster() {
    let lines = include_str!("../../tests/node/dev_commands.txt").lines();
    let lines: Vec<_> = lines.filter(|line| !line.starts_with('#')).collect();
    let tree = Cli::command();
    let mut paths = Vec::new();
    leaves(&tree, "", &mut paths);
    for path in &paths {
        let is_its_line = |line: &&&str| format!("{line} ").starts_with(&format!("{path} "));
        let line = lines.iter().find(is_its_line);
        let line = line.unwrap_or_else(|| panic!("add `{path}` to tests/node/dev_commands.txt"));
        let names = path.split(' ');
        let command = names.fold(&tree, |parent, name| parent.find_subcommand(name).unwrap());
        let mut flags = command.get_arguments().filter_map(clap::Arg::get_long);
        // `context set` only saves the addresses.
        let asks = path != "context set" && flags.any(|flag| ["server", "admin"].contains(&flag));
        assert_eq!(line.ends_with(" => offline"), !asks, "{line}");
    }
    assert_eq!(lines.len(), paths.len(), "a line is repeated, or has no command");
}

#[test]
fn a_path_that_begins_with_a_tilde_is_refused() {
    let parse =
        |words: &str| super::typed::with_checked_paths(Cli::command()).try_get_matches_from(words.split(' '));
    for words in [
        "x run --dev --data-dir=PATH",
        "x cert init --nodes 1 --out=PATH",
        "x backup save PATH",
    ] {
        parse(&words.replace("PATH", "./~/x")).unwrap();
        let error = parse(&words.replace("PATH", "~/x")).unwrap_err().to_string();
        assert!(error.contains("only a shell expands `~`"), "{words}: {error}");
    }
}
