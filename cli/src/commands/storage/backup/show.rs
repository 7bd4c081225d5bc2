//! `trefoil backup show`: one backup, with what a restore would get from it.

use api::{error::ApiError, proto::Image};

use super::{chain, origin, rehearsal};
use crate::{
    context::{Context, read},
    moment::moment_text,
    output::{details, health_and_remedy},
    quantity::size_text,
};

pub(super) async fn run(backup: String, context: &Context) -> Result<(), ApiError> {
    let image = read!(context, get_backup, context.named(backup))?;
    context.print(&image, || describe(&image))
}

fn describe(image: &Image) -> String {
    let safety = [&*image.safety, &*image.safety_reason].join(": ");
    let pairs = [
        ("id", image.id.clone()),
        ("name", image.name.clone()),
        ("tenant", image.tenant.clone()),
        ("of", origin(image)),
        ("health", health_and_remedy(&image.health)),
        ("taken at", moment_text(image.taken_at_millis)),
        ("consistency", image.consistency.clone()),
        ("size", size_text(image.size_bytes)),
        ("chain", chain(image)),
        ("data disks", Vec::from_iter(image.data_disks.iter().map(|it| it.name.as_str())).join(", ")),
        ("volumes", Vec::from_iter(image.volumes.iter().map(|it| it.name.as_str())).join(", ")),
        ("copies", format!("{}/{} {}", image.replicas.len(), image.wanted_replicas, image.replicas.join(" "))),
        ("safety", safety.trim_end_matches([':', ' ']).into()),
        ("rehearsed", rehearsal(image)),
    ];
    details(&pairs, None)
}
