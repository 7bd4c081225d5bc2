//! Finds out whether this host can use a pool, and how full the pool is.
//!
//! Each probe writes one empty object, which proves key, route and room. The rest costs more, and is surveyed less often.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::{
    super::{PoolError, Result, Space},
    session::{Session, parse, silent},
};

const SURVEY_EVERY: Duration = Duration::from_secs(30);
/// The object that all hosts write. It is no image, so `rbd` does not list it.
const OBJECT: &str = "trefoil-probe";
/// Changes nothing, because no client has a port. Ceph checks the right first.
const TRY_LIFT: &str = "osd blocklist rm 127.0.0.1:1/1";

pub fn probe(s: &Session) -> Result<Space> {
    let recent = s.rbd.known().surveyed.filter(|(at, _)| at.elapsed() < SURVEY_EVERY);
    let space = recent.map_or_else(|| survey(s), |(_, space)| Ok(space))?;
    match s.write(s.tool("rados", &["--pool", s.pool(), "put", OBJECT, "/dev/null"])).map_err(PoolError::from) {
        Ok(()) => Ok(space),
        Err(PoolError::Full(_)) => Ok(Space { full: true, ..space }),
        Err(error) => Err(error),
    }
}

/// Checks the host and its user, and returns the fsid.
pub fn inspect(s: &Session) -> Result<String> {
    check_host(s, &[]).and_then(|_| s.fsid())
}

/// Asks the monitors whether the pool refuses writes, for lack of space or for its quota.
pub fn is_full(s: &Session) -> Result<bool> {
    note_full(s, &parse(&s.run(s.ceph(&["osd", "pool", "ls", "detail"]))?.stdout)?)
}

fn note_full(s: &Session, pools: &Value) -> Result<bool> {
    let pool = pools.as_array().into_iter().flatten().find(|pool| pool["pool_name"] == s.pool());
    let flags = pool.ok_or_else(|| s.lacks_pool())?["flags_names"].as_str().unwrap_or_default();
    let full = flags.split(',').any(|flag| matches!(flag, "full" | "full_quota"));
    let mut known = s.rbd.known();
    if known.full != full {
        // The counts of a full pool say that nothing is available.
        (known.full, known.surveyed) = (full, None);
    }
    Ok(full)
}

fn survey(s: &Session) -> Result<Space> {
    let answers = check_host(s, &["osd pool ls detail", "df"])?;
    let [pools, counts] = answers.as_slice() else { return Err(silent()) };
    note_full(s, pools)?;
    let own = counts["pools"].as_array().into_iter().flatten().find(|pool| pool["name"] == s.pool());
    let count = |name: &str| own.and_then(|pool| pool["stats"][name].as_u64()).unwrap_or(0);
    let space = Space { used_bytes: count("stored"), total_bytes: count("stored") + count("max_avail"), full: false };
    s.rbd.known().surveyed = Some((Instant::now(), space));
    Ok(space)
}

/// Checks the packages and the right to change the blocklist. The same `ceph` answers the questions.
fn check_host(s: &Session, questions: &[&str]) -> Result<Vec<Value>> {
    let (answers, said) = s.batch(&[questions, &[TRY_LIFT]].concat())?;
    if said.contains("EACCES") {
        return Err(s.lacks_caps("change the blocklist"));
    }
    check_qemu(s).map(|()| answers)
}

/// QEMU lists the driver for RBD even if its module is missing, so this tries to open an image that has no name.
fn check_qemu(s: &Session) -> Result<()> {
    match s.run(s.tool("qemu-img", &["info", r#"json:{"driver":"rbd"}"#])).map_err(PoolError::from) {
        Err(PoolError::Failed(why)) if why.contains("Unknown driver") => {
            Err(PoolError::Lacking("QEMU cannot open RBD images; install the package qemu-block-extra".into()))
        }
        Ok(_) | Err(PoolError::Failed(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
