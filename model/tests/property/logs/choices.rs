//! Owners' random choices.

use model::*;

use super::Reader;

pub(super) fn recovery(r: &mut Reader) -> Recovery {
    [Recovery::Exclusive, Recovery::Available, Recovery::RestartInPlace, Recovery::None][r.below(4)]
}

pub(super) fn rehearsal(state: &State, r: &mut Reader) -> Command {
    let backups: Vec<ImageId> = state.images().values().filter(|image| image.backup.is_some()).map(|i| i.id).collect();
    let image = if r.one_in(9) { ImageId(r.below(4) as u64) } else { r.pick(&backups).unwrap_or_default() };
    match r.below(4) {
        0 => Command::Image(ImageCommand::EndRehearsal { image }),
        _ => Command::Image(ImageCommand::Rehearse { image, limit_millis: 60_000, expect: String::new() }),
    }
}
