//! `trefoil image`: disk images in the replicated store.

use std::{
    io::IsTerminal,
    path::{Path, PathBuf},
};

use api::{
    Firmware,
    error::ApiError,
    proto::{Image, ImageNeeds, ImportImageHeader, ShareImageRequest},
};
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::snapshot::{self, CopyArgs};
use crate::{
    context::{Context, change, delete, list, read},
    image_file::{self, ImageFormat, VendorDigest},
    moment::moment_text,
    output::{Rows, details, health, health_and_remedy},
    quantity::{size, size_text},
};

pub(super) mod packaged;

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Uploads an image; returns when several nodes have it
    ///
    /// After a break, the same command continues the upload within an hour.
    #[command(
        after_help = "Example:\n  trefoil image import debian-12.qcow2 --name debian \\\n    --digest sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
    )]
    Import(ImportArgs),
    /// Aborts an interrupted upload, and frees its quota
    #[command(after_help = "Example:\n  trefoil image abort debian")]
    Abort {
        /// Name of the image that was being uploaded
        name: String,
    },
    /// Makes an image of the root disk of a running or stopped machine
    #[command(after_help = "Example:\n  trefoil image create web web-base --wait")]
    Create(CopyArgs),
    /// Lets other tenants list, export and boot an image, which they name OWNER/NAME
    #[command(after_help = "Example:\n  trefoil image share debian --with bolt,corp")]
    Share(ShareArgs),
    /// Ends the sharing of an image; machines that were made from it stay
    #[command(after_help = "Example:\n  trefoil image unshare debian --with bolt")]
    Unshare(ShareArgs),
    /// Lists the tenant's images, and those that are shared with it
    #[command(after_help = "Example:\n  trefoil image list")]
    List,
    /// Shows one image
    #[command(after_help = "Example:\n  trefoil image show debian")]
    Show {
        /// Name or id
        image: String,
    },
    /// Downloads an image and checks its digest
    #[command(after_help = "Example:\n  trefoil image export debian copy.qcow2")]
    Export {
        /// Name or id
        image: String,
        /// File to write; must not exist
        file: PathBuf,
    },
    /// Deletes an image; refused while a machine is made from it
    #[command(after_help = "Example:\n  trefoil image delete debian")]
    Delete {
        /// Name or id
        image: String,
    },
}

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// File or URL: qcow2, raw, VMDK, OVA, VDI, VHD or VHDX, also packed with gzip, xz, zstd or bzip2
    file: PathBuf,
    /// Name in the cloud
    #[arg(long)]
    name: String,
    /// Format of the disk; needed only for a raw disk without a boot sector
    #[arg(long, value_enum)]
    format: Option<ImageFormat>,
    /// Digest that the vendor published, sha256:... or sha512:...; a file with another digest is refused
    #[arg(long, value_name = "DIGEST")]
    digest: Option<VendorDigest>,
    /// Minimum memory of machines made from the image [default: the value in an OVA, else none]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    min_memory: Option<u64>,
    /// Minimum disk size of machines made from the image
    #[arg(long, value_name = "SIZE", value_parser = size)]
    min_disk: Option<u64>,
    /// Firmware that boots it, bios or uefi [default: detected from its partition table]
    #[arg(long)]
    firmware: Option<Firmware>,
    /// Start its machines from a saved, already booted guest instead of booting them; the image must have a wake program
    #[arg(long)]
    warm: bool,
    /// User that gets the SSH keys; 'image show' and 'vm show' name it
    #[arg(long, value_name = "USER")]
    login: Option<String>,
}

#[derive(Debug, Args)]
pub struct ShareArgs {
    /// Name or id
    image: String,
    /// Names of tenants
    #[arg(long, value_name = "TENANT", value_delimiter = ',', required_unless_present = "public")]
    with: Vec<String>,
    /// All tenants, independently of the list of named tenants; only operators make an image public
    #[arg(long)]
    public: bool,
}

pub async fn run(command: ImageCommand, context: &Context) -> Result<(), ApiError> {
    match command {
        ImageCommand::Import(args) => import(args, context).await,
        ImageCommand::Abort { name } => {
            change!(context, abort_upload, context.named(name.clone()))?;
            context.print(&json!({ "aborted": name }), || format!("aborted the upload of {name}"))
        }
        ImageCommand::Create(args) => snapshot::copy("image", args, context).await,
        ImageCommand::Share(args) => share(args, true, context).await,
        ImageCommand::Unshare(args) => share(args, false, context).await,
        ImageCommand::List => list(context).await,
        ImageCommand::Show { image } => {
            let image = read!(context, get_image, context.named(image))?;
            context.print(&image, || describe(&image))
        }
        ImageCommand::Export { image, file } => export(image, &file, context).await,
        ImageCommand::Delete { image } => delete!(context, delete_image, image),
    }
}

async fn import(args: ImportArgs, context: &Context) -> Result<(), ApiError> {
    let spinner = ProgressBar::new_spinner();
    spinner.enable_steady_tick(crate::wait::LOOK_EVERY);
    let prepared =
        image_file::prepare(&args.file, args.format, args.digest.as_ref(), &|step| spinner.set_message(step));
    spinner.finish_and_clear();
    let prepared = prepared?;
    for warning in &prepared.warnings {
        eprintln!("warning: {} {warning}", args.file.display());
    }
    let (found, path) = (prepared.found, prepared.path());
    let firmware = args.firmware.or(prepared.firmware).unwrap_or_else(|| {
        eprintln!(
            "warning: without qemu-img the partition table is not read; an image that needs UEFI needs --firmware uefi"
        );
        Firmware::Bios
    });
    let needs = ImageNeeds {
        memory_bytes: args.min_memory.unwrap_or(prepared.memory_bytes),
        disk_bytes: args.min_disk.unwrap_or(0),
        firmware: firmware.to_string(),
        warm: args.warm,
        login: args.login.unwrap_or_default(),
    };
    let bar = progress_bar(found.size_bytes);
    bar.set_message("checking");
    let digest = image_file::digest(&path, |done| bar.set_position(done))?;
    let header = ImportImageHeader {
        tenant: context.tenant.clone(),
        name: args.name,
        format: found.format.name().into(),
        size_bytes: found.size_bytes,
        virtual_bytes: found.virtual_bytes,
        digest: digest.to_string(),
        needs: Some(needs),
        offset: None,
    };
    bar.reset();
    bar.set_message("uploading");
    let sent = |done: u64| {
        bar.set_position(done);
        if done == found.size_bytes {
            bar.set_message("replicating");
        }
    };
    let imported = context.client.import_image(context.request, header, &path, sent).await;
    bar.finish_and_clear();
    let image = imported?;
    context.print(&image, || {
        let nodes = if image.replicas.is_empty() { "no node yet".into() } else { image.replicas.join(", ") };
        format!("{} '{}' {} on {nodes}", image.id, image.name, size_text(image.size_bytes))
    })
}

async fn share(args: ShareArgs, shared: bool, context: &Context) -> Result<(), ApiError> {
    let (add, remove) = if shared { (args.with, vec![]) } else { (vec![], args.with) };
    let (tenant, all) = (context.tenant.clone(), args.public.then_some(shared));
    let image = change!(context, share_image, ShareImageRequest { tenant, name: args.image, add, remove, all })?;
    let with = shared_with(&image).unwrap_or("nobody".into());
    context.print(&image, || format!("{}/{} is shared with {with}", image.tenant, image.name))
}

fn shared_with(image: &Image) -> Option<String> {
    let all = image.shared_with_all.then(|| "all tenants".to_owned());
    all.into_iter().chain(image.shared_with.clone()).reduce(|list, name| format!("{list}, {name}"))
}

async fn export(name: String, file: &Path, context: &Context) -> Result<(), ApiError> {
    if file.exists() {
        return Err(ApiError::new("already-exists", format!("{} exists already", file.display())));
    }
    let image = read!(context, get_image, context.named(name.clone()))?;
    let bar = progress_bar(image.size_bytes);
    bar.set_message("downloading");
    let written = context.client.export_image(context.named(name), file, |done| bar.set_position(done)).await;
    bar.finish_and_clear();
    let digest = written?.to_string();
    if digest != image.digest {
        // Remove the bad file, so that it is not taken for the image.
        let _ = std::fs::remove_file(file);
        return Err(ApiError::new("failed", format!("received {digest}, but the image is {}", image.digest)));
    }
    let path = file.display().to_string();
    context.print(&json!({ "file": path, "digest": digest, "size_bytes": image.size_bytes }), || {
        format!("{path} {}", size_text(image.size_bytes))
    })
}

async fn list(context: &Context) -> Result<(), ApiError> {
    let reply = list!(context, list_images, images);
    context.print(&reply, || table(&reply.images).render(None))
}

fn table(images: &[Image]) -> Rows {
    let row = |image: &Image| {
        vec![
            image.id.clone(),
            image.name.clone(),
            image.format.clone(),
            size_text(image.size_bytes),
            size_text(image.virtual_bytes),
            format!("{}/{}", image.replicas.len(), image.wanted_replicas),
            image.replicas.join(" "),
            moment_text(image.created_at_millis),
            health(&image.health),
        ]
    };
    let header = &["ID", "NAME", "FORMAT", ">SIZE", ">DISK", ">COPIES", "NODES", "CREATED", "HEALTH"];
    Rows::new(header, images.iter().map(row)).of_tenants(images.iter().map(|image| image.tenant.as_str()))
}

fn describe(image: &Image) -> String {
    let needs = image.needs.clone().unwrap_or_default();
    let least = |bytes| if bytes == 0 { String::new() } else { size_text(bytes) };
    details(
        &[
            ("id", image.id.clone()),
            ("name", image.name.clone()),
            ("tenant", image.tenant.clone()),
            ("health", health_and_remedy(&image.health)),
            ("shared with", shared_with(image).unwrap_or_default()),
            ("format", image.format.clone()),
            ("size", size_text(image.size_bytes)),
            ("disk", size_text(image.virtual_bytes)),
            ("data disks", api::proto::DataDisk::list_text(&image.data_disks)),
            ("login", needs.login),
            ("firmware", needs.firmware),
            ("warm", if needs.warm { "yes" } else { "" }.into()),
            ("min memory", least(needs.memory_bytes)),
            ("min disk", least(needs.disk_bytes)),
            ("digest", image.digest.clone()),
            ("copies", format!("{} of {}", image.replicas.len(), image.wanted_replicas)),
            ("nodes", image.replicas.join(" ")),
            ("on lost nodes", image.lost_replicas.join(" ")),
            ("created at", moment_text(image.created_at_millis)),
        ],
        None,
    )
}

pub(super) fn progress_bar(bytes: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(bytes);
    let template = "{msg:11} [{bar:30}] {percent:>3}% {bytes}/{total_bytes} {bytes_per_sec} {eta}";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("=> "));
    }
    bar
}
