//! Sets the run path, so that the programs find the MPI they are linked with, even outside the system's directories.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=MPICC");
    let shown = Command::new(std::env::var_os("MPICC").unwrap_or("mpicc".into())).arg("-show").output();
    let shown = shown.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let directories = shown.split_whitespace().filter_map(|word| word.strip_prefix("-L"));
    for directory in directories.filter(|directory| !directory.starts_with("/usr/lib/")) {
        // As RUNPATH, so that LD_LIBRARY_PATH can name the kernel's MPI.
        println!("cargo::rustc-link-arg=-Wl,--enable-new-dtags,-rpath,{directory}");
    }
}
