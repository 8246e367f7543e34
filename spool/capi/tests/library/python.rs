//! Runs the Python module's tests in `test_dcspool.py`, and checks its names against the C header.

use crate::build::{crate_dir, library, run_ok};
use std::process::Command;

fn python() -> Command {
    let mut command = Command::new(dc_integration::fixtures::python());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DC_") {
            command.env_remove(name);
        }
    }
    command
        .env("DC_LIB", library().join("libdcspool.so"))
        .env("PYTHONPATH", crate_dir().join("../../python"));
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

#[test]
fn python_unit_tests_pass() {
    let done =
        run_ok(python().args(["-W", "error"]).arg(crate_dir().join("tests/test_dcspool.py")).arg("-v"));
    let printed = String::from_utf8_lossy(&done.stderr);
    for line in printed.lines().filter(|line| line.contains("... skipped")) {
        dc_test_support::skip!("{line}");
    }
    assert!(printed.contains("OK"), "{printed}");
}

/// The module binds every function of the C header, and their constants agree.
#[test]
fn python_module_matches_the_c_header() {
    let header = std::fs::read_to_string(crate_dir().join("include/dcspool.h")).unwrap();
    let module = std::fs::read_to_string(crate_dir().join("../../python/dcspool.py")).unwrap();
    for word in header.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '(') {
        if let Some((name, _)) = word.split_once('(').filter(|(name, _)| name.starts_with("dc_")) {
            assert!(module.contains(&format!("\"{name}\"")), "{name} is not in dcspool.py");
        }
    }
    let script = "import dcspool as d; print(*(f'DC_{n.upper()}={v}' for t in (d._DTYPES, d._LAYOUTS) \
                  for n, v in t.items())); print(*(f'={k}' for k in d._ERRORS))";
    let printed = String::from_utf8(run_ok(python().args(["-c", script])).stdout).unwrap();
    let compact: String = header.chars().filter(|c| !c.is_whitespace()).collect();
    assert_eq!(printed.split_whitespace().count(), 10 + 3 + 7);
    for word in printed.split_whitespace() {
        assert!(compact.contains(word), "{word} is not in dcspool.h");
    }
}
