//! Merged results: in order and in the right place; if one is invalid, the target is not changed.

use dc_integration::npy::{self, NpyArray};
use dc_integration::{TestDir, fixture, linked_fixture, workspace_root};
use std::fs;
use std::path::Path;

const NX: u32 = 50;
const NY: u32 = 30;

fn is_sea(x: u32, y: u32) -> bool {
    let island = (12..20).contains(&x) && y > 5;
    let rock = (x * 7 + y * 3).is_multiple_of(11);
    !(island || rock)
}

fn mask() -> String {
    let rows =
        (0..NY).map(|y| (0..NX).map(|x| if is_sea(x, y) { "1 " } else { "0 " }).collect::<String>() + "\n");
    format!("P1\n{NX} {NY}\n{}", rows.collect::<String>())
}

fn test_dir_with_mask() -> TestDir {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", mask());
    test_dir
}

fn check_indices(grid: &NpyArray, filled: impl Fn(f64) -> bool) {
    assert_eq!(grid.shape, (NY as usize, NX as usize));
    for y in 0..NY {
        for x in 0..NX {
            let (index, value) = (y * NX + x, grid.values[(y * NX + x) as usize]);
            if is_sea(x, y) {
                assert!(value == f64::from(index), "cell {x}, {y} is {value} and not {index}");
            } else {
                assert!(filled(value), "masked cell {x}, {y} is {value}");
            }
        }
    }
}

/// Asserts that the directory contains only these names.
fn assert_only_files(test_dir: &TestDir, names: &[&str]) {
    let mut found: Vec<_> = fs::read_dir(test_dir.path(""))
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .collect();
    found.sort();
    assert_eq!(found, names);
}

#[test]
fn concat_merges_in_subtask_order() {
    let test_dir = TestDir::new();
    // Later subtasks end first.
    test_dir.write("list", "a 1\nb 2\nc 3\nd 4\ne 0\nf 6\n");
    let script = r#"printf "<$DC_SUBTASK>" | dcspool result"#;
    test_dir.dcrun("-n 2 --subtasks list --merge concat:out").shell_kernel(script).run().assert_status(0);
    assert_eq!(fs::read_to_string(test_dir.path("out")).unwrap(), "<0><1><2><3><5>");
    assert_only_files(&test_dir, &["list", "out"]);
    test_dir.assert_no_leftovers();
}

/// A result of an attempt that then failed is not merged.
#[test]
fn only_committed_results_are_merged() {
    let test_dir = TestDir::new();
    let script = r#"echo "attempt $DC_ATTEMPT of $DC_SUBTASK" | dcspool result
        if [ "$DC_SUBTASK$DC_ATTEMPT" = 11 ]; then kill -9 $$; fi"#;
    test_dir.dcrun("-n 3 --merge concat:out").shell_kernel(script).run().assert_status(0);
    let text = fs::read_to_string(test_dir.path("out")).unwrap();
    let lines: Vec<_> = text.lines().collect();
    assert_eq!((lines[0], lines[2]), ("attempt 1 of 0", "attempt 1 of 2"));
    assert!(lines[1].ends_with("of 1") && lines[1] != "attempt 1 of 1", "{lines:?}");
}

#[test]
fn grid_merge_puts_each_cell_at_its_position() {
    for (kind, descr) in [("f8", "<f8"), ("f4", "<f4")] {
        for layout in ["effective", "block"] {
            let test_dir = test_dir_with_mask();
            let ask = test_dir.dcrun("-n 7 --domain mask.pbm --merge grid:out.npy").env("TYPE", kind);
            ask.env("LAYOUT", layout).arg(linked_fixture("index")).run().assert_status(0);
            let grid = npy::read(&test_dir.path("out.npy"));
            assert_eq!(grid.descr, descr);
            check_indices(&grid, f64::is_nan);
            assert_only_files(&test_dir, &["mask.pbm", "out.npy"]);
        }
    }
}

#[test]
fn grid_merge_applies_fill_value() {
    for (kind, fill, value) in
        [("u4", "4000000000", 4e9), ("i8", "-1", -1.0), ("u8", "7", 7.0), ("f8", "-2.5", -2.5)]
    {
        let test_dir = test_dir_with_mask();
        let ask =
            test_dir.dcrun("-n 5 --domain mask.pbm --merge grid:out.npy --fill").arg(fill).env("TYPE", kind);
        ask.arg(linked_fixture("index")).run().assert_status(0);
        let grid = npy::read(&test_dir.path("out.npy"));
        assert_eq!(grid.descr, format!("<{kind}"));
        check_indices(&grid, |found| found == value);
    }
}

#[test]
fn grid_merge_handles_more_blocks_than_ranks() {
    let test_dir = test_dir_with_mask();
    let ask = test_dir.dcrun("-n 2 --split 40 --domain mask.pbm --merge grid:out.npy");
    ask.arg(linked_fixture("index")).run().assert_status(0);
    check_indices(&npy::read(&test_dir.path("out.npy")), f64::is_nan);
}

#[test]
fn grid_of_a_dynamic_split_is_the_same() {
    let test_dir = test_dir_with_mask();
    let merged = |options: &str| {
        let ask = test_dir.dcrun(&format!("-n 3 {options} --domain mask.pbm --merge grid:out.npy"));
        ask.arg(linked_fixture("index")).run().assert_status(0);
        fs::read(test_dir.path("out.npy")).unwrap()
    };
    assert_eq!(merged("--split dynamic"), merged(""));
    assert!(test_dir.logged("start").len() > 6);
}

/// In a field of weights, each cell appears once in the result, whatever its weight.
#[test]
fn weighted_domain_merges_each_cell_once() {
    let test_dir = TestDir::new();
    let weight = |x: u32, y: u32| if is_sea(x, y) { 1 + (x * y) % 5 } else { 0 };
    let rows = (0..NY).map(|y| (0..NX).map(|x| format!("{} ", weight(x, y))).collect::<String>() + "\n");
    test_dir.write("field.pgm", format!("P2\n{NX} {NY}\n9\n{}", rows.collect::<String>()));
    let ask = test_dir.dcrun("-n 6 --domain field.pgm --merge grid:out.npy");
    ask.arg(linked_fixture("index")).run().assert_status(0);
    check_indices(&npy::read(&test_dir.path("out.npy")), f64::is_nan);
    let effective: i64 = test_dir.logged("start").iter().map(|line| line[4].parse::<i64>().unwrap()).sum();
    assert_eq!(effective as usize, (0..NX * NY).filter(|i| is_sea(i % NX, i / NX)).count());
}

/// Each possible error in one result: the subtask is named, and the target is not changed.
#[test]
fn invalid_result_is_named_and_target_unchanged() {
    for wrong in ["none", "twice", "type"] {
        for there in [false, true] {
            let test_dir = test_dir_with_mask();
            if there {
                test_dir.write("out.npy", "what was there");
            }
            let ask = test_dir
                .dcrun("-n 4 --domain mask.pbm --merge grid:out.npy")
                .env("WRONG", format!("2:{wrong}"));
            let done = ask.arg(linked_fixture("index")).run().assert_status(125);
            done.assert_stderr_line(&["dcrun: ", "subtask 2"]);
            if there {
                assert_eq!(
                    fs::read_to_string(test_dir.path("out.npy")).unwrap(),
                    "what was there",
                    "{wrong}"
                );
                assert_only_files(&test_dir, &["mask.pbm", "out.npy"]);
            } else {
                assert_only_files(&test_dir, &["mask.pbm"]);
            }
            test_dir.assert_no_processes();
            assert_eq!(test_dir.job_dirs().len(), 1, "what was computed is kept");
        }
    }
}

/// Errors that the block alone reveals are reported when the result is handed over, not at the end.
#[test]
fn a_wrong_number_of_values_is_refused_at_the_call() {
    for (wrong, told) in
        [("short", "effective cells"), ("long", "effective cells"), ("bytes", "needs a type")]
    {
        let test_dir = test_dir_with_mask();
        let ask =
            test_dir.dcrun("-n 4 --domain mask.pbm --merge grid:out.npy").env("WRONG", format!("2:{wrong}"));
        let done = ask.arg(linked_fixture("index")).run().assert_status(41);
        done.assert_stderr_line(&["dcrun: ", "subtask 2"]).assert_stderr(&["--merge grid", told]);
        assert_only_files(&test_dir, &["mask.pbm"]);
        // Without a grid, results are not compared with the block.
        let ask =
            test_dir.dcrun("-n 4 --domain mask.pbm --merge concat:out").env("WRONG", format!("2:{wrong}"));
        ask.arg(linked_fixture("index")).run().assert_status(0);
    }
}

/// A resume recomputes only the results that the merge refused, with a kernel fixed in between.
#[test]
fn refused_results_are_computed_again_by_a_resume() {
    let test_dir = test_dir_with_mask();
    test_dir.write("wrong", "");
    let script = r#"echo "ran $DC_SUBTASK" >>"$NOTES"
        size=8; if [ -e wrong ]; then case $DC_SUBTASK in 0) size=4 ;; 2) exit 0 ;; esac; fi
        head -c $((size * DC_CELLS)) /dev/zero | dcspool result --dtype f$size"#;
    let ask = test_dir.dcrun("-n 5 --domain mask.pbm --merge grid:out.npy --spool job").shell_kernel(script);
    let done = ask.run().assert_status(125);
    done.assert_stderr_line(&["cannot merge", "subtask"]).assert_stderr_line(&[
        "0, 2",
        "computed again",
        "--force",
    ]);
    fs::remove_file(test_dir.path("wrong")).unwrap();
    test_dir.dcrun("--resume job").run().assert_status(0);
    let mut ran: Vec<_> = test_dir.logged("ran").iter().map(|line| line[1].clone()).collect();
    ran.sort();
    assert_eq!(ran, ["0", "0", "1", "2", "2", "3", "4"]);
    assert_eq!(npy::read(&test_dir.path("out.npy")).shape, (NY as usize, NX as usize));
}

#[test]
fn concat_reports_a_missing_result() {
    let test_dir = TestDir::new();
    test_dir.write("out", "what was there");
    let script = r#"[ $DC_SUBTASK = 1 ] || echo x | dcspool result"#;
    let done = test_dir.dcrun("-n 3 --merge concat:out").shell_kernel(script).run().assert_status(125);
    done.assert_stderr_line(&["dcrun: ", "subtask 1"]);
    assert_eq!(fs::read_to_string(test_dir.path("out")).unwrap(), "what was there");
    assert_only_files(&test_dir, &["out"]);
}

/// After a failed merge the job can be resumed: no subtask runs again, only the merge.
#[test]
fn a_failed_merge_is_tried_again_by_a_resume() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("dir")).unwrap();
    let script = r#"echo "ran $DC_SUBTASK" >>"$NOTES"; echo $DC_SUBTASK | dcspool result; rmdir dir 2>/dev/null; true"#;
    test_dir
        .dcrun("-n 2 --merge concat:dir/out")
        .shell_kernel(script)
        .run()
        .assert_status(125)
        .assert_stderr(&["dcrun: ", "/dir"]);
    fs::create_dir(test_dir.path("dir")).unwrap();
    test_dir.dcrun("--resume").arg(test_dir.wait_for_job_dir()).run().assert_status(0);
    assert_eq!(test_dir.logged("ran").len(), 2);
    assert_eq!(fs::read_to_string(test_dir.path("dir/out")).unwrap(), "0\n1\n");
}

/// A result that is damaged between its commit and the merge.
#[test]
fn merge_detects_damaged_result() {
    let test_dir = test_dir_with_mask();
    let ask =
        test_dir.dcrun("-n 3 --domain mask.pbm --merge grid:out.npy --spool job").env("WRONG", "0:none");
    ask.arg(linked_fixture("index")).run().assert_status(125);
    let results: Vec<_> =
        fs::read_dir(test_dir.path("job/result")).unwrap().map(|e| e.unwrap().path()).collect();
    let of_one = results.iter().find(|path| path.to_string_lossy().contains("00000001-")).unwrap();
    let mut bytes = fs::read(of_one).unwrap();
    let at = bytes.len() - 3;
    bytes[at] ^= 4;
    fs::write(of_one, bytes).unwrap();
    test_dir.dcrun("--resume job").run().assert_status(125).assert_stderr_line(&["dcrun: ", "subtask"]);
    assert!(!test_dir.path("out.npy").exists());
    // dcspool reports it too, with a failure status.
    let verified = test_dir.dcspool("verify job").run();
    assert_ne!(verified.code(), 0, "{verified}");
}

/// An unwritable target is reported before hours of computing, not after.
#[test]
fn unwritable_merge_target_is_refused_before_launch() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("out")).unwrap();
    for target in ["nowhere/out", "out"] {
        let ask =
            test_dir.dcrun(&format!("-n 2 --merge concat:{target}")).shell_kernel(r#"echo ran >>"$NOTES""#);
        ask.run().assert_status(125).assert_stderr_line(&["dcrun: ", target]);
        assert!(test_dir.log().is_empty(), "nothing was run");
    }
    test_dir.assert_no_leftovers();
}

/// Failed subtasks have no results: nothing is merged, even if the others succeeded.
#[test]
fn nothing_is_merged_after_a_failure() {
    let test_dir = test_dir_with_mask();
    let ask =
        test_dir.dcrun("-n 4 --keep-going --domain mask.pbm --merge grid:out.npy").env("WRONG", "1:fails");
    ask.arg(linked_fixture("index")).run().assert_status(3);
    assert!(!test_dir.path("out.npy").exists());
    assert_only_files(&test_dir, &["mask.pbm"]);
}

/// The example kernel in its check mode, on the real mask: each merged cell holds its own global index.
#[test]
fn ocean_example_merges_real_mask_correctly() {
    let test_dir = TestDir::new();
    let ocean = workspace_root().join("examples/ocean");
    let kernel = ocean_kernel(&test_dir, &ocean);
    let ask = test_dir.dcrun("-n 16 --merge grid:out.npy --domain").arg(ocean.join("sea-mask.pbm"));
    ask.arg(kernel).args("--check index").run().assert_status(0);
    let grid = npy::read(&test_dir.path("out.npy"));
    assert_eq!(grid.shape, (720, 1440));
    let sea = fs::read(ocean.join("sea-mask.pbm")).unwrap();
    let raster = &sea[sea.len() - 720 * 180..];
    for (index, value) in grid.values.iter().enumerate() {
        let (x, y) = (index % 1440, index / 1440);
        let is_sea = raster[y * 180 + x / 8] >> (7 - x % 8) & 1 == 1;
        assert!(if is_sea { *value == index as f64 } else { value.is_nan() }, "cell {x}, {y} is {value}");
    }
}

fn ocean_kernel(test_dir: &TestDir, ocean: &Path) -> std::path::PathBuf {
    let kernel = test_dir.path("kernel");
    let mut sources: Vec<_> = fs::read_dir(ocean).unwrap().map(|e| e.unwrap().path()).collect();
    sources.retain(|path| path.extension().is_some_and(|kind| kind == "c"));
    let mut gcc = test_dir.command("gcc").args("-O2 -std=c99 -ffp-contract=off -o").arg(&kernel).arg("-I");
    gcc = gcc.arg(dc_integration::fixtures::include_dir());
    for source in sources {
        gcc = gcc.arg(source);
    }
    gcc.arg(dc_integration::built_path("libdcspool.a")).args("-lm -lpthread -ldl").run().assert_status(0);
    kernel
}

/// The kernel `show` hands over no result: without --merge that is no error.
#[test]
fn missing_result_is_no_error_without_merge() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-q -n 2").arg(fixture("show")).run().assert_status(0);
    test_dir.assert_no_leftovers();
}
