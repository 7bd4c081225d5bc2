//! Arranges the help: subcommands and long lists of options stand under headings, and the options of every command only once.

use api::groups::{self, Group};
use clap::{Arg, Command};

const GLOBAL_HINT: &str = "'trefoil --help' lists the options of every command, such as --tenant and --output.";
/// A command with more options gets [`OPTION_GROUPS`].
const MAX_UNGROUPED_OPTIONS: usize = 24;
/// Headings, and their options by blanks. The others stay under "Options".
const OPTION_GROUPS: [(&str, &str); 6] = [
    ("Disks", "disk data-disk volume storage-pool keep-root cdrom boot-order disk-iops disk-bandwidth"),
    ("Network", "network subnet floating-ip security-group"),
    ("Login and cloud-init", "ssh-key no-ssh-key key-pair password user-data metadata hop-limit"),
    ("Placement and high availability", "node-label affinity-group anti-affinity-group recovery priority disposable"),
    ("Hardware", "cpu-model machine-type hardware firmware cards secure-boot time-zone device"),
    ("Waiting", "wait no-wait wait-for wait-timeout"),
];

/// The result is only for parsing: it hides the subcommands from clap's own list, and so from completions too.
pub fn grouped(root: Command) -> Command {
    // clap would list these under each subcommand. So they are hidden, and the program's own help gets them as text.
    let globals = Command::new("list").args(root.get_arguments().filter(|it| it.is_global_set()).cloned());
    let globals = globals.disable_help_flag(true).help_template("{all-args}").render_help();
    let root =
        root.mut_args(|it| if it.is_global_set() { it.hide(true) } else { it }).mut_subcommands(with_options_arranged);
    with_groups(root, "trefoil", &format!("\n\n{}", globals.ansi().to_string().trim_end()))
        .mut_subcommand("vm", |vm| with_groups(vm, "trefoil vm", ""))
}

fn with_options_arranged(command: Command) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(with_options_arranged);
    }
    let examples = command.get_after_help().map(|it| format!("{it}\n\n")).unwrap_or_default();
    let is_long = command.get_arguments().count() > MAX_UNGROUPED_OPTIONS;
    let under_heading = |option: Arg| {
        let has_it = |group: &&(&str, &str)| group.1.split(' ').any(|it| Some(it) == option.get_long());
        match OPTION_GROUPS.iter().find(has_it).filter(|_| is_long) {
            Some(group) => option.help_heading(group.0),
            None => option,
        }
    };
    command.after_help(examples + GLOBAL_HINT).mut_args(under_heading)
}

fn with_groups(command: Command, called: &str, more_options: &str) -> Command {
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
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{lists}{{all-args}}{more_options}{{after-help}}"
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

    #[test]
    fn options_are_grouped_and_those_of_every_command_are_listed_once() {
        let help =
            |line: &str| grouped(crate::command()).try_get_matches_from(line.split(' ')).unwrap_err().to_string();
        assert!(help("trefoil -h").contains("Options of every command:\n      --endpoint"));
        let create = help("trefoil vm create -h");
        assert!(!create.contains("--endpoint") && create.contains("'trefoil --help' lists"), "{create}");
        for (heading, options) in OPTION_GROUPS {
            let listed = create.split_once(&format!("\n{heading}:\n")).expect(heading).1.split("\n\n").next().unwrap();
            assert!(options.split(' ').all(|it| listed.contains(&format!("--{it}"))), "{heading}: {create}");
        }
    }
}
