//! The reads of the command line, the console and EC2.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    time::Duration,
};

use anyhow::Result;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use testkit::cloud::finish;

use super::{
    Interface, Sample, Tally,
    calls::first_name,
    cloud::{Cloud, TOUR_TENANT, bearer},
};
use crate::bench::TENANT;

const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference");
/// The last words of the commands that only read: of a whole list, and of one row.
const OF_ALL: [&str; 3] = ["list", "status", "top"];
const OF_ONE: [&str; 4] = ["show", "stats", "history", "explain"];
/// Links that show nothing of the cloud, or that other interfaces cover.
const NO_PAGES: [&str; 3] = ["/v1/", "/log", "/manual"];

pub async fn commands(clouds: &[Cloud; 2], tally: &mut Tally) -> Result<()> {
    for file in fs::read_dir(format!("{REFERENCE}/commands"))? {
        let page = fs::read_to_string(file?.path())?;
        for line in
            page.lines().filter_map(|line| line.strip_prefix("## trefoil ")).filter(|it| !it.starts_with("lab "))
        {
            let (noun, verb) = line.rsplit_once(' ').unwrap_or(("", line));
            if !OF_ALL.contains(&verb) && !OF_ONE.contains(&verb) {
                continue;
            }
            // A command that needs a name gets the first of its list.
            let mut arguments = (TENANT, line.to_owned());
            if OF_ONE.contains(&verb) && run(&clouds[0], TENANT, line).await.is_err() {
                for tenant in [TOUR_TENANT, TENANT] {
                    if let Ok((_, list)) = run(&clouds[0], tenant, &format!("{noun} list --output json")).await
                        && let Ok(name) = first_name(&serde_json::from_str(&list)?)
                    {
                        arguments = (tenant, format!("{line} {name}"));
                    }
                }
            }
            let read = async |cloud: &Cloud, _| Ok(run(cloud, arguments.0, &arguments.1).await?.0);
            tally.repeat(clouds, (Interface::Cli, line), read).await;
        }
    }
    Ok(())
}

async fn run(cloud: &Cloud, tenant: &str, line: &str) -> Result<(Sample, String)> {
    let of_children = || {
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
        anyhow::Ok(Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds().try_into()?))
    };
    let mut command = tokio::process::Command::from(cloud.cluster().trefoil(&line.split(' ').collect::<Vec<_>>()));
    command.env("TREFOIL_TENANT", tenant);
    let before = of_children()?;
    let (sample, reply) = cloud.timed(async { finish(line, &command.output().await?) }).await?;
    Ok((Sample { cpu: sample.cpu + of_children()? - before, ..sample }, reply))
}

/// Follows the console's links, as the large tenant's member and as an operator. Of pages that differ only by a name, the first counts.
pub async fn pages(clouds: &[Cloud; 2], tally: &mut Tally) -> Result<()> {
    for role in ["member", "operator"] {
        let get = async |cloud: &Cloud, path: &str| {
            let token = if role == "member" { &cloud.member } else { &cloud.cluster().access().token };
            cloud.curl(path, &["-H", &bearer(token)]).await
        };
        // Ids differ between the clouds, so each has its own path.
        let (mut shapes, mut pairs) = (BTreeSet::new(), VecDeque::from([["/", "/"].map(String::from)]));
        while let Some(paths) = pairs.pop_front() {
            // A list's filters combine into thousands of pages, so each is taken alone.
            let filters = paths[0].matches('=').count() - paths[0].matches("tenant=").count();
            if filters > 1 || !shapes.insert(shape_of(&paths[0])) {
                continue;
            }
            if let (Ok((_, few)), Ok((_, many))) = (get(&clouds[0], &paths[0]).await, get(&clouds[1], &paths[1]).await)
            {
                let others: BTreeMap<_, _> = links(&many).into_iter().rev().map(|it| (shape_of(&it), it)).collect();
                let with_other = |link: String| others.get(&shape_of(&link)).map(|other| [link, other.clone()]);
                pairs.extend(links(&few).into_iter().filter_map(with_other));
            }
            let read = async |cloud: &Cloud, side: usize| Ok(get(cloud, &paths[side]).await?.0);
            tally.repeat(clouds, (Interface::Console, &format!("{} as {role}", paths[0])), read).await;
        }
    }
    Ok(())
}

fn links(page: &str) -> Vec<String> {
    let all = page.split("<a ").filter_map(|it| it.split_once("href=\"")?.1.split(['"', '#']).next());
    let is_page = |it: &&str| it.starts_with('/') && !NO_PAGES.iter().any(|start| it.starts_with(start));
    all.filter(is_page).map(|it| it.replace("&amp;", "&")).collect()
}

/// Leaves out the name, which is a path's second part, and the query's values.
fn shape_of(link: &str) -> Vec<String> {
    let (path, query) = link.split_once('?').unwrap_or((link, ""));
    let parts = path.split('/').enumerate().map(|(at, part)| if at == 2 && part != "new" { "" } else { part });
    parts.chain(query.split('&').filter_map(|pair| pair.split('=').next())).map(String::from).collect()
}

pub async fn ec2_actions(clouds: &[Cloud; 2], tally: &mut Tally) -> Result<()> {
    let page = fs::read_to_string(format!("{REFERENCE}/aws-actions.md"))?;
    let section = page.split("\n## ").find(|it| it.starts_with("ec2\n")).unwrap_or_default();
    let actions = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    for action in actions.filter(|it| it.starts_with("Describe")) {
        let send = async |cloud: &Cloud, more: &str| {
            let body = format!("Action={action}&Version=2016-11-15{more}");
            let options = ["--aws-sigv4", "aws:amz:us-east-1:ec2", "--user", &cloud.access_key, "--data", &body];
            Ok(cloud.curl("/", &options).await?.0)
        };
        // Some actions have no pages.
        let more = if send(&clouds[0], "&MaxResults=100").await.is_ok() { "&MaxResults=100" } else { "" };
        tally.repeat(clouds, (Interface::Ec2, action), async |cloud, _| send(cloud, more).await).await;
    }
    Ok(())
}
