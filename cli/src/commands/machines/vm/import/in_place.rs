//! `trefoil vm import POOL:PATH`: the VM boots from another hypervisor's files on a pool's export (ADR 0164). The controller reads them.

use std::{
    fmt::Write as _,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use api::{
    descriptor,
    error::{ApiError, ErrorCode},
    proto::{CreateVmRequest, ImportCheck, ImportChecks, ImportSource},
};
use clap::Args;

use super::ImportArgs;
use crate::context::{Context, all_pages, read};

#[derive(Debug, Args)]
pub struct Flags {
    /// Only list what comes along, what does not, and what stands in the way. PATH may be a folder of VMs, which may still run
    #[arg(long)]
    check: bool,
    /// The descriptor, as a local file; PATH is then the folder that its disks are found from, and may be empty
    #[arg(long, value_name = "FILE")]
    descriptor: Option<PathBuf>,
    /// State that the original is off, and stays off. The files of Proxmox and libvirt do not show that
    #[arg(long)]
    source_is_off: bool,
    /// Network for the NICs in one of the original's, such as 'VM Network=office' [default: the tenant's network of that name]
    #[arg(long, value_name = "THEIRS=OURS")]
    map_network: Vec<String>,
}

/// Returns `None` if the arguments name a local file or a URL.
pub fn source(args: &ImportArgs) -> Result<Option<ImportSource>, ApiError> {
    let (Flags { check, descriptor, source_is_off, map_network }, source) =
        (&args.in_place, args.file.to_string_lossy());
    let names_pool = source.split_once(':').is_some_and(|(pool, path)| !pool.contains('/') && !path.starts_with("//"));
    if !names_pool || args.file.exists() {
        if descriptor::is_named_like_one(&source) && !source.to_ascii_lowercase().ends_with(".xml") {
            let how = format!("name the place of its disks: 'trefoil vm import POOL:FOLDER --descriptor {source}'");
            return Err(ApiError::invalid(format!("{source} describes a VM of another hypervisor; {how}")));
        }
        if *check || *source_is_off || descriptor.is_some() || !map_network.is_empty() {
            let flags = "--check, --descriptor, --map-network and --source-is-off";
            return Err(ApiError::invalid(format!("{flags} are for POOL:PATH, and {source} is none")));
        }
        return Ok(None);
    }
    if args.digest.is_some() {
        return Err(ApiError::invalid(format!("--digest is for an export, and {source} is none")));
    }
    Ok(Some(ImportSource {
        source: source.into(),
        descriptor: descriptor.as_deref().map(read_descriptor).transpose()?.unwrap_or_default(),
        source_is_off: *source_is_off,
        network_map: map_network.clone(),
        new_macs: args.new_macs,
        after: String::new(),
        boot_disk: args.boot_disk.try_into().unwrap_or(u32::MAX),
    }))
}

fn read_descriptor(file: &Path) -> Result<String, ApiError> {
    let mut bytes = Vec::new();
    let text = match File::open(file).and_then(|it| it.take(descriptor::MAX_BYTES + 1).read_to_end(&mut bytes)) {
        Err(error) => Err(format!("cannot be read: {error}")),
        Ok(count) if count as u64 > descriptor::MAX_BYTES => Err("is too large for a descriptor".into()),
        Ok(_) => descriptor::decode(&bytes).and_then(|text| descriptor::read(&text).map(|_| text)),
    };
    text.map_err(|why| ApiError::invalid(format!("{} {why}", file.display())))
}

pub async fn run(body: CreateVmRequest, args: &ImportArgs, context: &Context) -> Result<(), ApiError> {
    let body = CreateVmRequest { name: args.name.clone().unwrap_or_default(), ..body };
    if !args.in_place.check {
        return args.machine.send(body, context).await;
    }
    let vms = all_pages(async |after| {
        let import = body.import.clone().map(|source| ImportSource { after, ..source });
        let page = read!(context, explain_import, CreateVmRequest { import: import.clone(), ..body.clone() })?;
        Ok((page.vms, page.next))
    });
    let mut found = ImportChecks { vms: vms.await?, next: String::new() };
    found.note_clashes();
    if found.vms.is_empty() {
        let folder = args.file.display();
        return Err(ApiError::not_found(format!(
            "no .vmx, .conf or .xml of a VM is in {folder}, or in the folders in it"
        )));
    }
    context.print(&found, || found.vms.iter().map(describe).collect::<Vec<_>>().join("\n\n"))?;
    match found.vms.iter().filter(|it| !it.obstacles.is_empty()).count() {
        0 => Ok(()),
        count => Err(ErrorCode::Precondition.error(format!("{count} of {} cannot be imported yet", found.vms.len()))),
    }
}

fn describe(vm: &ImportCheck) -> String {
    let verdict = if vm.obstacles.is_empty() { "can be imported" } else { "cannot be imported yet" };
    let mut text = format!("{} {verdict}{}{}", vm.source, if vm.name.is_empty() { "" } else { ", as " }, vm.name);
    for (title, lines) in vm.sections() {
        for (at, line) in lines.iter().enumerate() {
            let _ = write!(text, "\n  {:14}{line}", if at == 0 { title.to_lowercase() } else { String::new() });
        }
    }
    text
}
