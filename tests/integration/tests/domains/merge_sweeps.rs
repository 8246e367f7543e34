//! Results of a parameter sweep: a table with each run's parameters and result, and arrays combined element by element.

use dc_integration::{TestDir, npy};
use std::fs;

fn text(test_dir: &TestDir, name: &str) -> String {
    fs::read_to_string(test_dir.path(name)).unwrap()
}

const PARAMETERS: &str = "eta, Depth (m),label\n0.50,10,\"a, b\"\n1e-3,,=1+2\n-2,30,\"say \"\"x\"\"\"\n";

/// Names and values are as typed, in the order of the list, whatever ends first.
#[test]
fn sweep_table_has_parameters_and_results() {
    let test_dir = TestDir::new();
    test_dir.write("runs.csv", PARAMETERS);
    let sweep = "-n 2 --subtasks runs.csv --result stdout --merge table:out.csv --merge table:out.TSV";
    test_dir.dcrun(sweep).args("-- sh -c").arg("echo \"$0 m\"").arg("{Depth (m)}").run().assert_status(0);
    let table = "eta,Depth (m),label,result,status\n0.50,10,\"a, b\",10 m,done\n1e-3,,'=1+2,m,done\n\
                 -2,30,\"say \"\"x\"\"\",30 m,done\n";
    assert_eq!(text(&test_dir, "out.csv"), table);
    assert!(
        text(&test_dir, "out.TSV")
            .starts_with("eta\tDepth (m)\tlabel\tresult\tstatus\n0.50\t10\ta, b\t10 m\tdone\n")
    );
    // The table is a list itself.
    let again = "--subtasks out.csv --result stdout --merge table:-";
    let done = test_dir
        .dcrun(again)
        .shell_kernel("echo \"e=$DC_PARAM_ETA\"; echo \"n=$DC_SUBTASK\"")
        .run()
        .assert_status(0);
    assert!(done.stdout_text().starts_with(
        "eta,Depth (m),label,result,status,e,n,status_2\n0.50,10,\"a, b\",10 m,done,0.50,0,done\n"
    ));
    test_dir.assert_no_leftovers();
}

#[test]
fn without_parameters_rows_have_number_and_name() {
    let test_dir = TestDir::new();
    test_dir.write("list", "north 5\nisle 0\nsouth 6\n");
    let done = test_dir
        .dcrun("--subtasks list --result stdout --merge table:-")
        .shell_kernel("echo $DC_CELLS")
        .run();
    let table = "subtask,name,result,status\n0,north,5,done\n1,isle,,skipped\n2,south,6,done\n";
    assert_eq!(done.assert_status(0).stdout_text(), table);
    let done = test_dir.dcrun("-n 2 --result stdout --merge table:-").shell_kernel("echo $DC_RANK").run();
    assert_eq!(done.assert_status(0).stdout_text(), "subtask,name,result,status\n0,,0,done\n1,,1,done\n");
}

/// Failed runs are in the table too, and a resume completes it.
#[test]
fn failed_runs_have_a_row_and_a_resume_fills_it() {
    let test_dir = TestDir::new();
    test_dir.write("runs.csv", "eta\n1\n2\n3\n");
    let script = r#"[ $DC_PARAM_ETA != 2 ] || [ -e good ] || exit 7; echo $((DC_PARAM_ETA * 2))"#;
    let ask =
        test_dir.dcrun("--subtasks runs.csv --partial --spool job --result stdout --merge table:out.csv");
    ask.shell_kernel(script).run().assert_status(7);
    assert_eq!(text(&test_dir, "out.csv"), "eta,result,status\n1,2,done\n2,,exit status 7\n3,6,done\n");
    test_dir.write("good", "");
    test_dir.dcrun("--resume job --keep").run().assert_status(0);
    let whole = "eta,result,status\n1,2,done\n2,4,done\n3,6,done\n";
    assert_eq!(text(&test_dir, "out.csv"), whole);
    // This also works if the first run asked for another merge.
    test_dir.dcrun("--resume job --merge table:later.csv").run().assert_status(0);
    assert_eq!(text(&test_dir, "later.csv"), whole);
}

/// Values of 1 to 2, with many digits, that depend on the subtask.
const DOUBLES: &str = r#"put() { printf "\\$(printf %o $1)"; }
    for value in 1 2 3 4; do
        for factor in 29 87 145 203 61 93; do put $(((DC_SUBTASK + 1) * value * factor % 256)); done
        put $((240 + value)); put 63
    done | dcspool result --dtype f8 --values 2"#;

#[test]
fn arrays_have_the_same_bits_for_any_number_of_ranks() {
    let merges = "--merge sum:sum.npy --merge mean:mean.npy --merge min:min.npy --merge max:max.npy";
    let merged = [1, 4].map(|ranks| {
        let test_dir = TestDir::new();
        let list: String = (0..9).map(|i| format!("s{i} {}\n", i * 5 % 9 + 1)).collect();
        test_dir.write("list", list);
        test_dir
            .dcrun(&format!("-n {ranks} --subtasks list {merges}"))
            .shell_kernel(DOUBLES)
            .run()
            .assert_status(0);
        let arrays =
            ["sum", "mean", "min", "max"].map(|name| npy::read(&test_dir.path(format!("{name}.npy"))));
        for array in &arrays {
            assert_eq!((array.descr.as_str(), array.shape), ("<f8", (2, 2)));
        }
        let [sum, mean, min, max] = arrays.map(|array| array.values);
        for at in 0..4 {
            assert!((sum[at] / 9.0 - mean[at]).abs() < 1e-15 && min[at] < mean[at] && mean[at] < max[at]);
        }
        test_dir.assert_no_leftovers();
        [sum, mean, min, max].map(|values| values.into_iter().map(f64::to_bits).collect::<Vec<_>>())
    });
    assert_eq!(merged[0], merged[1]);
}

/// A .npy file counts as an array too, also when a program prints it.
#[test]
fn sum_merge_accepts_npy_results() {
    let test_dir = TestDir::new();
    let script = r"printf '\1\2\377' | dcspool result --dtype u1";
    test_dir.dcrun("-n 3 --merge sum:a.npy --merge max:a.raw").shell_kernel(script).run().assert_status(0);
    assert_eq!(fs::read(test_dir.path("a.raw")).unwrap(), [1, 2, 255]);
    test_dir.dcrun("-n 2 --result stdout --merge sum:b.raw cat a.npy").run().assert_status(0);
    let sums: Vec<u8> = [6u64, 12, 1530].iter().flat_map(|v| v.to_le_bytes()).collect();
    assert_eq!(fs::read(test_dir.path("b.raw")).unwrap(), sums);
}

/// Two shapes do not add up. The results may still be right, so they are kept for another merge.
#[test]
fn results_of_mismatched_shapes_are_kept() {
    let test_dir = TestDir::new();
    test_dir.write("sum.npy", "old");
    let script =
        r#"echo ran >>"$NOTES"; head -c $((8 + 8 * (DC_SUBTASK / 2))) /dev/zero | dcspool result --dtype f8"#;
    let done =
        test_dir.dcrun("-n 3 --spool job --merge sum:sum.npy").shell_kernel(script).run().assert_status(125);
    done.assert_stderr_line(&["subtask 2 is f8 of shape (2,)", "subtask 0 is f8 of shape (1,)"]);
    assert_eq!(text(&test_dir, "sum.npy"), "old");
    test_dir.dcrun("--resume job --merge concat:all").run().assert_status(0);
    assert_eq!(fs::read(test_dir.path("all")).unwrap(), [0; 32]);
    assert_eq!(test_dir.log().len(), 3, "nothing is computed again");
}

#[test]
fn invalid_sweep_merges_are_refused_before_launch() {
    let test_dir = TestDir::new();
    for (merge, why) in [
        ("table:x.xlsx", ".csv or .tsv"),
        ("sum:x.nc", ".npy"),
        ("mean:-", "only be written to a regular file"),
        ("table:", "table:FILE.csv"),
        ("median:x", "sum:FILE.npy"),
    ] {
        let done = test_dir
            .dcrun("-n 1 --merge")
            .arg(merge)
            .shell_kernel(r#"echo ran >>"$NOTES""#)
            .run()
            .assert_status(125);
        done.assert_stderr_line(&["dcrun: ", "--merge", why]);
        assert!(test_dir.log().is_empty(), "{merge}");
    }
    test_dir.assert_no_leftovers();
}
