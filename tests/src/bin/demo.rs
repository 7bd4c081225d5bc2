//! `make demo`: runs the whole cloud on this machine and explains each step. It always cleans up.

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use testkit::{cloud::Cloud, interrupt::asked_to_end};
use tests::demo;

/// A cloud from nothing: three controllers, three hosts with real guests, every step verified.
#[derive(Parser)]
struct Arguments {
    /// What to show
    #[arg(long, value_enum, default_value = "all")]
    story: demo::Story,
    /// Folder for the cloud while it runs, which must not exist; by default a new one under the temporary folder
    #[arg(long)]
    dir: Option<std::path::PathBuf>,
    /// Leave everything running at the end, to look around.
    #[arg(long)]
    keep: bool,
    /// Print the pieces for `make qualify`, and run nothing
    #[arg(long)]
    list: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        let stories = demo::Story::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        stories.for_each(|story| println!("demo\tSTORY={}", story.get_name()));
        return ExitCode::SUCCESS;
    }
    let dir = arguments.dir.unwrap_or_else(|| std::env::temp_dir().join(format!("tfdemo{}", std::process::id())));
    let cloud = match Cloud::new(&dir) {
        Ok(cloud) => cloud,
        Err(error) => {
            eprintln!("demo: {error:#}");
            return ExitCode::FAILURE;
        }
    };
    let told = cloud.clone();
    let story = tokio::task::spawn_blocking(move || demo::tell(&told, arguments.story, arguments.keep));
    let verified = tokio::select! {
        outcome = story => outcome.unwrap_or(false),
        () = asked_to_end() => demo::interrupted(),
    };
    let clean = (arguments.keep && verified) || demo::clean_up(&cloud);
    // Exit at once, because an interrupted story may still be waiting for something.
    std::process::exit(i32::from(!(verified && clean)));
}
