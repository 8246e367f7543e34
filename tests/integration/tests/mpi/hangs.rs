//! Jobs that hang are noticed, and healthy ones are left alone.

use dc_integration::http::WebServer;
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::random::{TestRng, count_from_env};
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::wait::holds_within;
use dc_integration::{DEADLINE, TestCommand, TestDir, mpi_fixture, process, until};
use dc_test_support::skip::lacks_programs;
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// Short enough for a test, and long enough for ranks that start on a loaded machine.
const STALL_S: u64 = 3;
/// A healthy run lasts more than twice as long, at 10 steps a second.
const HEALTHY_STEPS: u64 = 25 * STALL_S;
const HANGS: [&str; 5] = ["sleep", "spin", "receive", "stop", "deadlock"];

/// A program that takes the arguments of fixtures/mpi_hang.c.
struct HangingProgram {
    option: &'static str,
    words: Vec<PathBuf>,
}

impl HangingProgram {
    fn of_each_mpi() -> Vec<Self> {
        let kernels = ["mpicc.mpich", "mpicc.openmpi"].map(|mpicc| mpi_fixture("mpi_hang", mpicc));
        kernels.into_iter().flatten().map(|kernel| Self { option: "", words: vec![kernel] }).collect()
    }

    fn of_gloo() -> Option<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/torch_hang.py");
        Some(Self { option: "--mpi=torch", words: vec![super::torch::python()?, script] })
    }

    fn command(&self, dir: &TestDir, ranks: u64, arguments: &str) -> TestCommand {
        let mut command =
            dir.dcrun(&format!("-n {ranks} --oversubscribe --stall {STALL_S}s {}", self.option));
        for word in &self.words {
            command = command.arg(word);
        }
        command.args(arguments)
    }
}

fn stacks_file(said: &str) -> &str {
    let (_, rest) = said.split_once("the stacks are in ").unwrap_or_else(|| panic!("no file in {said}"));
    rest.split([';', '\n']).next().unwrap()
}

/// Runs one random hang to its end. Returns the time from the hang to the saved stacks.
fn run_seeded_hang(program: &HangingProgram, random: &mut TestRng) -> Duration {
    let how = HANGS[random.below(HANGS.len() as u64) as usize];
    // Of two ranks that both wait in MPI, neither differs more than the other.
    let ranks = if how == "receive" { 3 + random.below(2) } else { 2 + random.below(3) };
    let rank = random.below(ranks);
    let dir = TestDir::new();
    let mut command = program.command(&dir, ranks, &format!("{how} {rank} {}", random.below(10)));
    if random.below(2) == 0 {
        command = command.env("NOISE", "1");
    }
    let said = command.start().finish_within(Duration::from_secs(300)).assert_status(0).stderr_text();
    let finding = match how {
        "deadlock" => "all ranks are at the same place".to_owned(),
        _ => format!(" rank {rank} on "),
    };
    assert!(said.contains(&finding), "{how} of rank {rank} of {ranks}, {:?}: {said}", program.words);
    assert_eq!(said.matches("of silence (--stall); starts again").count(), 1, "{said}");
    assert!(!said.contains("active again"), "{said}");
    let stacks = Path::new(stacks_file(&said));
    assert!(fs::read_to_string(stacks).unwrap().contains(&format!(": {ranks} ranks on ")));
    dir.assert_no_processes();
    let modified = |path: &Path| path.metadata().unwrap().modified().unwrap();
    let delay = modified(stacks).duration_since(modified(&dir.path("hung"))).unwrap();
    println!(
        "{how} of rank {rank} of {ranks} in {:?}: found after {delay:.1?}",
        program.words.last().unwrap()
    );
    delay
}

#[test]
fn a_hung_rank_is_named_and_restarted() {
    if lacks_programs(&["eu-stack"]) {
        return;
    }
    let mut random = TestRng::for_test("a few hangs");
    for program in HangingProgram::of_each_mpi() {
        assert!(run_seeded_hang(&program, &mut random) >= Duration::from_secs(STALL_S));
    }
}

#[test]
#[ignore = "takes half an hour, and needs PyTorch"]
fn seeded_hangs_are_found_in_time() {
    let mut programs = HangingProgram::of_each_mpi();
    programs.extend(HangingProgram::of_gloo());
    let mut random = TestRng::for_test("seeded hangs");
    let count = count_from_env("DC_HANGS", 100) as usize;
    let mut delays: Vec<Duration> =
        programs.iter().cycle().take(count).map(|program| run_seeded_hang(program, &mut random)).collect();
    delays.sort();
    let late = delays.iter().filter(|delay| **delay > Duration::from_secs(STALL_S + 10)).count();
    println!(
        "trust: hangs: {count} with --stall {STALL_S}s, {late} late; stacks saved after {:.1?} in the median, {:.1?} at most",
        delays[count / 2],
        delays[count - 1]
    );
    assert!(late * 100 <= count);
}

#[track_caller]
fn assert_left_alone(command: TestCommand) {
    let said = command.run().assert_status(0).stderr_text();
    assert!(!said.contains("silen"), "{said}");
}

#[test]
fn each_sign_of_life_suffices() {
    let Some(program) = &HangingProgram::of_each_mpi().pop() else { return };
    let signs = ["output", "progress", "append", "pwrite", "read", "map-read", "map-write"];
    let runs = signs.map(|sign| format!("only-{sign} 0 {HEALTHY_STEPS}"));
    std::thread::scope(|scope| {
        for arguments in runs.iter().map(String::as_str).chain(["only-wait 0 0"]) {
            scope.spawn(move || {
                let dir = TestDir::new();
                assert_left_alone(program.command(&dir, 1, arguments).env("NOISE", "1"));
            });
        }
    });
}

#[test]
#[ignore = "needs PyTorch"]
fn a_healthy_gloo_job_is_left_alone() {
    let Some(program) = HangingProgram::of_gloo() else { return };
    for sign in ["only-output", "only-append"] {
        assert_left_alone(program.command(&TestDir::new(), 2, &format!("{sign} 0 {HEALTHY_STEPS}")));
    }
}

#[test]
fn hidden_output_and_waiting_for_input_are_no_hang() {
    let count = "for n in $(seq 25); do echo $n; sleep 0.2; done";
    std::thread::scope(|scope| {
        for line in [
            format!("dcrun --stall 2s -o out sh -c '{count}'"),
            format!("dcrun --stall 2s -l -o out sh -c '{count}'"),
            format!("dcrun --stall 2s sh -c '{count} | tail -n 1'"),
            format!("dcrun --stall 2s sh -c '{count} >/dev/null'"),
            "sleep 5 | dcrun --stall 2s cat".to_owned(),
            "dcrun --stall 2s head -c 50000000 /dev/zero | { sleep 5; cat >/dev/null; }".to_owned(),
        ] {
            scope.spawn(move || assert_left_alone(TestDir::new().command("sh").arg("-c").arg(line)));
        }
    });
}

#[test]
fn stopped_time_does_not_count() {
    let dir = TestDir::new();
    let running = dir.dcrun("--stall 3s").shell_kernel("echo $$; kill -STOP $$; sleep 1").start();
    let pid: i32 = running.wait_for_stdout("").trim().parse().unwrap();
    until("the stop", || process::state(pid).filter(|state| *state == 'T'));
    std::thread::sleep(Duration::from_secs(6));
    process::signal(pid, Signal::SIGCONT);
    assert!(!running.finish().assert_status(0).stderr_text().contains("silen"));
}

#[test]
fn a_subtask_hangs_alone_until_its_restarts_are_used_up() {
    let dir = TestDir::new();
    let kernel = "while :; do test $DC_SUBTASK = 1 || echo; sleep 0.1; done";
    let ended = dir.dcrun("-n 2 --oversubscribe --stall 2s --restarts 1").shell_kernel(kernel).run();
    let ended =
        ended.assert_status(124).assert_stderr(&["subtask 1 has been silent for ", "restart is used up"]);
    for words in ["has been silent for ", "the stacks are in ", "killed after 2 s of silence (--stall)"] {
        assert_eq!(ended.stderr_text().matches(words).count(), 2, "{words}");
    }
    assert!(!ended.stderr_text().contains("similar message"));
    assert!(!ended.stderr_text().contains("subtask 0"));
    dir.assert_no_processes();
}

#[test]
fn stall_is_refused_where_silence_is_usual() {
    let dir = TestDir::new();
    dir.dcrun("--stall 1s --items - cat")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["--stall", "--items"]);
    dir.dcrun("--stall soon true").run().assert_status(125).assert_stderr_line(&["--stall", "soon"]);
}

#[test]
fn requests_to_save_that_would_hide_a_hang_get_a_warning() {
    let dir = TestDir::new();
    for (interval_s, is_hidden) in [("600", true), ("601", false)] {
        let command = dir.dcrun("--stall 600s --checkpoint-files state --save-by USR1 true");
        let said = command.env("DC_CHECKPOINT_INTERVAL", interval_s).run().assert_status(0).stderr_text();
        assert_eq!(said.contains("--stall misses a hung program"), is_hidden, "{said}");
    }
}

fn sbatch(cluster: &OneHostCluster, options: &str, wrapped: &str) -> String {
    let args: Vec<&str> = options.split(' ').chain(["--parsable", "--wrap", wrapped]).collect();
    let submitted = cluster.command("dcrun", &args).arg0("sbatch").output().unwrap();
    assert!(submitted.status.success(), "{submitted:?}");
    String::from_utf8(submitted.stdout).unwrap().trim().to_owned()
}

fn job_field(cluster: &OneHostCluster, id: &str, field: &str) -> serde_json::Value {
    cluster.json_rows("dcqueue", &["-j", id], "jobs")[0][field].clone()
}

fn wait_for_status(cluster: &OneHostCluster, id: &str) -> u64 {
    until("the job's end", || job_field(cluster, id, "status").as_u64())
}

fn text(cluster: &OneHostCluster, file: &str) -> String {
    fs::read_to_string(cluster.path(file)).unwrap_or_default()
}

/// Makes `srun` a command of the cluster's scripts, and returns its path.
fn link_srun(cluster: &OneHostCluster) -> String {
    std::os::unix::fs::symlink(dc_integration::built_path("dcrun"), cluster.path("srun")).unwrap();
    cluster.path("srun").display().to_string()
}

/// Rank 1 runs on the node that has registered last.
fn is_rank_1_named(said: &str) -> bool {
    ["n1", "n2"].iter().any(|node| said.contains(&format!("rank 1 on {node} differs from the others")))
}

#[test]
fn a_gang_on_two_nodes_is_silent_only_as_a_whole() {
    let Some(kernel) = mpi_fixture("mpi_hang", "mpicc.openmpi") else { return };
    if lacks_programs(&["eu-stack"]) {
        return;
    }
    let cluster = OneHostCluster::start();
    // Only rank 0 writes, for longer than `--stall`. The second attempt needs no steps.
    let script = format!("exec {} sleep 1 $((DC_ATTEMPT == 1 ? 60 : 0))", kernel.display());
    let args = ["-N", "2", "-n", "2", "--mpi=native", "--stall", "3s", "sh", "-c", &script];
    let (status, out, said) = cluster.run_captured("dcrun", &args);
    assert_eq!(status, 0, "{said}");
    assert!(out.ends_with("step 60\nstep 0\n"), "{out}");
    assert!(is_rank_1_named(&said), "{said}");
    assert!(text(&cluster, stacks_file(&said)).contains("2 ranks on n"));
}

#[test]
fn a_script_counts_its_steps_and_is_requeued() {
    let Some(kernel) = mpi_fixture("mpi_hang", "mpicc.openmpi") else { return };
    if lacks_programs(&["eu-stack"]) {
        return;
    }
    let cluster = OneHostCluster::start();
    let step = format!("{} -o /dev/null {}", link_srun(&cluster), kernel.display());
    let script = format!("test -e hung || {step} only-progress 0 60; {step} sleep 1 0");
    let id = sbatch(&cluster, "-N 2 -n 2 --stall 3s -o out", &script);
    assert_eq!(wait_for_status(&cluster, &id), 0);
    let said = text(&cluster, "out");
    assert_eq!(said.matches("dc: the job has been silent for ").count(), 1, "{said}");
    assert!(is_rank_1_named(&said) && said.contains("rerun 1"), "{said}");
    assert!(text(&cluster, stacks_file(&said)).contains("2 ranks on n"));
}

#[test]
fn the_ranks_of_a_scripts_own_mpirun_are_compared() {
    let Some(kernel) = mpi_fixture("mpi_hang", "mpicc.mpich") else { return };
    if lacks_programs(&["eu-stack"]) {
        return;
    }
    let cluster = OneHostCluster::start();
    let script = format!("NOISE=1 mpiexec.hydra -launcher fork -n 2 {} sleep 1 0", kernel.display());
    let id = sbatch(&cluster, "-N 1 -n 2 --stall 3s --no-requeue -o out", &script);
    assert_eq!(wait_for_status(&cluster, &id), 124);
    assert!(text(&cluster, "out").contains("dc: rank 1 on "), "{}", text(&cluster, "out"));
}

#[test]
fn an_array_task_hangs_alone_and_fails_without_requeue() {
    let cluster = OneHostCluster::start();
    let script =
        "test $SLURM_ARRAY_TASK_ID = 7 && sleep 600; until test -e *.stacks; do echo; sleep 0.1; done";
    let id = sbatch(&cluster, "-a 6-7 --stall 2s --no-requeue --st -o out%a", script);
    assert_eq!(wait_for_status(&cluster, &id), 124);
    assert!(job_field(&cluster, &id, "reason").as_str().unwrap().ends_with("after 2 s of silence (--stall)"));
    assert!(text(&cluster, "out7").contains("dc: task 7 has been silent for "));
    assert_eq!(text(&cluster, "out6").trim(), "");
}

#[test]
fn dcqueue_and_dcweb_show_a_silence_until_the_job_lives_again() {
    let mut cluster = OneHostCluster::start();
    // A slow debugger keeps the job in its examination.
    fs::create_dir(cluster.path("bin")).unwrap();
    let end = cluster.path("end");
    let wait = format!("until test -e {}; do sleep 0.1; done", end.display());
    fs::write(cluster.path("bin/eu-stack"), format!("#!/bin/sh\n{wait}\n")).unwrap();
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(cluster.path("bin/eu-stack"), executable).unwrap();
    cluster.env.push(("PATH", format!("{}:/usr/bin:/bin", cluster.path("bin").display()).into()));
    let kernel = "until test -e end; do test -e talk && echo; sleep 0.1; done";
    let (_, id, _) =
        cluster.run_captured("dcrun", &["--detach", "--stall", "2s", "-e", "err", "sh", "-c", kernel]);
    let id = id.trim();
    let reason = || job_field(&cluster, id, "reason").as_str().unwrap().to_owned();
    until("the reason", || reason().starts_with("silent for ").then_some(()));
    until("the line", || text(&cluster, "err").contains("dc: the job has been silent for ").then_some(()));
    let mut local = cluster.command("dcrun", &["-q", "--local", "--stall", "2s", "sh", "-c", kernel]);
    let mut local = local.stdout(Stdio::null()).spawn().unwrap();
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    let silent_in_dcweb = || {
        let listed = web.request("GET", "jobs", "").unwrap().json();
        let jobs = listed["jobs"].as_array().unwrap();
        jobs.iter().filter(|job| job["reason"].as_str().unwrap().starts_with("silent for ")).count()
    };
    holds_within(DEADLINE, "both jobs in dcweb", || silent_in_dcweb() == 2);
    fs::write(cluster.path("talk"), "").unwrap();
    until("the next line", || text(&cluster, "err").contains("dc: the job is active again").then_some(()));
    holds_within(DEADLINE, "no reason", || reason().is_empty());
    holds_within(DEADLINE, "no silent job in dcweb", || silent_in_dcweb() == 0);
    fs::write(end, "").unwrap();
    assert!(local.wait().unwrap().success());
    assert_eq!(wait_for_status(&cluster, id), 0);
}

#[test]
fn a_suspended_job_is_left_alone() {
    let cluster = OneHostCluster::start();
    let id = sbatch(&cluster, "--stall 3s -o out", "until test -e end; do echo; sleep 0.1; done");
    until("output", || text(&cluster, "out").contains('\n').then_some(()));
    assert!(cluster.run("dcctl", &["suspend", &id]).status.success());
    std::thread::sleep(Duration::from_secs(6));
    fs::write(cluster.path("end"), "").unwrap();
    assert!(cluster.run("dcctl", &["continue", &id]).status.success());
    assert_eq!(wait_for_status(&cluster, &id), 0);
    assert_eq!(text(&cluster, "out").trim(), "");
}

/// The load in the report of a running job, in percent.
fn reported_load(report: &str) -> Option<u64> {
    let line = report.lines().find(|line| line.starts_with("CPU: "))?;
    line.split_once(", ")?.1.split_once(" % of")?.0.parse().ok()
}

#[test]
fn the_report_of_a_sleeping_job_shows_a_low_load() {
    let cluster = OneHostCluster::start();
    let (_, id, _) = cluster.run_captured("dcrun", &["--detach", "sleep", "600"]);
    let report = || cluster.run_captured("dcrun", &["--report", id.trim()]).1;
    until("a low load on a cluster", || reported_load(&report()).filter(|load| *load < 20));
    cluster.run("dccancel", &[id.trim()]);

    let dir = TestDir::new();
    let running = dir.dcrun("sleep 600").start();
    let job = dir.wait_for_job_dir();
    let report = || dir.dcrun("--report").arg(&job).run().stdout_text();
    until("a low load on one machine", || reported_load(&report()).filter(|load| *load < 20));
    running.signal(Signal::SIGTERM);
    let _ = running.finish();
}

#[test]
#[ignore = "takes twelve minutes"]
fn without_an_option_a_silence_is_only_told() {
    let cluster = OneHostCluster::start();
    // A loop that starts programs would read files, which can end a silence.
    let id = sbatch(&cluster, "-o out", "mkfifo end; read line <end");
    let is_told = || text(&cluster, "out").contains("dc: the job has been silent for 10:");
    holds_within(Duration::from_secs(720), "the line", is_told);
    assert!(job_field(&cluster, &id, "reason").as_str().unwrap().starts_with("silent for 10:"));
    fs::write(cluster.path("end"), "\n").unwrap();
    assert_eq!(wait_for_status(&cluster, &id), 0);
}

#[test]
#[ignore = "starts Slurm"]
fn a_hang_inside_slurm_is_restarted() {
    let Some(kernel) = mpi_fixture("mpi_hang", "mpicc.mpich") else { return };
    let Some(slurm) = SlurmCluster::start("a hang", SlurmProctrack::Parents, 2, "") else { return };
    slurm.write_script("job", &format!("dcrun -N 2 -n 2 --stall 3s {} spin 1 3", kernel.display()));
    let said = slurm.wait_for_output(&slurm.submit("-N2 -n2 job"));
    assert!(said.contains("rank 1 on n3 differs from the others") && said.contains("starts again"), "{said}");
    slurm.assert_clean();
}
