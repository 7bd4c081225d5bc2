//! `trefoil image catalogue`, and the options that choose a catalogue and a mirror.

use std::{
    env,
    path::{Path, PathBuf},
};

use api::{
    catalogue::{BUILT_IN, Catalogue, Entry},
    error::ApiError,
};
use clap::Args;

use crate::{
    image_file::{Source, VendorDigest},
    output::{self, Format, Rows},
};

#[derive(Debug, Args)]
pub struct CatalogueFlags {
    /// Catalogue to use [TREFOIL_CATALOGUE; default: /etc/trefoil/catalogue.toml, else the built-in one]
    #[arg(long, alias = "catalog", value_name = "FILE")]
    catalogue: Option<PathBuf>,
    /// URL or folder that has the catalogue's https://HOST/PATH at HOST/PATH [TREFOIL_MIRROR]
    #[arg(long, value_name = "URL")]
    mirror: Option<String>,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    flags: CatalogueFlags,
    /// Print the built-in catalogue as a file, to edit it
    #[arg(long)]
    print: bool,
}

impl CatalogueFlags {
    pub(super) fn load(&self) -> Result<Catalogue, ApiError> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let file = self.catalogue.clone().or_else(|| variable("TREFOIL_CATALOGUE").map(PathBuf::from));
        let mirror = self.mirror.clone().or_else(|| variable("TREFOIL_MIRROR"));
        let folder = mirror.as_deref().filter(|it| Path::new(it).is_dir()).and_then(|it| std::path::absolute(it).ok());
        let mirror = folder.map(|folder| folder.display().to_string()).or(mirror);
        Catalogue::load_with_mirror(file.as_deref(), mirror.as_deref())
    }
}

pub fn list(args: &ListArgs, format: Format) -> Result<(), ApiError> {
    if args.print {
        return output::write(BUILT_IN.as_bytes());
    }
    let catalogue = args.flags.load()?;
    let row = |entry: &Entry| {
        let firmware = entry.firmware.map(|firmware| firmware.to_string()).unwrap_or_default();
        vec![entry.name.clone(), entry.system.clone(), entry.login.clone(), firmware, entry.url.clone()]
    };
    let header = &["NAME", "SYSTEM", "LOGIN", "FIRMWARE", "URL"];
    output::print(format, &catalogue, || Rows::new(header, catalogue.images.iter().map(row)).render(None))
}

/// Returns the digest that the entry has, or that its vendor publishes now.
pub(super) fn digest_of(entry: &Entry) -> Result<VendorDigest, ApiError> {
    match &entry.checksums {
        Some(list) => Source::at(Path::new(list)).digest_of(entry.file_name()),
        None => {
            let digest = entry.digest.as_deref().unwrap_or_default().parse();
            digest.map_err(|why| ApiError::invalid(format!("the digest of '{}' in the catalogue {why}", entry.name)))
        }
    }
}
