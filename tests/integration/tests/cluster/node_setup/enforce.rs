//! Control groups hold ranks to their cores and memory.

use super::{add_node, can_enforce, dcrun, read, wait_for_node_state};
use dc_host::cgroup::parents;
use dc_integration::{OneHostCluster, TestDir, until};
use std::fs;

/// A script that tries to use all CPUs, and prints how many it then has and how many it was assigned.
const WIDEN: &str = "unset OMP_NUM_THREADS; echo $(taskset -c 0-1023 nproc) $(nproc)";
const TAKE_40M: &str = "dd if=/dev/zero of=/dev/null bs=40M count=1 status=none";

fn is_confined(out: &str) -> bool {
    out.trim().split_once(' ').map(|(now, given)| now == given).unwrap()
}

fn groups_of(uuid: &str) -> usize {
    let homes = parents::prepare_parent_cgroups(&["cpuset", "memory"], None);
    let entries = homes.iter().flat_map(|home| fs::read_dir(&home.dir).unwrap()).flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().contains(uuid)).count()
}

#[test]
fn node_confines_ranks_to_their_cores_and_memory() {
    if !can_enforce() {
        return;
    }
    let mut cluster = OneHostCluster::without_nodes();
    add_node(&mut cluster, "held", "topology = \"auto\"\nenforce = \"batch\"");
    add_node(&mut cluster, "loose", "topology = \"auto\"\nenforce = \"none\"");
    let (held, loose) =
        (wait_for_node_state(&cluster, "held", "up"), wait_for_node_state(&cluster, "loose", "up"));
    assert_eq!([&held["enforced"], &loose["enforced"]], ["all", "none"]);
    assert!(cluster.run_captured("dcinfo", &[]).1.contains("not enforced on 1"));
    let bound = dcrun(&cluster, "-w held", WIDEN).1;
    assert!(is_confined(&bound), "{bound}");
    assert_eq!(dcrun(&cluster, "-w held --bind none", WIDEN).1, bound);
    assert_eq!(is_confined(&dcrun(&cluster, "-w loose", WIDEN).1), loose["cores"] == 1);
    add_node(&mut cluster, "usual", "topology = \"auto\"");
    assert_eq!(wait_for_node_state(&cluster, "usual", "up")["enforced"], "all");
    // The script hides the signal, as a driver of worker processes does.
    let greedy = format!("{TAKE_40M} || exit 1");
    for (options, status) in [
        ("-w held --mem 20M", 253),
        ("-w held --mem 60M", 0),
        ("-w loose --mem 20M", 0),
        ("-w usual --mem 20M", 253),
    ] {
        let said = dcrun(&cluster, &format!("{options} --restarts 0"), &greedy);
        assert_eq!(said.0, status, "{options}: {said:?}");
    }
    for (node, status) in [("usual", 253), ("loose", 0)] {
        let said = cluster.run_captured("dcbatch", &["-W", "-w", node, "--mem", "20M", "--wrap", &greedy]);
        assert_eq!(said.0, status, "{node}: {said:?}");
    }
    let (status, uuid, err) = dcrun(&cluster, "-w held --mem 20M --restarts 1", KILL_STARTER);
    assert_eq!(status, 0, "{err}");
    until("the groups' removal", || (groups_of(uuid.trim()) == 0).then_some(()));
}

const KILL_STARTER: &str = "if [ $DC_ATTEMPT = 1 ]; then kill -9 $PPID; else echo $DC_JOB_UUID; fi";

#[test]
fn local_run_enforces_limits_on_request() {
    let test_dir = TestDir::new();
    test_dir.dcrun("--mem 20M").shell_kernel(TAKE_40M).run().assert_status(0);
    test_dir
        .dcrun("true")
        .env("DC_ENFORCE", "yes")
        .run()
        .assert_status(125)
        .assert_stderr(&["DC_ENFORCE=yes"]);
    if !can_enforce() {
        return;
    }
    let run = |options, script| test_dir.dcrun(options).shell_kernel(script).env("DC_ENFORCE", "all").run();
    run("--mem 20M --restarts 0", TAKE_40M).assert_status(253);
    assert!(run("-n 20", WIDEN).assert_status(0).stdout_text().lines().all(is_confined));
    assert_eq!(
        groups_of(run("--mem 20M --restarts 1", KILL_STARTER).assert_status(0).stdout_text().trim()),
        0
    );
}

#[test]
fn script_and_its_steps_share_one_memory_limit() {
    if !can_enforce() {
        return;
    }
    let mut cluster = OneHostCluster::start();
    // Holds memory while a command runs.
    let hold = "set -o pipefail; dd if=/dev/zero bs=$1 count=1 status=none | { head -c 1; \"${@:2}\" </dev/null && cat; } >/dev/null";
    fs::write(cluster.path("hold"), hold).unwrap();
    let submit = |cluster: &OneHostCluster, options: &str, script: &str| {
        let script = format!("echo $DC_JOB_UUID >>jobs; {script}");
        let mut command = cluster.command("dcbatch", &["-W", "-o", "out", "--mem", "80M", "--wrap", &script]);
        command.args(options.split_whitespace()).spawn().unwrap()
    };
    let both_tasks = "sh -c 'touch at$SLURM_ARRAY_TASK_ID; until [ -e at1 -a -e at2 ]; do sleep 0.05; done'";
    let on_second = "srun --overlap -N 1 -n 1 -w n2 bash hold 50M";
    for (options, script, status) in [
        ("", format!("bash hold 10M srun {TAKE_40M}"), 0),
        ("", format!("bash hold 50M srun {TAKE_40M}"), 253),
        ("", "bash hold 25M srun bash hold 65M true; true".to_owned(), 253),
        ("", format!("srun --mem 20M {TAKE_40M}"), 253),
        (
            "",
            "srun -n2 -O --oom-kill-step sh -c '[ $SLURM_PROCID = 0 ] && exec sleep 900; bash hold 90M true'"
                .to_owned(),
            253,
        ),
        ("-a 7", format!("bash hold 50M dcrun --restarts 0 {TAKE_40M}"), 253),
        ("-a 7 -n 2", format!("bash hold 50M srun -n 1 {TAKE_40M}"), 253),
        ("-a 7", "bash hold 25M srun bash hold 65M true; true".to_owned(), 253),
        ("-a 1-2 -w n1", format!("srun bash hold 50M {both_tasks}"), 0),
        ("-a 1-3%1 -w n1", format!("bash hold 10M srun {TAKE_40M}"), 0),
        ("-a 1-3%1 -w n1", format!("[ $SLURM_ARRAY_TASK_ID != 3 ] || bash hold 50M srun {TAKE_40M}"), 253),
        ("-a 1-2%1 -N 2", format!("[ $SLURM_ARRAY_TASK_ID = 1 ] || {on_second} {on_second} true"), 253),
        ("-N 2", format!("bash hold 50M {on_second} true"), 0),
        ("-N 2", format!("{on_second} {on_second} true"), 253),
    ] {
        let found = submit(&cluster, options, &script).wait().unwrap().code();
        assert_eq!(found, Some(status), "{options} {script}: {}", read(&cluster, "out"));
    }
    let late = format!("touch began; {}; bash hold 50M srun {TAKE_40M}", super::gpus::WAIT);
    let mut job = submit(&cluster, "-w n1", &late);
    until("the script", || cluster.path("began").exists().then_some(()));
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(job.wait().unwrap().code(), Some(253));
    submit(&cluster, "--no-requeue", "srun sh -c \"kill -9 $PPID \\$PPID\"").wait().unwrap();
    until("the groups' removal", || {
        read(&cluster, "jobs").lines().all(|it| groups_of(it) == 0).then_some(())
    });
}
