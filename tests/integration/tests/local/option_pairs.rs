//! Random pairs of options on each kind of work: each option has its effect, or the job is refused before it runs.

use dc_integration::TestDir;
use dc_integration::random::{TestRng, count_from_env};
use std::fs;

/// The program notes what it was given, fails once if it is asked to, and prints on both streams.
const PROGRAM: &str = r#"start=$PWD; cd "${0%/*}"
{ echo "in $start"; env; } >>seen
[ ! -e fails ] || ! mkdir failed 2>/dev/null || exit 3
echo complaint >&2
[ -n "$IS_WORKER" ] || echo item
exec tee -a seen"#;

/// `DIR` stands for the test's directory.
const KINDS: [&str; 7] = [
    "DIR/program",
    "--subtasks list DIR/program",
    "--commands commands",
    "--domain sea.pbm DIR/program",
    "--mpi=native DIR/program",
    "--items items env IS_WORKER=1 DIR/program",
    "--map DIR/program items",
];

/// Options, each with the files of which one must then have a text. `said` has dcrun's output and messages.
const OPTIONS: [(&str, &[&str], &str); 22] = [
    ("-D sub", &["seen"], "/sub\n"),
    ("-J named", &["seen"], "DC_JOB_NAME=named"),
    ("--compat-env", &["seen"], "SLURM_PROCID="),
    ("--mem 100M", &["seen"], "DC_MEM=100"),
    ("--bcast input", &["seen"], "DC_BCAST_DIR="),
    ("--halo 1", &["seen"], "DC_HALO=1"),
    ("--split 3", &["seen"], "DC_SUBTASKS_TOTAL=3"),
    ("--weights weights", &["seen"], "DC_SUBTASKS_TOTAL=2"),
    ("--mpi-time", &["seen"], "DC_MPI_TIME=1"),
    ("--columns cells=y", &["seen"], "CELLS=7"),
    ("-i DIR/input", &["seen"], "fed"),
    ("-o DIR/out", &["out"], "item"),
    ("-e DIR/err", &["err"], "complaint"),
    ("-l", &["said", "out", "err"], ": complaint"),
    ("--result stdout", &["job/result"], ""),
    ("--result=stdout --merge concat:merged", &["merged"], "item"),
    ("--reduce rev", &["said"], "meti"),
    ("--json=events", &["events"], r#""event":"end""#),
    ("--notify DIR/tell", &["told"], "told"),
    ("--keep --spool job", &["job/job"], ""),
    ("--restart-on exit", &["failed"], ""),
    ("--checkpoint-files state.%T --restart-with DIR/tell --test-restart", &["said"], "--test-restart"),
];

fn prepare() -> TestDir {
    let dir = TestDir::new();
    let program = dir.write_script("program", PROGRAM);
    dir.write_script("tell", r#"echo told >"${0%/*}/told""#);
    dir.write("commands", format!("{}\n", program.display()));
    for (name, text) in [
        ("list", "x,y\nfirst,7\n"),
        ("sea.pbm", "P1\n3 1\n1 1 1\n"),
        ("items", "item\n"),
        ("weights", "1\n2\n"),
        ("input", "fed\n"),
    ] {
        dir.write(name, text);
    }
    fs::create_dir(dir.path("sub")).unwrap();
    dir
}

#[test]
fn each_of_two_options_has_its_effect_or_is_refused() {
    let mut random = TestRng::for_test("option_pairs");
    for _ in 0..count_from_env("DC_TEST_PAIRS", 80) {
        let kind = KINDS[random.below(KINDS.len() as u64) as usize];
        let pair = [(); 2].map(|()| OPTIONS[random.below(OPTIONS.len() as u64) as usize]);
        let dir = prepare();
        let line = format!("--oversubscribe {} {} {kind}", pair[0].0, pair[1].0);
        if line.contains("--restart-on") {
            dir.write("fails", "");
        }
        let done = dir.dcrun(&line.replace("DIR/", &dir.path("").display().to_string())).run();
        if done.code() == 125 && !dir.path("seen").exists() {
            assert_eq!(done.stderr_text().lines().count(), 1, "{line}: {done}");
            continue;
        }
        assert_eq!(done.code(), 0, "{line}: {done}");
        dir.write("said", done.stdout_text() + &done.stderr_text());
        for (option, files, text) in pair {
            let has_text = |name: &&str| {
                let content = fs::read(dir.path(name)).unwrap_or_default();
                dir.path(name).exists() && String::from_utf8_lossy(&content).contains(text)
            };
            assert!(files.iter().any(has_text), "{option} has no effect in {line}: {done}");
        }
    }
}
