//! The commands of `rivven-node`, each with its help text.

use clap::Command;

use crate::markdown::table;

/// Width of the help texts, which otherwise follows the terminal.
const WIDTH: usize = 100;

/// A table of all commands, followed by a section for each.
pub(crate) fn all() -> String {
    let mut program = rivven_node::cli::command().term_width(WIDTH);
    program.build();
    let mut commands = below(&program);
    commands.sort_by(|left, right| full_name(left).cmp(full_name(right)));
    let rows = commands.iter().map(|command| {
        let name = full_name(command);
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        [format!("[`{name}`](#{})", name.replace(' ', "-")), about]
    });
    let mut text = table(["Command", "Purpose"], rows);
    for command in commands {
        let name = full_name(command);
        let help = command.clone().render_long_help();
        text += &format!("\n## {name}\n\n```text\n{help}```\n");
    }
    text
}

/// Commands below `parent` that do something themselves.
fn below(parent: &Command) -> Vec<&Command> {
    let mut commands = Vec::new();
    for command in parent.get_subcommands() {
        if command.is_hide_set() || command.get_name() == "help" {
            continue;
        }
        if !command.is_subcommand_required_set() {
            commands.push(command);
        }
        commands.extend(below(command));
    }
    commands
}

/// Name with those of the parents, such as `kv get`.
fn full_name(command: &Command) -> &str {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    name.trim_start_matches("rivven-node ")
}
