//! `trefoil completion`: lets a shell complete nouns, verbs and options.

use api::error::ApiError;
use clap::{Args, Command};
use clap_complete::Shell;
use cli::output;

pub const EXAMPLE: &str = "Example:\n  trefoil completion bash > /etc/bash_completion.d/trefoil";

#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// Shell to print the script for
    #[arg(value_enum)]
    shell: Shell,
}

pub fn run(args: &CompletionArgs) -> Result<(), ApiError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut without_hidden_nouns(&crate::command()), "trefoil", &mut script);
    output::write(&script)
}

/// `clap_complete` would offer hidden commands too.
fn without_hidden_nouns(all: &Command) -> Command {
    let shown = all.get_subcommands().filter(|noun| !noun.is_hide_set()).cloned();
    let root = Command::new("trefoil").version(env!("CARGO_PKG_VERSION")).propagate_version(true);
    root.args(all.get_arguments().cloned()).subcommands(shown)
}
