//! Merge targets: checked before anything runs, and never replaced at the cost of an existing file; and
//! partial results when some subtasks have failed.

use dc_integration::TestDir;
use std::fs;

/// Subtask 1 of 3 fails until the file `good` exists; the others hand over their numbers.
const ONE_FAILS_KERNEL: &str =
    r#"echo ran >>"$NOTES"; [ $DC_SUBTASK != 1 ] || [ -e good ] || exit 7; echo $DC_SUBTASK"#;

fn text(test_dir: &TestDir, name: &str) -> String {
    fs::read_to_string(test_dir.path(name)).unwrap()
}

#[test]
fn standard_output_is_written_and_not_replaced() {
    for target in ["-", "/dev/stdout", "/proc/self/fd/1", "link"] {
        let test_dir = TestDir::new();
        test_dir.write("log", "old\n");
        std::os::unix::fs::symlink("/dev/stdout", test_dir.path("link")).unwrap();
        let script = r#"dcrun -q -n 2 --result stdout --merge "concat:$0" sh -c 'echo $DC_SUBTASK' >>log"#;
        test_dir.command("sh").arg("-c").arg(script).arg(target).run().assert_status(0);
        assert_eq!(text(&test_dir, "log"), "old\n0\n1\n", "{target}");
        assert!(!test_dir.path("-").exists());
    }
}

/// Merged results come after all output of the ranks.
#[test]
fn merged_results_follow_rank_output() {
    let test_dir = TestDir::new();
    let script = "seq 20000; echo result | dcspool result";
    let done = test_dir.dcrun("-n 1 --merge concat:-").shell_kernel(script).run().assert_status(0);
    assert!(done.stdout_text().ends_with("\n19999\n20000\nresult\n"), "{done}");
}

#[test]
fn a_pipe_a_device_and_a_dangling_link_are_written() {
    let test_dir = TestDir::new();
    std::os::unix::fs::symlink("later", test_dir.path("link")).unwrap();
    let script = "mkfifo pipe; cat pipe >read & dcrun -n 2 --result stdout --merge concat:pipe --merge concat:link \
                  --merge concat:/dev/null echo hi; wait";
    test_dir.command("sh").arg("-c").arg(script).run().assert_status(0);
    for name in ["read", "later"] {
        assert_eq!(text(&test_dir, name), "hi\nhi\n", "{name}");
    }
    assert!(test_dir.path("link").is_symlink());
}

/// Files that the job needs are refused as targets and kept, and nothing runs.
#[test]
fn job_inputs_are_refused_as_merge_targets() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 1\n");
    test_dir.write("mask.pbm", "P1\n2 1\n1 1\n");
    test_dir.write_script("kernel", r#"echo ran >>"$NOTES""#);
    std::os::unix::fs::symlink("nowhere/x", test_dir.path("lost")).unwrap();
    std::os::unix::fs::symlink("list", test_dir.path("other-name")).unwrap();
    for (options, why) in [
        ("--subtasks list --merge concat:list", "the job's list"),
        ("--subtasks list --merge concat:other-name", "the job's list"),
        ("--domain mask.pbm --merge grid:mask.pbm", ".npy"),
        ("--domain mask.pbm --merge concat:mask.pbm", "the job's domain"),
        ("-n 1 --merge concat:kernel", "the job's program"),
        ("-n 1 -o out --merge concat:./out", "-o "),
        ("-n 1 -i list --merge concat:list", "standard input"),
        ("-n 1 --merge concat:a --merge concat:./a", "the output of --merge"),
        ("-n 1 --merge concat:lost", "nowhere"),
        ("--domain mask.pbm --merge grid:/dev/null", "only be written to a regular file"),
        ("--domain mask.pbm --merge grid:o.nc4", ".npy"),
        ("--domain mask.pbm --merge grid:o.nc:1", "'1' is not a valid name"),
        ("--domain mask.pbm --merge grid:o.CSV", ".npy"),
    ] {
        let done = test_dir.dcrun(options).arg("./kernel").run().assert_status(125);
        done.assert_stderr_line(&["dcrun: ", "--merge", why]);
        assert!(test_dir.log().is_empty(), "{options}: nothing was run");
    }
    assert_eq!(text(&test_dir, "list"), "a 1\n");
    test_dir.assert_no_leftovers();
}

#[test]
fn merge_target_extension_is_case_insensitive() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n2 1\n1 1\n");
    let script = "head -c $DC_CELLS /dev/zero | dcspool result --dtype u1";
    test_dir.dcrun("-n 1 --domain mask.pbm --merge grid:o.PGM").shell_kernel(script).run().assert_status(0);
    assert!(fs::read(test_dir.path("o.PGM")).unwrap().starts_with(b"P5"));
}

#[test]
fn resume_can_change_the_merge_target() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-n 3 --keep-going --spool job --result stdout --merge concat:here/out");
    fs::create_dir(test_dir.path("here")).unwrap();
    ask.shell_kernel(ONE_FAILS_KERNEL).run().assert_status(7);
    fs::remove_dir(test_dir.path("here")).unwrap();
    test_dir.write("good", "");
    test_dir
        .dcrun("--resume job")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["here/out", "no such directory"]);
    test_dir.dcrun("--resume job --merge concat:out").run().assert_status(0);
    assert_eq!(text(&test_dir, "out"), "0\n1\n2\n");
    assert_eq!(test_dir.log().len(), 4, "what was done stays done");
}

#[test]
fn partial_merge_names_missing_subtasks() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 1 --at 1\nb 1 --at 'x y'\nc 1\n");
    let ask = test_dir.dcrun("--subtasks list --partial --spool job --result stdout --merge concat:out");
    let done = ask.shell_kernel(ONE_FAILS_KERNEL).run().assert_status(7);
    let done = done.assert_stderr_line(&["subtask 1 b", "exit status 7", "--at 'x y'"]);
    done.assert_stderr(&["2 of 3 results", "--resume"]);
    assert_eq!(text(&test_dir, "out"), "0\n2\n");
    fs::remove_file(test_dir.path("out")).unwrap();
    test_dir.dcrun("--resume job --partial").run().assert_status(7);
    assert_eq!(text(&test_dir, "out"), "0\n2\n");
    test_dir.write("good", "");
    test_dir.dcrun("--resume job").run().assert_status(0);
    assert_eq!(text(&test_dir, "out"), "0\n1\n2\n");
}

/// Cells of a failed block have the same value as land.
#[test]
fn partial_grid_fills_failed_blocks() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n4 1\n1 1 1 1\n");
    let script = r"[ $DC_SUBTASK = 0 ] || exit 7; head -c $DC_CELLS /dev/zero | tr '\0' '\5' | dcspool result --dtype u1";
    let ask = test_dir.dcrun("-n 2 --domain mask.pbm --partial --merge grid:o.raw --fill 9");
    ask.shell_kernel(script).run().assert_status(7);
    assert_eq!(fs::read(test_dir.path("o.raw")).unwrap(), [5, 5, 9, 9]);
    test_dir.dcrun("-n 1 --partial true").run().assert_status(125).assert_stderr(&["--merge"]);
}
