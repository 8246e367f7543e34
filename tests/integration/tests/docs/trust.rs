//! tools/trust goes on after a failure and can be resumed. A script stands in for cargo.

use dc_integration::{TestDir, workspace_root};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Until the file `mended` exists, the part `disk` fails and the part `files` finds no test.
const CARGO: &str = r#"#!/bin/sh
cd "$CARGO_TARGET_DIR"
echo "$DC_TEST_SEED" >>seeds
[ -e mended ] || case $* in
    *dc-spool*) exit 101 ;;
    *dc-sys*) echo "test result: ok. 0 passed"; exit ;;
esac
echo "trust: power cuts: 7 states"
echo "test result: ok. 1 passed"
"#;

/// The first two words of each line.
fn rows(table: &str) -> Vec<String> {
    table.lines().map(|line| Vec::from_iter(line.split_whitespace().take(2)).join(" ")).collect()
}

#[test]
fn a_resume_runs_only_the_parts_that_have_not_passed() {
    let test_dir = TestDir::new();
    fs::write(test_dir.path("cargo"), CARGO).unwrap();
    fs::set_permissions(test_dir.path("cargo"), fs::Permissions::from_mode(0o755)).unwrap();
    let trust = |seed: u32, words: &str| {
        let line = format!("PATH=$PWD:$PATH CARGO_TARGET_DIR=$PWD DC_TEST_SEED={seed} \"$0\" {words}");
        test_dir.command("sh").arg("-c").arg(line).arg(workspace_root().join("tools/trust")).run()
    };

    let table = trust(5, "disk files merge").assert_status(1).stdout_text();
    assert_eq!(rows(&table)[2..6], ["disk FAILED", "files FAILED", "merge passed", "power cuts:"]);
    let _ = trust(5, "misspelt").assert_status(2);

    fs::write(test_dir.path("mended"), "").unwrap();
    let table = trust(6, "--resume disk files merge").assert_status(0).stdout_text();
    assert_eq!(table.matches(" passed ").count(), 3, "{table}");
    assert_eq!(fs::read_to_string(test_dir.path("seeds")).unwrap(), "5\n".repeat(5));
}
