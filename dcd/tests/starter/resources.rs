//! What a rank is given: arguments, environment, CPUs, descriptors, signals.

use crate::harness::{StarterHarness, proc, shell_launch};
use dc_host::process::syscalls::cpu_affinity;
use dc_model::wire::FromStarter;
use dc_model::{Attempt, CpuSet, GridBlock, Outcome, Rank, SubtaskId};
use nix::unistd::Pid;

#[test]
fn rank_gets_its_arguments_and_environment() {
    let mut job = StarterHarness::with(|hello| hello.env.push(b"DC_JOB_NAME=two words".to_vec()));
    let mut launch = shell_launch(5, "printf '%s\\n' \"$0\" \"$1\"; env | grep '^DC_' | sort");
    launch.args.extend([b"name".to_vec(), b"a b\"c".to_vec()]);
    launch.rank = Rank(2);
    launch.cells = 77;
    launch.block = Some(GridBlock { x0: 1, y0: 2, x1: 3, y1: 4 });
    job.launch(launch);
    let text = job.text(5, false);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[..2], ["name", "a b\"c"]);
    let has = |line: String| assert!(lines.contains(&&line[..]), "{line} is not in {text}");
    has("DC_ATTEMPT=1".to_owned());
    has("DC_BLOCK=1 2 3 4".to_owned());
    has("DC_CELLS=77".to_owned());
    has("DC_JOB_NAME=two words".to_owned());
    has(format!("DC_JOB_UUID={}", job.uuid));
    has(format!("DC_JOB_ID={}", job.uuid.short_id()));
    has("DC_NTASKS=16".to_owned());
    has("DC_RANK=2".to_owned());
    has("DC_SUBTASK=5".to_owned());
    has(format!("DC_SPOOL={}", job.dir.path().display()));
    has(format!("DC_PROGRESS=/proc/{}/fd/5", job.starter.pid));
    assert!(!text.contains("DC_RESTART_FROM"));
}

#[test]
fn rank_can_open_the_progress_file() {
    let mut job = StarterHarness::shell();
    let text = job.output_of("exec 9<>$DC_PROGRESS && wc -c < $DC_PROGRESS");
    assert_eq!(text, "1024\n");
}

#[test]
fn rank_inherits_only_the_standard_descriptors() {
    // Not close-on-exec: a descriptor such as a user's shell may leak to dcrun, and dcrun to the starter.
    let leak = std::fs::File::open("/dev/null").unwrap();
    nix::fcntl::fcntl(&leak, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::empty())).unwrap();
    let mut job = StarterHarness::shell();
    let text = job.output_of("ls /proc/$$/fd; readlink /proc/$$/fd/0; readlink /proc/$$/fd/1 | cut -c1-4");
    assert_eq!(text, "0\n1\n2\n/dev/null\npipe\n");
}

/// A signal mask from /proc/PID/status.
fn signal_mask(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    u64::from_str_radix(line.trim_start_matches([':', '\t']), 16).unwrap()
}

#[test]
fn rank_starts_with_default_signal_handling() {
    let mut job = StarterHarness::shell();
    let rank = job.output_of("exec cat /proc/self/status");
    assert_eq!(signal_mask(&rank, "SigBlk"), 0);
    // Signals ignored before dcrun started stay ignored, as nohup(1) needs; SIGPIPE, which Rust ignores, does not. 32
    // and 33 belong to the C library.
    let ours = std::fs::read_to_string("/proc/self/status").unwrap();
    let known = |mask: u64| mask & !(0b11 << 31);
    let pipe = 1 << (nix::libc::SIGPIPE - 1);
    assert_eq!(known(signal_mask(&rank, "SigIgn")), known(signal_mask(&ours, "SigIgn") & !pipe));
}

#[test]
fn rank_has_its_own_process_group_and_no_terminal() {
    let mut job = StarterHarness::shell();
    let text = job.output_of("cut -d' ' -f1,5,7 /proc/$$/stat");
    let fields: Vec<&str> = text.split_whitespace().collect();
    assert_eq!(fields[0], fields[1], "pid and group");
    assert_eq!(fields[2], "0", "controlling terminal");
}

#[test]
fn rank_starts_in_the_jobs_working_directory() {
    let mut job = StarterHarness::shell();
    let dir = job.dir.path().canonicalize().unwrap();
    assert_eq!(job.output_of("pwd -P").trim_end(), dir.to_str().unwrap());
}

#[test]
fn rank_is_bound_to_the_requested_cpus() {
    let mut job = StarterHarness::with(|hello| hello.openmp = dc_model::wire::OpenMpSetup::Places);
    let allowed = cpu_affinity(Pid::from_raw(0)).unwrap();
    for (subtask, cpu) in (0..).zip(allowed.iter().take(2)) {
        let script = "grep Cpus_allowed_list /proc/self/status | cut -f2; \
                      echo $DC_CPUS; echo $OMP_NUM_THREADS $OMP_PLACES";
        let mut launch = shell_launch(subtask, script);
        launch.cpus = CpuSet::from_iter([cpu]);
        job.launch(launch);
        assert_eq!(job.text(subtask, false), format!("{cpu}\n{cpu}\n1 {{{cpu}}}\n"));
    }
    job.run(9, "grep Cpus_allowed_list /proc/self/status | cut -f2; echo $DC_CPUS");
    let text = job.text(9, false);
    let sets: Vec<CpuSet> = text.lines().map(|line| CpuSet::parse(line).unwrap()).collect();
    assert_eq!(sets, [allowed.clone(), allowed]);
}

#[test]
fn rank_prefers_memory_of_its_numa_node() {
    let mut job = StarterHarness::shell();
    let mut launch = shell_launch(0, "awk '{ print $2; exit }' /proc/self/numa_maps");
    launch.numa = Some(0);
    job.launch(launch);
    let text = job.text(0, false);
    // If the system forbids the memory policy, that is reported, and the rank runs all the same.
    if !text.starts_with("prefer") {
        let notice = job.wait_for(|m| match m {
            FromStarter::Notice { text } => Some(text.clone()),
            _ => None,
        });
        assert!(notice.contains("NUMA memory policy"), "{notice}");
        dc_test_support::skip!("this system forbids memory policies");
    }
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
}

#[test]
fn rank_that_rebinds_itself_is_reported() {
    let allowed = cpu_affinity(Pid::from_raw(0)).unwrap();
    let mut cpus = allowed.iter();
    let (Some(first), Some(second)) = (cpus.next(), cpus.next()) else {
        dc_test_support::skip!("only one CPU is allowed here: nothing to bind anew to");
        return;
    };
    let mut job = StarterHarness::shell();
    let mut launch = shell_launch(3, &format!("taskset -pc {second} $$ >&2; echo there; exec sleep 600"));
    launch.cpus = CpuSet::from_iter([first]);
    launch.rank = Rank(1);
    job.launch(launch);
    let mut stays = shell_launch(4, "exec sleep 600");
    stays.cpus = CpuSet::from_iter([first]);
    job.launch(stays);
    let reported = job.wait_for(|m| match m {
        FromStarter::BindingChanged { subtask, rank, wanted, found } => {
            Some((*subtask, *rank, wanted.clone(), found.clone()))
        }
        _ => None,
    });
    let one = |cpu| CpuSet::from_iter([cpu]);
    assert_eq!(reported, (SubtaskId(3), Rank(1), one(first), one(second)));
}

#[test]
fn nonexistent_cpu_is_reported_at_once() {
    let mut job = StarterHarness::shell();
    let allowed = cpu_affinity(Pid::from_raw(0)).unwrap();
    let mut launch = shell_launch(0, "true");
    launch.cpus = CpuSet::from_iter([allowed.first().unwrap(), 60_000]);
    job.launch(launch);
    job.wait_for(|m| matches!(m, FromStarter::BindingChanged { .. }).then_some(()));
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
}

#[test]
fn each_attempt_gets_its_own_process_and_number() {
    let mut job = StarterHarness::shell();
    for attempt in 1..=3 {
        let mut launch = shell_launch(0, "echo $DC_ATTEMPT; exit 1");
        launch.attempt = Attempt(attempt);
        job.launch(launch);
        assert_eq!(job.text(0, false), format!("{attempt}\n"));
        assert_eq!(job.wait_for_end(0), Outcome::Exited(1));
    }
    proc::until("no process of the job but its starter", || proc::job_pids(job.uuid).len() == 1);
}
