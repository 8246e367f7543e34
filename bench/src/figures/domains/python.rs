//! The figures that a Python script beside this file measures and prints, with the python3 of `PATH`.

use crate::BenchSettings;
use crate::error::BenchError;
use serde_json::Value;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

pub fn measure_map_blocks(settings: &BenchSettings) -> Result<Value, BenchError> {
    run_script(settings, "map_blocks.py", &[])
}

pub fn measure_arrays(settings: &BenchSettings) -> Result<Value, BenchError> {
    run_script(settings, "arrays.py", &[])
}

/// Runs a script with these arguments and then the mask.
pub(super) fn run_script(
    settings: &BenchSettings,
    name: &str,
    arguments: &[&OsStr],
) -> Result<Value, BenchError> {
    let absolute = |path: &Path| path.canonicalize().map_err(BenchError::io("find", path));
    let (root, bin) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), absolute(&settings.bin)?);
    let before = |first: &Path, variable| {
        [first.as_os_str(), &std::env::var_os(variable).unwrap_or_default()].join(OsStr::new(":"))
    };
    let mut command = Command::new("python3");
    command
        .arg(root.join("bench/src/figures/domains").join(name))
        .args(arguments)
        .arg(absolute(&settings.mask)?);
    command
        .current_dir(&settings.dir)
        .env("XDG_STATE_HOME", &settings.dir)
        .env("DC_LIB", bin.join("libdcspool.so"));
    command.env("PATH", before(&bin, "PATH")).env("PYTHONPATH", before(&root.join("python"), "PYTHONPATH"));
    let status = command.env_remove("PYTHONDONTWRITEBYTECODE").status();
    match status.map_err(BenchError::io("start", Path::new("python3")))?.success() {
        true => Ok(Value::Null),
        false => Err(BenchError::Failed {
            program: name.to_owned(),
            how: "has failed".to_owned(),
            words: String::new(),
        }),
    }
}
