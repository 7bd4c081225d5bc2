//! `trefoil alert`: lists the conditions that need an operator's attention now.

use api::{error::ApiError, proto::Alert};
use clap::Subcommand;

use crate::{
    context::{Context, read},
    output::Rows,
};

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Lists what is wrong now, and what to do about it; works without a majority too
    #[command(after_help = "Example:\n  trefoil alert list")]
    List,
}

pub async fn run(AlertCommand::List: AlertCommand, context: &Context) -> Result<(), ApiError> {
    let reply = read!(context, list_alerts, context.page(String::new()))?;
    let row = |alert: &Alert| vec![alert.kind.clone(), alert.what.clone(), alert.remedy.clone()];
    let table = Rows::new(&["KIND", "WHAT", "REMEDY"], reply.alerts.iter().map(row)).render(None);
    context.print(&reply, || match reply.more {
        0 if reply.alerts.is_empty() => "nothing needs attention".into(),
        0 => table,
        more => format!("{table}\nand {more} more"),
    })
}
