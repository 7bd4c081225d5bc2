//! Recovers a cloud on this machine from a lost majority. One controller continues alone, through the same command that an
//! operator types (`trefoil quorum recover`). The data of an old voter can be set aside, restored or deleted.
//!
//! Each step can be repeated after an interruption at any point.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};

use super::{act, cloud::Cloud, member};

/// Time limit for a controller to stop. It first tries to hand leadership over, which cannot succeed without a majority.
const POLITE: Duration = Duration::from_secs(10);

/// Rebuilds the quorum with this controller as its only member, unless it already is, and starts the controller.
///
/// # Errors
/// When what it has cannot be used, or it does not start.
pub async fn rebuild(cloud: &mut Cloud, name: &str) -> Result<()> {
    let controller = cloud.controller(name).with_context(|| format!("there is no controller {name}"))?.clone();
    if controller.process.is_some_and(|process| process.is_alive()) {
        act::end(cloud, name, POLITE).await?;
    }
    let data = cloud.data(name);
    let others: Vec<u64> = cloud.controllers.iter().map(|other| other.id).filter(|id| *id != controller.id).collect();
    let survivor = match controller::survivor(&data) {
        Ok(survivor) => survivor,
        // An earlier recovery may have been interrupted in its last step. The command then completes it but reports an error,
        // which is ignored.
        Err(_) => {
            let _ = member::recover(cloud, &controller, &others).await;
            controller::survivor(&data)?
        }
    };
    if !survivor.others.is_empty() {
        member::recover(cloud, &controller, &others).await?;
    }
    act::start_controller(cloud, name, &[]).await
}

/// Returns the directory in which the data of a killed controller is kept.
pub fn kept(cloud: &Cloud, name: &str) -> PathBuf {
    cloud.data(name).with_file_name("kept")
}

/// Keeps the data of a stopped controller aside.
///
/// # Errors
/// When the disk refuses.
pub fn keep(cloud: &Cloud, name: &str) -> Result<()> {
    fs::rename(cloud.data(name), kept(cloud, name)).with_context(|| format!("cannot take the data of {name} away"))
}

/// Restores a controller's data from the copy that was kept aside.
///
/// # Errors
/// When the disk refuses.
pub fn give_back(cloud: &Cloud, name: &str) -> Result<()> {
    fs::rename(kept(cloud, name), cloud.data(name)).with_context(|| format!("cannot give {name} its data back"))
}

/// Destroys the data of a stopped controller.
///
/// # Errors
/// When the disk refuses.
pub fn destroy(cloud: &Cloud, name: &str) -> Result<()> {
    remove(&cloud.data(name))
}

/// Ends the process of an old voter, if it still runs, and deletes its kept data.
///
/// # Errors
/// When it survives, or the disk refuses.
pub async fn expel(cloud: &mut Cloud, name: &str) -> Result<()> {
    let _turn = cloud.turn().await?;
    let controller = cloud.controller(name).with_context(|| format!("there is no controller {name}"))?;
    if let Some(process) = controller.process.take() {
        process.end(Duration::ZERO).await?;
    }
    cloud.save()?;
    remove(&kept(cloud, name))
}

fn remove(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}
