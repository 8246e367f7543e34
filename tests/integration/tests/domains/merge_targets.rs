//! Merge targets: checked before anything runs, and never replaced at the cost of an existing file; and
//! partial results when some subtasks have failed.

use dc_integration::Scratch;
use std::fs;

/// Subtask 1 of 3 fails until the file `good` exists; the others hand over their numbers.
const MOSTLY: &str =
    r#"echo ran >>"$NOTES"; [ $DC_SUBTASK != 1 ] || [ -e good ] || exit 7; echo $DC_SUBTASK"#;

fn text(place: &Scratch, name: &str) -> String {
    fs::read_to_string(place.path(name)).unwrap()
}

#[test]
fn standard_output_is_written_and_not_replaced() {
    for target in ["-", "/dev/stdout", "/proc/self/fd/1", "link"] {
        let place = Scratch::new();
        place.write("log", "old\n");
        std::os::unix::fs::symlink("/dev/stdout", place.path("link")).unwrap();
        let script = r#"dcrun -q -n 2 --result stdout --merge "concat:$0" sh -c 'echo $DC_SUBTASK' >>log"#;
        place.ask("sh").arg("-c").arg(script).arg(target).run().ends_with(0);
        assert_eq!(text(&place, "log"), "old\n0\n1\n", "{target}");
        assert!(!place.path("-").exists());
    }
}

/// Merged results come after all output of the ranks.
#[test]
fn results_come_after_the_output() {
    let place = Scratch::new();
    let script = "seq 20000; echo result | dcspool result";
    let done = place.dcrun("-n 1 --merge concat:-").script(script).run().ends_with(0);
    assert!(done.out().ends_with("\n19999\n20000\nresult\n"), "{done}");
}

#[test]
fn a_pipe_a_device_and_a_dangling_link_are_written() {
    let place = Scratch::new();
    std::os::unix::fs::symlink("later", place.path("link")).unwrap();
    let script = "mkfifo pipe; cat pipe >read & dcrun -n 2 --result stdout --merge concat:pipe --merge concat:link \
                  --merge concat:/dev/null echo hi; wait";
    place.ask("sh").arg("-c").arg(script).run().ends_with(0);
    for name in ["read", "later"] {
        assert_eq!(text(&place, name), "hi\nhi\n", "{name}");
    }
    assert!(place.path("link").is_symlink());
}

/// Files that the job needs are refused as targets and kept, and nothing runs.
#[test]
fn what_is_refused() {
    let place = Scratch::new();
    place.write("list", "a 1\n");
    place.write("mask.pbm", "P1\n2 1\n1 1\n");
    place.script("kernel", r#"echo ran >>"$NOTES""#);
    std::os::unix::fs::symlink("nowhere/x", place.path("lost")).unwrap();
    std::os::unix::fs::symlink("list", place.path("other-name")).unwrap();
    for (options, why) in [
        ("--subtasks list --merge concat:list", "the job's list"),
        ("--subtasks list --merge concat:other-name", "the job's list"),
        ("--domain mask.pbm --merge grid:mask.pbm", ".npy"),
        ("--domain mask.pbm --merge concat:mask.pbm", "the job's domain"),
        ("-n 1 --merge concat:kernel", "the job's kernel"),
        ("-n 1 -o out --merge concat:./out", "the ranks' output"),
        ("-n 1 -i list --merge concat:list", "standard input"),
        ("-n 1 --merge concat:a --merge concat:./a", "another --merge"),
        ("-n 1 --merge concat:lost", "nowhere"),
        ("--domain mask.pbm --merge grid:/dev/null", "only be written to a regular file"),
        ("--domain mask.pbm --merge grid:o.nc4", ".npy"),
        ("--domain mask.pbm --merge grid:o.nc:1", "'1' is not a valid name"),
        ("--domain mask.pbm --merge grid:o.CSV", ".npy"),
    ] {
        let done = place.dcrun(options).arg("./kernel").run().ends_with(125);
        done.says_in_a_line(&["dcrun: ", "--merge", why]);
        assert!(place.log().is_empty(), "{options}: nothing was run");
    }
    assert_eq!(text(&place, "list"), "a 1\n");
    place.nothing_is_left();
}

#[test]
fn an_ending_in_capitals_is_that_ending() {
    let place = Scratch::new();
    place.write("mask.pbm", "P1\n2 1\n1 1\n");
    let script = "head -c $DC_CELLS /dev/zero | dcspool result --dtype u1";
    place.dcrun("-n 1 --domain mask.pbm --merge grid:o.PGM").script(script).run().ends_with(0);
    assert!(fs::read(place.path("o.PGM")).unwrap().starts_with(b"P5"));
}

#[test]
fn a_resume_names_another_target() {
    let place = Scratch::new();
    let ask = place.dcrun("-n 3 --keep-going --spool job --result stdout --merge concat:here/out");
    fs::create_dir(place.path("here")).unwrap();
    ask.script(MOSTLY).run().ends_with(7);
    fs::remove_dir(place.path("here")).unwrap();
    place.write("good", "");
    place.dcrun("--resume job").run().ends_with(125).says_in_a_line(&["here/out", "no such directory"]);
    place.dcrun("--resume job --merge concat:out").run().ends_with(0);
    assert_eq!(text(&place, "out"), "0\n1\n2\n");
    assert_eq!(place.log().len(), 4, "what was done stays done");
}

#[test]
fn what_is_there_is_merged_and_the_rest_is_named() {
    let place = Scratch::new();
    place.write("list", "a 1 --at 1\nb 1 --at 'x y'\nc 1\n");
    let ask = place.dcrun("--subtasks list --partial --spool job --result stdout --merge concat:out");
    let done = ask.script(MOSTLY).run().ends_with(7);
    let done = done.says_in_a_line(&["subtask 1 b", "exit status 7", "--at 'x y'"]);
    done.says(&["2 of 3 results", "--resume"]);
    assert_eq!(text(&place, "out"), "0\n2\n");
    fs::remove_file(place.path("out")).unwrap();
    place.dcrun("--resume job --partial").run().ends_with(7);
    assert_eq!(text(&place, "out"), "0\n2\n");
    place.write("good", "");
    place.dcrun("--resume job").run().ends_with(0);
    assert_eq!(text(&place, "out"), "0\n1\n2\n");
}

/// Cells of a failed block have the same value as land.
#[test]
fn a_grid_of_some_blocks() {
    let place = Scratch::new();
    place.write("mask.pbm", "P1\n4 1\n1 1 1 1\n");
    let script = r"[ $DC_SUBTASK = 0 ] || exit 7; head -c $DC_CELLS /dev/zero | tr '\0' '\5' | dcspool result --dtype u1";
    let ask = place.dcrun("-n 2 --domain mask.pbm --partial --merge grid:o.raw --fill 9");
    ask.script(script).run().ends_with(7);
    assert_eq!(fs::read(place.path("o.raw")).unwrap(), [5, 5, 9, 9]);
    place.dcrun("-n 1 --partial true").run().ends_with(125).says(&["--merge"]);
}
