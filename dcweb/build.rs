//! Embeds the files of `static/` by generating their table for `src/assets.rs`.

use std::fmt::Write;
use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=static");
    let directory = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("static");
    let mut paths =
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    let mut table = String::new();
    for path in paths.iter().filter(|path| path.is_file() && path.extension().is_some()) {
        writeln!(table, "({:?}, include_bytes!({path:?})),", path.file_name().unwrap_or_default())?;
    }
    Ok(fs::write(PathBuf::from(env::var("OUT_DIR")?).join("assets.rs"), format!("&[{table}]"))?)
}
