//! Tests the Fortran module with a program that uses all of it, and checks its constants against the C header.

use crate::build::{crate_dir, library, run_ok};
use std::process::Command;

#[test]
fn fortran_program_uses_the_whole_module() {
    if Command::new("gfortran").arg("--version").output().is_err() {
        dc_test_support::skip!("the Fortran module, for want of gfortran");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("api");
    let mut gfortran = Command::new("gfortran");
    gfortran.args([
        "-std=f2018",
        "-Wall",
        "-Wextra",
        "-Werror",
        "-Wno-compare-reals",
        "-fcheck=bounds",
        "-J",
    ]);
    gfortran.arg(dir.path()).arg("-o").arg(&program).arg(crate_dir().join("include/dcspool.f90"));
    gfortran.arg(crate_dir().join("tests/api.f90")).arg(library().join("libdcspool.a"));
    run_ok(gfortran.args(["-lm", "-lpthread", "-ldl"]));
    let mask = dir.path().join("mask.pbm");
    std::fs::write(&mask, "P1\n4 3\n0 1 1 0\n1 1 1 1\n0 0 1 0\n").unwrap();
    for step in ["0", "10"] {
        let mut command = Command::new(&program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("DC_") {
                command.env_remove(name);
            }
        }
        run_ok(command.env("DC_SPOOL", dir.path().join("spool")).arg(&mask).arg(step));
    }
}

#[test]
fn fortran_constants_match_the_c_header() {
    let header = std::fs::read_to_string(crate_dir().join("include/dcspool.h")).unwrap();
    let module = std::fs::read_to_string(crate_dir().join("include/dcspool.f90")).unwrap();
    let mut failures = 0;
    for part in module.split([',', ':', '\n']) {
        if let Some((name, number)) =
            part.trim().split_once(" = -").filter(|(name, _)| name.starts_with("dc_e"))
        {
            let line = format!("{} = -{number}", name.to_uppercase());
            assert!(header.contains(&line), "{line} is not in dcspool.h");
            failures += 1;
        }
    }
    assert_eq!(failures, 7);
    for (name, number) in
        [("i4", "DC_I4 = 6"), ("i8", "DC_I8 = 8"), ("f4", "DC_F4 = 9"), ("f8", "DC_F8 = 10")]
    {
        let (_, value) = number.split_once(" = ").unwrap();
        assert!(header.contains(number) && module.contains(&format!("{name} = {value}")), "{number}");
    }
}
