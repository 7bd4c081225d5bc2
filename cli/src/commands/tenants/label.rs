//! `trefoil label`: keys and values on things of any kind.

use api::{
    error::ApiError,
    labels::{Labeled, pair},
    proto::{
        ChangeLabelsRequest, Consistency, Label, LabelChange, LabelRemoval, LabeledThing, ListLabelsReply,
        ListLabelsRequest,
    },
};
use clap::Subcommand;

use crate::{
    context::{Context, PAGE, all_pages, change, read},
    output::{self, Rows},
};

#[derive(Debug, Subcommand)]
pub enum LabelCommand {
    /// Gives a thing labels, or other values for those that it has
    #[command(
        after_help = "Examples:\n  trefoil label set vm:web env=test team=shop\n  trefoil label set net-3 env=test"
    )]
    Set {
        /// An id, or NOUN:NAME
        thing: String,
        /// Labels
        #[arg(value_name = "KEY=VALUE", required_unless_present = "title")]
        labels: Vec<String>,
        /// A name in free text, which lists show; empty for none
        #[arg(long, value_name = "TEXT")]
        title: Option<String>,
    },
    /// Removes labels from a thing
    #[command(after_help = "Example:\n  trefoil label remove vm:web env")]
    Remove {
        /// An id, or NOUN:NAME
        thing: String,
        /// Labels; one with a value goes only if it has that value
        #[arg(value_name = "KEY[=VALUE]", required_unless_present = "all")]
        labels: Vec<String>,
        /// Remove all its labels
        #[arg(long, conflicts_with = "labels")]
        all: bool,
    },
    /// Lists the things that have labels or a title
    #[command(after_help = "Examples:\n  trefoil label list vm:web\n  trefoil label list --label env=test")]
    List {
        /// Only these things, each an id or NOUN:NAME
        things: Vec<String>,
        /// Only what has this label; may be given several times
        #[arg(long = "label", value_name = "KEY[=VALUE]")]
        labels: Vec<String>,
    },
}

pub async fn run(command: LabelCommand, context: &Context) -> Result<(), ApiError> {
    let (thing, change) = match command {
        LabelCommand::List { things, labels } => return list(things, labels, context).await,
        LabelCommand::Set { thing, labels, title } => {
            let label =
                |(key, value): (&str, Option<&str>)| Label { key: key.into(), value: value.unwrap_or("").into() };
            let set = labels.iter().map(|text| label(pair(text))).collect();
            (thing, LabelChange { set, title, ..LabelChange::default() })
        }
        LabelCommand::Remove { thing, labels, all } => {
            let removal =
                |(key, value): (&str, Option<&str>)| LabelRemoval { key: key.into(), value: value.map(Into::into) };
            let remove = labels.iter().map(|text| removal(pair(text))).collect();
            (thing, LabelChange { remove, clear: all, ..LabelChange::default() })
        }
    };
    let row = thing.split('/').next().unwrap_or_default().to_owned();
    let body = ChangeLabelsRequest { tenant: context.tenant.clone(), things: vec![thing], change: Some(change) };
    change!(context, change_labels, body)?;
    list(vec![row], Vec::new(), context).await
}

async fn list(things: Vec<String>, labels: Vec<String>, context: &Context) -> Result<(), ApiError> {
    let (tenant, consistency) = (context.tenant.clone(), Some(Consistency { stale: context.stale }));
    let asked = ListLabelsRequest {
        tenant,
        limit: PAGE,
        after: String::new(),
        consistency,
        things,
        labels,
        text: String::new(),
    };
    let mut read_at = None;
    let things = all_pages(async |after| {
        let page = read!(context, list_labels, ListLabelsRequest { after, ..asked.clone() })?;
        read_at = page.read_at;
        Ok((page.things, page.next))
    })
    .await?;
    output::label(context.format, read_at.as_ref());
    let reply = ListLabelsReply { things, next: String::new(), read_at };
    context.print(&reply, || {
        let rows: Vec<(&LabeledThing, Vec<String>)> =
            reply.things.iter().flat_map(|thing| lines(thing).into_iter().map(move |line| (thing, line))).collect();
        Rows::new(&["ID", "NAME", "LABELS"], rows.iter().map(|(_, line)| line.clone()))
            .of_tenants(rows.iter().map(|(thing, _)| thing.tenant.as_str()))
            .render(None)
    })
}

/// Returns the line of a thing, and one for each of its parts that has labels.
fn lines(thing: &LabeledThing) -> Vec<Vec<String>> {
    let parts = thing.labels.iter().flat_map(|labels| &labels.parts).filter(|part| !part.values.is_empty());
    let parts = parts
        .map(|it| vec![api::labels::thing(&thing.id, &it.part), String::new(), thing.labels.part(&it.part).text()]);
    let own = vec![thing.id.clone(), thing.labels.name_or(&thing.name).into(), thing.labels.text()];
    [own].into_iter().chain(parts).collect()
}
