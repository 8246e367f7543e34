//! dc replaces no file that a job reads, and removes no result that nothing has merged.

use dc_integration::TestDir;
use std::fs;

const ZARR_ARRAY: &str = r#"{"zarr_format": 2, "shape": [1, 2], "chunks": [1, 2], "dtype": "|u1", "order": "C",
    "compressor": null, "filters": null, "fill_value": 0}"#;
const FILES: [(&str, &str); 7] = [
    ("runs.csv", "x\ndata\n"),
    ("sea.pbm", "P1\n2 1\n1 1\n"),
    ("data", "3\n"),
    ("in.1", "1\n"),
    ("inputs/part", "a\n"),
    ("sea.zarr/.zarray", ZARR_ARRAY),
    ("sea.zarr/0.0", "\x01\x01"),
];

#[test]
fn no_option_replaces_a_file_of_the_job() {
    let dir = TestDir::new();
    fs::create_dir(dir.path("inputs")).unwrap();
    fs::create_dir(dir.path("sea.zarr")).unwrap();
    for (name, text) in FILES {
        dir.write(name, text);
    }
    let model = fs::read(dir.write_script("model", r#"echo ran >>"$NOTES""#)).unwrap();
    fs::hard_link(dir.path("data"), dir.path("hard.1")).unwrap();
    std::os::unix::fs::symlink("sea.pbm", dir.path("soft.png")).unwrap();
    for (line, role) in [
        ("-o runs.csv --subtasks runs.csv ./model", "list"),
        ("--json=data --commands - <data", "list"),
        ("-e soft.png --domain sea.pbm ./model", "domain"),
        ("--plan --picture soft.png --domain sea.pbm", "domain"),
        ("-D inputs -o ../model ./model", "program"),
        ("-o %x ./model", "program"),
        ("-o model sh model", "program"),
        ("-o data ./model <data", "standard input"),
        ("-n 2 -i data -o hard.%t ./model", "standard input"),
        ("-n 2 -i in.%T -o in.%T ./model", "standard input"),
        ("--subtasks runs.csv -i {x} -o {x} ./model", "standard input"),
        ("--weights data --save-cost data ./model", "--weights"),
        ("--bcast data -e data ./model", "--bcast"),
        ("--items data -e data ./model", "items"),
        ("--map ./model -e inputs/part inputs/part", "input"),
        ("--domain sea.zarr -o sea.zarr/0.0 ./model", "part of the job's domain"),
        ("--map ./model --merge concat:model data", "program"),
        ("--map cat --reduce ./model -e model data", "program of the merge"),
        ("--merge 'exec:sh model' -o model true", "program of the merge"),
        ("--checkpoint-files data -o data ./model", "restart file"),
        ("-o in.1 sh -c 'cat ./in.*'", "arguments"),
        ("--json=new -o inputs/../new ./model", "--json"),
        ("-n 2 -o new.%T --merge table:new.1 ./model", "--merge"),
    ] {
        let done = dir.command("sh").arg("-c").arg(format!("dcrun {line}")).run().assert_status(125);
        done.assert_stderr_line(&[role, "would be replaced"]);
    }
    for (name, text) in FILES {
        assert_eq!(fs::read_to_string(dir.path(name)).unwrap(), text);
    }
    assert_eq!(fs::read(dir.path("model")).unwrap(), model);
    assert!(dir.log().is_empty() && !dir.path("new").exists());
    dir.assert_no_leftovers();
}

#[test]
fn a_resume_does_not_write_its_events_over_the_program_or_list() {
    let dir = TestDir::new();
    let model = fs::read(dir.write_script("model", "exit 1")).unwrap();
    dir.write("runs.csv", "x\n1\n");
    dir.write("data", "1\n");
    dir.dcrun("--spool job --subtasks runs.csv ./model data").run().assert_status(1);
    for file in ["model", "runs.csv", "data"] {
        let resume = dir.dcrun(&format!("--resume job --json={file}"));
        resume.run().assert_status(125).assert_stderr(&["would be replaced"]);
    }
    assert_eq!(fs::read(dir.path("model")).unwrap(), model);
}

#[test]
fn results_without_a_merge_are_kept_and_can_be_merged_later() {
    for options in ["", "--spool job", "--continue job"] {
        let dir = TestDir::new();
        let job = dir.dcrun(&format!("-q -n 2 {options}")).shell_kernel("echo $DC_SUBTASK | dcspool result");
        let said = job.run().assert_status(0).stderr_text();
        let (_, advice) = said.split_once("; dcrun ").unwrap();
        let (resume, _) = advice.split_once(" ...").unwrap();
        dir.dcrun(&format!("{resume} concat:all")).run().assert_status(0);
        assert_eq!(fs::read_to_string(dir.path("all")).unwrap(), "0\n1\n");
        dir.assert_no_leftovers();
    }
}

#[test]
fn placeholders_and_directives_that_would_be_lost_are_refused_unless_after_dashes() {
    let dir = TestDir::new();
    dir.write_script("job", "#SBATCH --array=1-3\ntrue");
    for command in ["echo {x}", "echo --rate={lr}", "true --subtasks runs.csv", "./job"] {
        dir.dcrun(command).run().assert_status(125).assert_stderr_line(&["-- before the program"]);
        dir.dcrun(&format!("-- {command}")).run().assert_status(0);
    }
    dir.dcrun("echo {} HEAD^{tree} {1}").run().assert_status(0);
}
