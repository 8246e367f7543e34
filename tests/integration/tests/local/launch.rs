//! What is launched: how many ranks, which subtasks, in which order, with which variables and descriptors.

use dc_integration::rank_environment::{RankEnvironment, allowed_cpus, parse_cpu_list};
use dc_integration::{TestDir, fixture};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// A shell command that logs the subtask, rank and cost.
const LOG_COMMAND: &str =
    r#"echo "ran $DC_SUBTASK $DC_RANK $DC_CELLS $DC_NTASKS $DC_SUBTASKS_TOTAL" >>"$NOTES""#;

fn column(lines: &[Vec<String>], at: usize) -> Vec<u64> {
    lines.iter().map(|line| line[at].parse().unwrap()).collect()
}

fn sorted(mut numbers: Vec<u64>) -> Vec<u64> {
    numbers.sort_unstable();
    numbers
}

#[test]
fn four_ranks_print_four_lines() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 4 hostname").run().assert_status(0);
    let host = nix::unistd::gethostname().unwrap().into_string().unwrap();
    assert_eq!(done.stdout_text(), format!("{host}\n").repeat(4), "{done}");
    test_dir.assert_no_processes();
    test_dir.assert_no_leftovers();
}

#[test]
fn equal_subtasks_each_run_once() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 5").shell_kernel(LOG_COMMAND).run().assert_status(0);
    let ran = test_dir.logged("ran");
    assert_eq!(sorted(column(&ran, 1)), [0, 1, 2, 3, 4]);
    for line in &ran {
        assert_eq!(line[1], line[2], "rank i runs subtask i");
        assert_eq!(line[3], ran[0][3], "equal cost");
        assert_eq!(line[4..], ["5", "5"]);
    }
    assert!(ran[0][3].parse::<u64>().unwrap() > 0);
    test_dir.assert_no_leftovers();
}

#[test]
fn np_option_is_an_alias_of_n() {
    let test_dir = TestDir::new();
    assert_eq!(test_dir.dcrun("-np 3 echo x").run().assert_status(0).stdout_text(), "x\nx\nx\n");
}

#[test]
fn default_is_a_single_subtask() {
    let test_dir = TestDir::new();
    assert_eq!(test_dir.dcrun("echo x").run().assert_status(0).stdout_text(), "x\n");
}

#[test]
fn rank_equals_subtask_when_counts_match() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 5\nb 50\nc 1\nd 500\ne 7\n");
    test_dir.dcrun("--subtasks list").shell_kernel(LOG_COMMAND).run().assert_status(0);
    let ran = test_dir.logged("ran");
    assert_eq!(sorted(column(&ran, 1)), [0, 1, 2, 3, 4]);
    for line in &ran {
        assert_eq!(line[1], line[2], "rank i runs subtask i");
        assert_eq!(line[4..], ["5", "5"], "as many ranks as subtasks without -n");
    }
}

#[test]
fn ranks_take_subtasks_one_after_another() {
    let test_dir = TestDir::new();
    test_dir.write("list", (0..9).map(|i| format!("s{i} {}\n", 10 + i)).collect::<String>());
    let script = format!("{LOG_COMMAND}; sleep 0.02");
    test_dir.dcrun("-n 2 --subtasks list").shell_kernel(&script).run().assert_status(0);
    let ran = test_dir.logged("ran");
    assert_eq!(sorted(column(&ran, 1)), (0..9).collect::<Vec<_>>());
    assert!(column(&ran, 2).iter().all(|rank| *rank < 2), "{ran:?}");
    assert!(ran.iter().all(|line| line[4..] == ["2", "9"]), "{ran:?}");
}

#[test]
fn more_ranks_than_subtasks() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 1\nb 2\n");
    test_dir.dcrun("-n 6 --subtasks list").shell_kernel(LOG_COMMAND).run().assert_status(0);
    assert_eq!(sorted(column(&test_dir.logged("ran"), 1)), [0, 1]);
}

#[test]
fn zero_cost_subtask_never_runs() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 0\nb 2\nc 0\nd 1\n");
    test_dir.dcrun("--subtasks list").shell_kernel(LOG_COMMAND).run().assert_status(0);
    assert_eq!(sorted(column(&test_dir.logged("ran"), 1)), [1, 3]);
    test_dir.assert_no_leftovers();
}

#[test]
fn concurrency_is_limited_to_allowed_cores() {
    let test_dir = TestDir::new();
    let cores = allowed_cpus().len();
    // Each rank waits until all slots are busy: with fewer ranks at a time they would wait forever.
    let script = r#"echo "start" >>"$NOTES"
        while [ "$(grep -c ^start "$NOTES")" -lt "$CORES" ]; do sleep 0.01; done
        sleep 0.02; echo "end" >>"$NOTES""#;
    let ask = test_dir.dcrun(&format!("-n {}", 4 * cores)).env("CORES", cores.to_string());
    ask.shell_kernel(script).run().assert_status(0);
    assert_eq!(max_concurrency(&test_dir), cores);
}

#[test]
fn cores_per_subtask_limit_concurrency() {
    let test_dir = TestDir::new();
    let cores = allowed_cpus().len();
    let script = r#"echo start >>"$NOTES"; sleep 0.02; echo end >>"$NOTES""#;
    test_dir.dcrun(&format!("-n 5 -c {cores}")).shell_kernel(script).run().assert_status(0);
    assert_eq!(max_concurrency(&test_dir), 1);
    assert_eq!(test_dir.logged("end").len(), 5);
}

#[test]
fn cores_from_subtask_list_limit_concurrency() {
    let test_dir = TestDir::new();
    let cores = allowed_cpus().len();
    test_dir.write("list", format!("wide 10 {cores}\nnarrow 5\nother 4 1\n"));
    let show = fixture("show");
    let done = test_dir.dcrun("-l --subtasks list").arg(show).run().assert_status(0);
    let ranks = RankEnvironment::by_rank(&done);
    assert_eq!(ranks[&0].cpus(), allowed_cpus());
    assert_eq!(ranks[&0].env("OMP_NUM_THREADS"), Some(cores.to_string().as_str()));
    assert_eq!((ranks[&1].cpus().len(), ranks[&2].cpus().len()), (1, 1));
}

#[test]
fn oversubscribed_ranks_all_run_at_once() {
    let test_dir = TestDir::new();
    let many = 4 * allowed_cpus().len();
    let script = r#"echo start >>"$NOTES"
        while [ "$(grep -c ^start "$NOTES")" -lt "$DC_NTASKS" ]; do sleep 0.01; done
        echo end >>"$NOTES""#;
    let ask = test_dir.dcrun(&format!("-n {many} --oversubscribe"));
    ask.shell_kernel(script).run().assert_status(0);
    assert_eq!(max_concurrency(&test_dir), many);
}

/// The maximum number of ranks running at a time, from the order of the logged lines.
fn max_concurrency(test_dir: &TestDir) -> usize {
    let (mut now, mut most) = (0usize, 0);
    for line in test_dir.log() {
        match line[0].as_str() {
            "start" => now += 1,
            "end" => now -= 1,
            other => panic!("{other}"),
        }
        most = most.max(now);
    }
    most
}

#[test]
fn subtasks_start_longest_first_then_by_number() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 3\nb 9\nc 3\nd 27\ne 9\nf 1\n");
    test_dir.dcrun("-n 1 --subtasks list").shell_kernel(LOG_COMMAND).run().assert_status(0);
    assert_eq!(column(&test_dir.logged("ran"), 1), [3, 1, 4, 0, 2, 5]);
}

#[test]
fn list_arguments_follow_kernel_arguments() {
    let test_dir = TestDir::new();
    test_dir.write("list", "# a comment\na 3 1 --fast x\n\nb 2\n");
    let done =
        test_dir.dcrun("-l --subtasks list --").arg(fixture("show")).args("one --two").run().assert_status(0);
    let ranks = RankEnvironment::by_rank(&done);
    let args =
        |rank: u32| ranks[&rank].values("arg").skip(1).map(|arg| arg[2..].to_owned()).collect::<Vec<_>>();
    assert_eq!(args(0), ["one", "--two", "--fast", "x"]);
    assert_eq!(args(1), ["one", "--two"]);
}

#[test]
fn option_parsing_stops_at_the_kernel() {
    let test_dir = TestDir::new();
    assert_eq!(
        test_dir.dcrun("-n 1 echo -n 7 -l --plan").run().assert_status(0).stdout_text(),
        "7 -l --plan"
    );
    assert_eq!(test_dir.dcrun("-n 1 -- echo -- -q").run().assert_status(0).stdout_text(), "-- -q\n");
}

#[test]
fn kernel_path_is_resolved() {
    let test_dir = TestDir::new();
    std::fs::create_dir(test_dir.path("there")).unwrap();
    test_dir.write_script("k", "echo here");
    test_dir.write_script("there/k", "echo there");
    assert_eq!(test_dir.dcrun("./k").run().assert_status(0).stdout_text(), "here\n");
    assert_eq!(test_dir.dcrun("").arg(test_dir.path("k")).run().assert_status(0).stdout_text(), "here\n");
    // -D sets the ranks' directory; the kernel is looked up from dcrun's.
    assert_eq!(test_dir.dcrun("-D there ./k").run().assert_status(0).stdout_text(), "here\n");
    let with_path =
        test_dir.dcrun("k").env("PATH", format!("{}:/usr/bin:/bin", test_dir.path("there").display()));
    assert_eq!(with_path.run().assert_status(0).stdout_text(), "there\n");
}

#[test]
fn job_name_and_directory_options_apply() {
    let test_dir = TestDir::new();
    std::fs::create_dir(test_dir.path("there")).unwrap();
    let script = r#"pwd -P; echo "$DC_JOB_NAME""#;
    let done = test_dir.dcrun("-J winter -D there").shell_kernel(script).run().assert_status(0);
    let there = test_dir.path("there").canonicalize().unwrap();
    assert_eq!(done.stdout_text(), format!("{}\nwinter\n", there.display()));
    let done = test_dir.dcrun("").shell_kernel(r#"echo "$DC_JOB_NAME""#).run().assert_status(0);
    assert_eq!(done.stdout_text(), "sh\n", "the kernel's name");
}

#[test]
fn rank_gets_its_environment_variables() {
    let test_dir = TestDir::new();
    let mask = test_dir.write("mask.pbm", "P1\n6 2\n1 1 1 1 1 1\n1 1 1 0 0 0\n");
    let ask = test_dir.dcrun("-l -n 3 -J some --domain mask.pbm --spool job --keep").arg(fixture("show"));
    let done = ask.run().assert_status(0);
    let ranks = RankEnvironment::by_rank(&done);
    assert_eq!(ranks.len(), 3, "{done}");
    let mut jobs = BTreeSet::new();
    let mut cells = 0;
    for (rank, shown) in &ranks {
        let env = |name: &str| shown.env(name).unwrap_or_else(|| panic!("no {name}: {shown:?}"));
        let number = |name: &str| env(name).parse::<u64>().unwrap_or_else(|e| panic!("{name}: {e}"));
        assert_eq!(number("DC_RANK"), u64::from(*rank));
        assert_eq!(number("DC_SUBTASK"), u64::from(*rank));
        assert_eq!(number("DC_LOCALID"), u64::from(*rank));
        assert_eq!((number("DC_NTASKS"), number("DC_SUBTASKS_TOTAL")), (3, 3));
        assert_eq!((number("DC_NODEID"), number("DC_ATTEMPT")), (0, 1));
        assert_eq!(env("DC_NODELIST"), nix::unistd::gethostname().unwrap().to_str().unwrap());
        assert_eq!(env("DC_JOB_NAME"), "some");
        jobs.insert((env("DC_JOB_ID").to_owned(), env("DC_JOB_UUID").to_owned()));
        assert_eq!(env("DC_DOMAIN"), mask.canonicalize().unwrap().to_str().unwrap());
        assert_eq!(env("DC_GRID"), "6 2");
        assert_eq!(env("DC_BLOCK").split(' ').count(), 4);
        assert_eq!(env("DC_SPOOL"), test_dir.path("job").canonicalize().unwrap().to_str().unwrap());
        assert_eq!(parse_cpu_list(env("DC_CPUS")), shown.cpus());
        assert!(env("DC_PROGRESS").starts_with("/proc/"));
        assert_eq!(shown.env("DC_RESTART_FROM"), None);
        assert_eq!(shown.env("DC_RESTART_FROM_OLDER"), None);
        cells += number("DC_CELLS");
    }
    assert_eq!(cells, 9);
    assert_eq!(jobs.len(), 1, "{jobs:?}");
    let (id, uuid) = jobs.pop_first().unwrap();
    assert!(id.parse::<u64>().is_ok() && uuid.len() == 36, "{id} {uuid}");
}

#[test]
fn variables_of_an_outer_job_are_stripped() {
    let test_dir = TestDir::new();
    let gone = [
        "SLURM_PROCID",
        "SLURM_STEP_ID",
        "SLURM_STEP_NODELIST",
        "SLURM_LOCALID",
        "SLURM_NODEID",
        "SLURM_NTASKS",
        "PMI_RANK",
        "PMI_FD",
        "PMI_SIZE",
        "PMIX_RANK",
        "PMIX_NAMESPACE",
        "PMIX_SERVER_URI3",
        "OMPI_COMM_WORLD_RANK",
        "OMPI_COMM_WORLD_SIZE",
        "OMPI_COMM_WORLD_LOCAL_RANK",
        "MPI_LOCALRANKID",
        "DC_RESTART_FROM",
        "DC_RESTART_FROM_OLDER",
        "DC_BLOCK",
        "DC_DOMAIN",
        "DC_GRID",
    ];
    let kept = [
        "OMPI_MCA_btl",
        "PMIX_MCA_ptl",
        "OMPI_ALLOW_RUN_AS_ROOT",
        "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM",
        "SLURM_JOB_ID",
        "SLURM_SUBMIT_DIR",
        "SLURMISH",
        "PMI",
        "MY_DC_RANK",
    ];
    let mut ask = test_dir.dcrun("-l -n 1").arg(fixture("show")).env("DC_RANK", "77").env("DC_NTASKS", "77");
    for name in gone.iter().chain(&kept) {
        ask = ask.env(name, "outer");
    }
    let done = ask.run().assert_status(0);
    let shown = &RankEnvironment::by_rank(&done)[&0];
    for name in gone {
        assert_eq!(shown.env(name), None, "{name}");
    }
    for name in kept {
        assert_eq!(shown.env(name), Some("outer"), "{name}");
    }
    assert_eq!((shown.env("DC_RANK"), shown.env("DC_NTASKS")), (Some("0"), Some("1")));
}

#[test]
fn openmp_threads_match_rank_cores() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-l -n 1 -c 1").arg(fixture("show")).run().assert_status(0);
    let shown = &RankEnvironment::by_rank(&done)[&0];
    assert_eq!(shown.env("OMP_NUM_THREADS"), Some("1"));
    let cpu = shown.cpus()[0].to_string();
    assert!(shown.env("OMP_PLACES").is_some_and(|places| places.contains(&cpu)), "{shown:?}");
    assert!(shown.env("OMP_PROC_BIND").is_some(), "{shown:?}");
}

#[test]
fn user_openmp_setting_is_kept_and_reported() {
    let test_dir = TestDir::new();
    let done =
        test_dir.dcrun("-l -n 1").arg(fixture("show")).env("OMP_NUM_THREADS", "7").run().assert_status(0);
    let done = done.assert_stderr_line(&["dcrun: ", "OMP_NUM_THREADS"]);
    let shown = &RankEnvironment::by_rank(&done)[&0];
    assert_eq!(shown.env("OMP_NUM_THREADS"), Some("7"));
    assert_eq!((shown.env("OMP_PLACES"), shown.env("OMP_PROC_BIND")), (None, None));
}

#[test]
fn rank_starts_with_clean_descriptors_signals_and_group() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-l -n 2").arg(fixture("show")).run().assert_status(0);
    for shown in RankEnvironment::by_rank(&done).values() {
        let fds: Vec<_> = shown.values("fd").map(|fd| fd.split_once(' ').unwrap()).collect();
        assert_eq!(fds.iter().map(|fd| fd.0).collect::<Vec<_>>(), ["0", "1", "2"], "{shown:?}");
        assert_eq!(fds[0].1, "/dev/null");
        assert_eq!(shown.values("blocked").count(), 0, "{shown:?}");
        assert_eq!(shown.values("ignored").count(), 0, "{shown:?}");
        assert_eq!(shown.value("death-signal"), "9");
        assert_eq!(shown.value("group"), "own");
    }
}

/// Signals that the caller ignores or blocks, and its open files, are not passed on to the ranks.
#[test]
fn caller_signal_state_and_files_are_not_inherited() {
    let test_dir = TestDir::new();
    test_dir.write("secret", "x");
    let script = r#"trap "" PIPE HUP TERM; exec 7<secret; exec dcrun -l -n 1 "$SHOW""#;
    let done =
        test_dir.command("sh").arg("-c").arg(script).env("SHOW", fixture("show")).run().assert_status(0);
    let shown = &RankEnvironment::by_rank(&done)[&0];
    assert_eq!(shown.values("fd").count(), 3, "{shown:?}");
    assert_eq!(shown.values("ignored").count(), 0, "{shown:?}");
}

#[test]
fn a_dcrun_inside_a_rank_has_its_parents_cores() {
    let test_dir = TestDir::new();
    let script = r#"dcrun -n 3 sh -c 'echo "$OUTER $DC_CPUS $DC_RANK $DC_NTASKS $DC_SUBTASK"'"#;
    let outer = format!("export OUTER=$DC_CPUS; {script}");
    let done = test_dir.dcrun("-n 2 -c 1").shell_kernel(&outer).run().assert_status(0);
    let lines = done.sorted_lines();
    assert_eq!(lines.len(), 6, "{done}");
    let words: Vec<Vec<_>> = lines.iter().map(|line| line.split(' ').collect()).collect();
    let outers: BTreeSet<_> = words.iter().map(|line| line[0]).collect();
    assert_eq!(outers.len(), allowed_cpus().len().min(2), "each outer rank has cores of its own: {lines:?}");
    for line in &words {
        assert_eq!(line[0], line[1], "the parent's cores exactly");
        assert_eq!((line[2], line[3]), (line[4], "3"), "the inner job's variables");
    }
    test_dir.assert_no_processes();
    test_dir.assert_no_leftovers();
}

/// Spaces, quotes, line ends and invalid UTF-8 in all kinds of names.
#[test]
fn special_characters_in_names_are_preserved() {
    let test_dir = TestDir::new();
    let odd = OsStr::from_bytes(b" a \"b\n\xff");
    let named = |what: &str| {
        let mut name = std::ffi::OsString::from(what);
        name.push(odd);
        test_dir.path(name)
    };
    let (kernel, mask, spool, out) = (named("kernel"), named("mask"), named("spool"), named("out"));
    std::fs::copy(test_dir.write_script("k", r#"printf "%s" "$1$DC_DOMAIN" | dcspool result"#), &kernel)
        .unwrap();
    std::fs::write(&mask, "P1\n2 1\n1 1\n").unwrap();
    let mut merge = std::ffi::OsString::from("concat:");
    merge.push(&out);
    let ask = test_dir.dcrun("-v -n 1 --json=events --domain").arg(&mask).arg("--spool").arg(&spool);
    let done = ask.arg("--merge").arg(merge).arg(&kernel).arg(odd).run().assert_status(0);
    assert!(!done.stderr.contains(&0xff), "{done}");
    let mut expected = odd.as_bytes().to_owned();
    expected.extend_from_slice(mask.as_os_str().as_bytes());
    assert_eq!(std::fs::read(&out).unwrap(), expected);
    assert!(!spool.exists());
    assert!(!dc_integration::EventFile::new(test_dir.path("events")).all().is_empty());
}

#[test]
fn many_short_subtasks_all_run() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 300 --").args("echo x").run().assert_status(0);
    assert_eq!(done.stdout_text(), "x\n".repeat(300));
    test_dir.assert_no_leftovers();
}
