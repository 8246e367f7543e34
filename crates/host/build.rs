//! Rejects hwloc 3, whose object types have different numbers: dc would misread every machine.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // If pkg-config does not know hwloc, the linker reports what is missing.
    let asked = Command::new("pkg-config").args(["--modversion", "hwloc"]).output();
    let version =
        asked.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default();
    let major: Option<u32> = version.split('.').next().and_then(|major| major.parse().ok());
    if major.is_some_and(|major| major != 2) {
        println!(
            "cargo::error=hwloc {version} is installed, and dc needs hwloc 2: install libhwloc-dev of version 2"
        );
    }
}
