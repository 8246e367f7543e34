//! Finds the built commands, and builds them once per test run, because cargo builds other packages' programs
//! for a test only when asked to.

use crate::process;
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

#[must_use]
pub fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The path of a built command or library, such as `dcrun` or `libdcspool.a`.
///
/// # Panics
/// If the build fails or does not produce it.
#[must_use]
pub fn built_path(name: &str) -> PathBuf {
    let path = directory().join(name);
    assert!(path.is_file(), "the build has made no {}", path.display());
    path
}

static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Uses the commands in this directory as they are, without a build.
pub fn use_prebuilt(directory: &Path) {
    DIRECTORY.get_or_init(|| directory.to_owned());
}

/// The directory of the built commands; the first call of a test run builds them.
#[must_use]
pub fn directory() -> &'static Path {
    DIRECTORY.get_or_init(|| {
        let directory = profile_directory();
        let _lock = lock(&directory);
        let stamp = directory.join(".dc-integration-built");
        let run = test_run_id();
        if run.is_none() || fs::read_to_string(&stamp).ok() != run {
            build(&directory);
            fs::write(&stamp, run.unwrap_or_default()).unwrap();
        }
        directory
    })
}

/// Takes the lock that is held during a build; other tests of the run wait for it.
#[must_use]
pub fn lock(directory: &Path) -> Flock<File> {
    let file =
        File::options().create(true).append(true).open(directory.join(".dc-integration-lock")).unwrap();
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno).unwrap()
}

/// Returns `target/debug` for the test `target/debug/build/PACKAGE/HASH/out/launch-0123`. For a program that stands
/// elsewhere, it returns that program's directory.
#[must_use]
pub fn profile_directory() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let directory = test.parent().unwrap();
    match directory.ancestors().nth(3) {
        Some(build) if directory.ends_with("out") && build.ends_with("build") => {
            build.parent().unwrap().to_owned()
        }
        _ => directory.to_owned(),
    }
}

/// An id of this test run; `None` if unknown, as for a test started by hand.
fn test_run_id() -> Option<String> {
    if let Ok(id) = std::env::var("NEXTEST_RUN_ID") {
        return Some(id);
    }
    let parent = process::ProcessSnapshot::from_pid(std::os::unix::process::parent_id() as i32)?;
    (parent.name == "cargo").then(|| format!("{}-{}", parent.pid, parent.start_ticks))
}

fn build(directory: &Path) {
    let profile = match directory.file_name().unwrap().to_str().unwrap() {
        "debug" => "dev",
        other => other,
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // Cargo set these for the test. Build scripts depend on them, so much of the workspace would be rebuilt.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    // The whole workspace, as .ci/run builds it: for single packages cargo would choose other features.
    command.args(["build", "--quiet", "--locked", "--workspace", "--profile", profile, "--target-dir"]);
    command.arg(directory.parent().unwrap());
    let output = command.current_dir(workspace_root()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{stderr}", output.status);
}
