//! Lists subcommands under the headings of `api::groups`. clap itself has only one heading for them.

use api::groups::{self, Group};
use clap::Command;

/// The result is only for parsing: it hides the subcommands from clap's own list, and so from completions too.
pub fn grouped(root: Command) -> Command {
    with_groups(root, "trefoil").mut_subcommand("vm", |vm| with_groups(vm, "trefoil vm"))
}

fn with_groups(command: Command, called: &str) -> Command {
    let style = command.get_styles().get_header();
    let listed = |group: &Group| {
        let brief = |name: &'static str| {
            let found = command.find_subcommand(name)?;
            let aliases: String = found.get_visible_aliases().map(|it| format!(" [alias: {it}]")).collect();
            Some(Command::new(name).about(format!("{}{aliases}", found.get_about()?)))
        };
        let list = Command::new("list").subcommands(group.commands.split(' ').filter_map(brief));
        let list = list.disable_help_subcommand(true).help_template("{subcommands}").render_help();
        format!("{style}{}:{style:#}\n{}\n", group.heading, list.ansi())
    };
    let lists: String = groups::below(command.get_name()).iter().map(listed).collect();
    command
        .help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{lists}{{all-args}}{{after-help}}"
        ))
        .override_usage(format!("{called} [OPTIONS] <COMMAND>"))
        .mut_subcommands(|it| it.hide(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let root = crate::command();
        for parent in [&root, root.find_subcommand("vm").unwrap()] {
            let mut own: Vec<_> =
                parent.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
            let mut listed: Vec<_> =
                groups::below(parent.get_name()).iter().flat_map(|it| it.commands.split(' ')).collect();
            own.sort_unstable();
            listed.sort_unstable();
            assert_eq!(own, listed);
        }
        let help = grouped(root).render_help().to_string();
        assert!(help.contains("Start here:\n  up ") && help.matches("\n  setup ").count() == 1, "{help}");
    }
}
