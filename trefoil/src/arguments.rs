//! Defines the whole command line: the nouns of `cli`, then the commands of `lab`.

use clap::{Parser, Subcommand};
use cli::arguments::Global;

use crate::completion;

const EXAMPLES: &str = "\
Examples:
  trefoil image import debian-13
  trefoil vm create web
  trefoil vm stats web
  trefoil vm list --output json

Exit status:
  0 done   1 refused or failed   2 usage   3 not found   4 conflict, in use, other version
  5 unavailable or no quorum   6 outcome unknown (asking again with the same --request-id is safe)
  7 unauthenticated or forbidden";

/// Verbs that people type from habit, each with the verbs that it stands for. A noun gives it to the first that it has.
const HABITS: [(&str, &[&str]); 3] = [("ls", &["list"]), ("rm", &["delete", "remove"]), ("restart", &["reboot"])];

/// Adds [`HABITS`] to a command and to all below it.
pub fn with_habits(command: clap::Command) -> clap::Command {
    let has = |verb: &str| command.find_subcommand(verb).is_some();
    let free = HABITS.iter().filter(|(habit, _)| !has(habit));
    let aliases: Vec<_> = free.filter_map(|(habit, verbs)| Some((*habit, *verbs.iter().find(|it| has(it))?))).collect();
    command.mut_subcommands(|verb| {
        let habit = aliases.iter().find(|(_, name)| *name == verb.get_name()).map(|(habit, _)| *habit);
        with_habits(verb.visible_aliases(habit))
    })
}

/// Runs and manages a Trefoil cloud
#[derive(Debug, Parser)]
#[command(name = "trefoil", version = env!("TREFOIL_VERSION"), after_help = EXAMPLES, propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Cloud(Box<cli::commands::Command>),
    /// Starts a whole cloud on this computer
    #[cfg(feature = "lab")]
    #[command(after_help = "Example:\n  trefoil up --hypervisor simulated")]
    Up(lab::UpArgs),
    /// Stops the cloud that 'up' started and removes every trace of it
    #[cfg(feature = "lab")]
    #[command(after_help = "Example:\n  trefoil down")]
    Down(lab::DownArgs),
    /// Injects faults into the cloud that 'up' started, repairs it, and looks inside
    #[cfg(feature = "lab")]
    #[command(subcommand, after_help = "Example:\n  trefoil lab kill c1")]
    Lab(lab::LabCommand),
    /// Injects a fault into a cloud, checks that it recovers, and reports
    #[cfg(feature = "lab")]
    #[command(subcommand)]
    Drill(lab::drill::DrillCommand),
    /// Prints a completion script for a shell
    #[command(after_help = completion::EXAMPLE)]
    Completion(completion::CompletionArgs),
    /// Writes a manual page for each command into a folder
    #[command(after_help = "Example:\n  trefoil man /usr/local/share/man/man1")]
    Man {
        /// Folder; it is made when it is missing
        folder: std::path::PathBuf,
    },
}

impl Command {
    /// Returns true for commands that run a service, not a client.
    pub fn is_server(&self) -> bool {
        matches!(self, Self::Cloud(command) if command.is_server())
    }

    /// Returns true for a service that is asked to write its log as JSON.
    pub fn logs_json(&self) -> bool {
        matches!(self, Self::Cloud(command) if command.logs_json())
    }
}
