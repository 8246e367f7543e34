//! `--continue DIR --keep` after an edit of the domain.

use dc_integration::TestDir;
use dc_integration::one_host_cluster::OneHostCluster;
use std::fs;
use std::path::Path;

/// A kernel that logs its block, fails on a checkpoint of another mask, and writes 1 into each of its cells.
const KERNEL: &str = r#"echo "$DC_BLOCK" >>ran
test -z "$DC_RESTART_FROM" || exit 9
echo state | dcspool save --step 1 || exit
head -c "$DC_CELLS" /dev/zero | tr '\0' '\1' | dcspool result --dtype u1"#;

const OPTIONS: &str = "--continue job --keep -n 2 --domain mask.pbm --merge grid:out.raw --fill 0";

/// Runs the job on a mask of one row, checks the merged field, and returns the columns of the computed blocks.
fn computed_blocks(dir: &Path, mask: &str, run: &dyn Fn()) -> Vec<String> {
    fs::write(dir.join("mask.pbm"), format!("P1\n{} 1\n{mask}\n", mask.len())).unwrap();
    fs::write(dir.join("ran"), "").unwrap();
    run();
    assert_eq!(fs::read(dir.join("out.raw")).unwrap(), mask.bytes().map(|c| c - b'0').collect::<Vec<_>>());
    let columns = |line: &str| line.split(' ').step_by(2).collect::<Vec<_>>().join("-");
    let mut ran: Vec<_> = fs::read_to_string(dir.join("ran")).unwrap().lines().map(columns).collect();
    ran.sort();
    ran
}

fn edit_blocks(dir: &Path, run: &dyn Fn()) {
    for (mask, blocks) in [
        ("111000111", &["0-3", "6-9"][..]),
        ("111000111", &[]),
        ("101000111", &["0-3"]),
        ("110000111", &["0-3"]), // As many cells, in other places.
        ("110010111", &["4-5"]), // Outside of all blocks.
        ("110010000", &[]),      // A block without cells.
        ("110010011", &["6-9"]),
    ] {
        assert_eq!(computed_blocks(dir, mask, run), blocks, "{mask}");
    }
}

#[test]
fn only_edited_blocks_are_computed_again() {
    let test_dir = TestDir::new();
    edit_blocks(&test_dir.path(""), &|| {
        drop(test_dir.dcrun(OPTIONS).shell_kernel(KERNEL).run().assert_status(0))
    });
    test_dir.dcspool("verify job").run().assert_status(0);
    // Work that is lost or repeated would follow the core-hours.
    let report = test_dir.dcrun("--report job").run().assert_status(0);
    assert!(report.stdout_text().contains(" core-hours\n"), "{}", report.stdout_text());
    assert_eq!(fs::read_dir(test_dir.path("job/result")).unwrap().count(), 3);

    let record = fs::read(test_dir.path("job/job")).unwrap();
    test_dir.write("mask.pbm", "P1\n2 1\n11\n");
    test_dir.dcrun(OPTIONS).shell_kernel(KERNEL).run().assert_status(125).assert_stderr(&["shape"]);
    assert_eq!(fs::read(test_dir.path("job/job")).unwrap(), record);
}

#[test]
fn new_cells_get_whole_tiles() {
    let test_dir = TestDir::new();
    let run =
        || drop(test_dir.dcrun(OPTIONS).args("--split 3x1").shell_kernel(KERNEL).run().assert_status(0));
    assert_eq!(computed_blocks(&test_dir.path(""), "110000001", &run), ["0-3", "6-9"]);
    assert_eq!(computed_blocks(&test_dir.path(""), "110010001", &run), ["3-6"]);
}

#[test]
fn a_cluster_computes_only_edited_blocks_again() {
    let cluster = OneHostCluster::start();
    let kernel = format!("PATH={}:$PATH\n{KERNEL}", dc_integration::commands::directory().display());
    let args: Vec<_> = OPTIONS.split(' ').chain(["--", "sh", "-c", &kernel]).collect();
    edit_blocks(&cluster.path(""), &|| {
        let (status, _, err) = cluster.run_captured("dcrun", &args);
        assert_eq!(status, 0, "{err}");
    });
}
