//! Lists the noVNC scripts for the web console, each with its name under `/assets/`, its media type and its content.

use std::{env, error::Error, fmt::Write, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=assets/vendor/novnc");
    let (mut paths, mut list) = (vec![PathBuf::from("assets/vendor/novnc")], String::new());
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?);
            paths.sort();
        } else if path.extension().is_some_and(|extension| extension == "js") {
            let content = format!(r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", {path:?}))"#);
            writeln!(list, r#"({:?}, "text/javascript", {content}),"#, path.strip_prefix("assets/vendor")?)?;
        }
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("novnc.rs"), format!("&[{list}]"))?)
}
