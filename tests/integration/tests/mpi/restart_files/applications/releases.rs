//! Each recipe with the current release of its program, on one machine: a rank is killed after a checkpoint, and the
//! result is that of an undisturbed run. `tools/applications` installs the programs.

use super::super::SUITE_DIR;
use super::{RUN_TIMEOUT, frames};
use dc_integration::wait::within;
use dc_integration::{TestDir, process, workspace_root};
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};

/// The directory of a program that `tools/applications` has installed.
fn installed(name: &str) -> Option<PathBuf> {
    let Some(directory) = std::env::var_os("DC_APPLICATIONS") else {
        dc_test_support::skip!("needs tools/applications");
        return None;
    };
    Some(Path::new(&directory).join(name))
}

/// Runs the program to its end, and returns its result. An empty `prefix` means Debian's program.
fn result_of_run(recipe: &str, prefix: &Path, ranks: u32, killed_program: Option<&str>) -> String {
    let test_dir = TestDir::new();
    let script = workspace_root().join(SUITE_DIR).join("applications.sh");
    let start = |line: String| {
        test_dir.command(&script).args(&line).env("PREFIX", prefix).env("RANKS", ranks.to_string()).start()
    };
    let _ = start(format!("prepare {recipe}")).finish_within(RUN_TIMEOUT).assert_status(0);
    let dcrun = start(format!("run {recipe} -n {ranks} --oversubscribe --continue job"));
    if let Some(program) = killed_program {
        let kill = || {
            super::stored_steps(&test_dir.path("job"), 0).into_iter().find(|step| *step > 0)?;
            let rank = test_dir.live_processes().into_iter().find(|process| process.name == program)?;
            process::signal(rank.pid, Signal::SIGKILL).then_some(())
        };
        assert!(within(RUN_TIMEOUT, kill).is_some(), "no checkpoint: {}", dcrun.diagnostics());
    }
    let stderr = dcrun.finish_within(RUN_TIMEOUT).assert_status(0).stderr_text();
    assert!(!stderr.contains("--recipe") && !stderr.contains("from the beginning"), "{stderr}");
    assert!(killed_program.is_none() || stderr.contains("goes on from"), "{stderr}");
    start(format!("result {recipe}")).finish().assert_status(0).stdout_text()
}

fn check(recipe: &str, program: &str, prefix: &Path, ranks: u32) {
    let undisturbed = result_of_run(recipe, prefix, ranks, None);
    assert!(undisturbed.starts_with("result -") && !undisturbed.contains("0.000"), "{undisturbed}");
    assert_eq!(result_of_run(recipe, prefix, ranks, Some(program)), undisturbed);
    let release = prefix.file_name().unwrap_or("Debian's".as_ref()).display();
    println!("trust: {program} ({release}, -n {ranks}) by its recipe: 1 faults");
}

#[test]
#[ignore = "needs conda-forge's programs: make trust"]
fn lammps_of_2024_and_2025() {
    for release in ["lammps-2024", "lammps-2025"] {
        let Some(prefix) = installed(release) else { return };
        check("lammps", "lmp", &prefix, 1);
        frames::check(&prefix.join("bin/lmp"));
    }
}

#[test]
#[ignore = "needs conda-forge's programs: make trust"]
fn gromacs_of_2026() {
    let Some(prefix) = installed("gromacs-2026") else { return };
    check("gromacs", "gmx", &prefix, 1);
}

#[test]
#[ignore = "needs conda-forge's programs: make trust"]
fn quantum_espresso_7_5() {
    let Some(prefix) = installed("qe-7.5") else { return };
    if !Path::new("/usr/share/espresso/pseudo").exists() {
        return dc_test_support::skip!("needs pseudopotentials: apt-get install quantum-espresso-data");
    }
    check("qe", "pw.x", &prefix, 1);
}

#[test]
#[ignore = "needs conda-forge's programs: make trust"]
fn openfoam_2412() {
    let Some(prefix) = installed("openfoam-2412") else { return };
    // This build loads the dummy of its parallel library.
    check("openfoam", "icoFoam", &prefix, 1);
}

#[test]
#[ignore = "takes a minute: make trust"]
fn openfoam_of_debian() {
    if !Path::new("/usr/bin/icoFoam").exists() {
        return dc_test_support::skip!("needs icoFoam: apt-get install openfoam");
    }
    check("openfoam", "icoFoam", Path::new(""), 1);
    check("openfoam", "icoFoam", Path::new(""), 2);
}

#[test]
#[ignore = "needs PyTorch: make trust"]
fn transformers() {
    let Some(prefix) = installed("transformers") else { return };
    check("transformers", "python", &prefix, 1);
}
