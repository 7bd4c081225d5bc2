//! A whole machine that another hypervisor has exported, for `vm import`: what it is, and each of its disks as an image.

use api::error::ApiError;

use super::{
    Prepared, Source, Step, ends,
    foreign::{self, Kind},
    ova::Export,
    ovf::Descriptor,
    prepare::{convert, unpack},
    tool::unreadable,
};

const NO_MACHINE: &str =
    "is no OVA or OVF; 'trefoil image import' takes a disk alone, and 'trefoil vm create --image' boots it";

pub struct Appliance<'a> {
    source: Source<'a>,
    export: Export,
}

impl<'a> Appliance<'a> {
    /// Opens an OVA, which may be compressed, or a descriptor that has its disks beside it.
    ///
    /// # Errors
    /// Names the source, and why it is not one whole machine.
    pub fn open(source: Source<'a>, progress: &dyn Fn(Step)) -> Result<Self, ApiError> {
        let export = export_of(&source, progress).map_err(|reason| source.refusal(&reason))?;
        Ok(Self { source, export })
    }

    /// Returns what the export says of its machine, which has at least one disk.
    pub fn descriptor(&self) -> &Descriptor {
        &self.export.descriptor
    }

    /// Extracts and converts one of the descriptor's disks.
    ///
    /// # Errors
    /// Names the source and the disk, and what is wrong with it.
    pub fn disk(&self, index: usize, progress: &dyn Fn(Step)) -> Result<Prepared, ApiError> {
        progress("unpacking".into());
        let disk = &self.descriptor().disks[index];
        let file = self.export.disk(disk).map_err(|reason| self.source.refusal(&reason))?;
        let prepared = convert(file, None, progress);
        prepared.map_err(|reason| self.source.refusal(&format!("has the disk {:?}, which {reason}", disk.href)))
    }
}

fn export_of(source: &Source, progress: &dyn Fn(Step)) -> Result<Export, String> {
    let kind = |file: &_| ends(file).map(|(head, tail, _)| foreign::kind(&head, &tail)).map_err(unreadable);
    let mut file = source.fetch(progress)?;
    if let Some(Kind::Packed(program)) = kind(&file)? {
        file = unpack(program, &file, progress)?;
    }
    let export = match kind(&file)? {
        Some(Kind::Archive) => Export::of_archive(file)?,
        Some(Kind::Descriptor) if source.is_url() => {
            return Err("is only the descriptor; download it with its disks into one folder".into());
        }
        Some(Kind::Descriptor) => Export::of_folder(&file, source.place)?,
        Some(Kind::Refused(why)) => return Err(why.into()),
        _ => return Err(NO_MACHINE.into()),
    };
    match (export.descriptor.machines, export.descriptor.disks.len()) {
        (0, 0) => Err(NO_MACHINE.into()),
        (_, 0) => Err("has no disk with data; export it again, with its disks".into()),
        (many @ 2.., _) => Err(format!("has {many} machines; export each by itself")),
        _ => export.must_have_its_disks().map(|()| export),
    }
}
