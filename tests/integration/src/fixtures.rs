//! C kernels that misbehave or use dc's library, compiled on first use.

use crate::commands::{built, directory, lock, root};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// A kernel of `fixtures/` that does not use dc's library.
#[must_use]
pub fn fixture(name: &str) -> PathBuf {
    compile(name, &[])
}

/// A kernel of `fixtures/` linked with dc's C library.
#[must_use]
pub fn linked_fixture(name: &str) -> PathBuf {
    compile(name, &[built("libdcspool.a")])
}

/// A library of `fixtures/` for LD_PRELOAD.
#[must_use]
pub fn library_fixture(name: &str) -> PathBuf {
    compile_by("gcc", name, &format!("{name}.so"), &[])
}

/// The directory of the C library's header.
#[must_use]
pub fn include() -> PathBuf {
    root().join("spool/capi/include")
}

/// A kernel of `fixtures/` that is an MPI program linked with dc's C library, compiled by this `mpicc`;
/// `None`, reported as a skip, if that is not installed.
#[must_use]
pub fn mpi_fixture(name: &str, mpicc: &str) -> Option<PathBuf> {
    let is_there = Command::new(mpicc).arg("-show").output().is_ok_and(|output| output.status.success());
    if !is_there {
        dc_test_support::skip!("{mpicc} is not installed");
    }
    // A path is PREFIX/bin/mpicc.
    let mpi = mpicc.rsplit('/').nth(2).unwrap_or(mpicc);
    is_there.then(|| compile_by(mpicc, name, &format!("{name}-{mpi}"), &[built("libdcspool.a")]))
}

/// The Python of `PATH`; or the system's, for which `tools/deps` installs numpy, if only that has numpy.
#[must_use]
pub fn python() -> &'static str {
    python_with("numpy")
}

/// The same for other modules, with commas between.
#[must_use]
pub fn python_with(modules: &str) -> &'static str {
    let import = format!("import {modules}");
    let has_them = |python: &&str| {
        Command::new(python).args(["-c", &import]).output().is_ok_and(|it| it.status.success())
    };
    ["python3", "/usr/bin/python3"].into_iter().find(has_them).unwrap_or("python3")
}

fn compile(name: &str, libraries: &[PathBuf]) -> PathBuf {
    compile_by("gcc", name, name, libraries)
}

fn compile_by(compiler: &str, name: &str, made_name: &str, libraries: &[PathBuf]) -> PathBuf {
    let made = directory().join("dc-fixtures");
    let _lock = lock(directory());
    fs::create_dir_all(&made).unwrap();
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let (source, program) = (sources.join(format!("{name}.c")), made.join(made_name));
    let newest = [&source, &sources.join("fixture.h"), &include().join("dcspool.h")];
    let newest = newest.into_iter().chain(libraries).map(|path| changed(path)).max().unwrap();
    if program.exists() && changed(&program) > newest {
        return program;
    }
    let mut gcc = Command::new(compiler);
    gcc.args(["-std=gnu11", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-I"]).arg(include());
    if made_name.ends_with(".so") {
        gcc.args(["-shared", "-fPIC"]);
    }
    // Compiled under another name and renamed: a running program must not be written to.
    let unfinished = made.join(format!("{made_name}.unfinished"));
    gcc.arg("-o")
        .arg(&unfinished)
        .arg(&source)
        .args(libraries)
        .args(["-lm", "-ldl"])
        .args(dc_test_support::fast_linker());
    let output = gcc.output().unwrap_or_else(|e| panic!("gcc (Debian package gcc) is needed: {e}"));
    assert!(output.status.success(), "{gcc:?}:\n{}", String::from_utf8_lossy(&output.stderr));
    fs::rename(&unfinished, &program).unwrap();
    program
}

fn changed(path: &Path) -> SystemTime {
    let meta = fs::metadata(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    meta.modified().unwrap()
}
