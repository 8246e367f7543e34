//! C kernels that misbehave or use dc's library, compiled on first use.

use crate::commands::{built_path, directory, lock, workspace_root};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// Compiles a kernel of `fixtures/` that does not use dc's library, and returns its path.
#[must_use]
pub fn fixture(name: &str) -> PathBuf {
    compile(name, &[])
}

/// Compiles a kernel of `fixtures/`, links it with dc's C library, and returns its path.
#[must_use]
pub fn linked_fixture(name: &str) -> PathBuf {
    compile(name, &[built_path("libdcspool.a")])
}

/// Compiles a shared library of `fixtures/` for LD_PRELOAD, and returns its path.
#[must_use]
pub fn library_fixture(name: &str) -> PathBuf {
    compile_with("gcc", name, &format!("{name}.so"), &[])
}

/// The directory of the C library's header.
#[must_use]
pub fn include_dir() -> PathBuf {
    workspace_root().join("spool/capi/include")
}

/// Compiles an MPI kernel of `fixtures/` with this `mpicc` and links it with dc's C library. Reports a skip and returns
/// `None` if the compiler is not installed.
#[must_use]
pub fn mpi_fixture(name: &str, mpicc: &str) -> Option<PathBuf> {
    let is_installed = Command::new(mpicc).arg("-show").output().is_ok_and(|output| output.status.success());
    if !is_installed {
        dc_test_support::skip!("{mpicc} is not installed");
    }
    // If `mpicc` is a path, it has the form PREFIX/bin/mpicc.
    let mpi = mpicc.rsplit('/').nth(2).unwrap_or(mpicc);
    is_installed.then(|| compile_with(mpicc, name, &format!("{name}-{mpi}"), &[built_path("libdcspool.a")]))
}

/// Returns the Python in `PATH`, or the system's if only that has numpy (`tools/deps` installs numpy there).
#[must_use]
pub fn python() -> &'static str {
    python_with("numpy")
}

/// Returns a Python interpreter that has these modules, separated by commas.
#[must_use]
pub fn python_with(modules: &str) -> &'static str {
    let import = format!("import {modules}");
    let has_them = |python: &&str| {
        Command::new(python).args(["-c", &import]).output().is_ok_and(|it| it.status.success())
    };
    ["python3", "/usr/bin/python3"].into_iter().find(has_them).unwrap_or("python3")
}

fn compile(name: &str, libraries: &[PathBuf]) -> PathBuf {
    compile_with("gcc", name, name, libraries)
}

fn compile_with(compiler: &str, name: &str, made_name: &str, libraries: &[PathBuf]) -> PathBuf {
    let made = directory().join("dc-fixtures");
    let _lock = lock(directory());
    fs::create_dir_all(&made).unwrap();
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let (source, program) = (sources.join(format!("{name}.c")), made.join(made_name));
    let newest = [&source, &sources.join("fixture.h"), &include_dir().join("dcspool.h")];
    let newest = newest.into_iter().chain(libraries).map(|path| modified_time(path)).max().unwrap();
    if program.exists() && modified_time(&program) > newest {
        return program;
    }
    let mut gcc = Command::new(compiler);
    gcc.args(["-std=gnu11", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-I"]).arg(include_dir());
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

fn modified_time(path: &Path) -> SystemTime {
    let meta = fs::metadata(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    meta.modified().unwrap()
}
