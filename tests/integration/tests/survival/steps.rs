//! Steps of srun and mpirun under restarts of the daemons, and under the loss of a node. The states after a loss are
//! those of Slurm 22.05.

use crate::{read, script, submit};
use dc_integration::cluster::field;
use dc_integration::random::{TestRng, count_from_env};
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, until};
use nix::sys::signal::Signal;
use std::fs;
use std::time::Duration;

/// A shell expression for the number of a task, whichever launcher has started it.
pub const TASK: &str = "${OMPI_COMM_WORLD_RANK:-${PMI_RANK:-$SLURM_PROCID}}";
pub const MPIRUNS: [&str; 2] = ["mpirun.mpich", "mpirun.openmpi --allow-run-as-root --bind-to none"];

fn touch(cluster: &TestCluster, file: &str) {
    fs::write(cluster.net.shared_dir().join(file), "").unwrap();
}

/// Returns the state and rerun count of the named job, from the accounting.
fn accounted_state(cluster: &TestCluster, name: &str) -> (String, u64) {
    let rows = cluster.accounting_rows().unwrap();
    let row = rows.iter().find(|row| row["name"] == name && row["tasks"].is_null()).unwrap();
    (field(row, "state"), row["restarts"].as_u64().unwrap())
}

/// Launchers in a script of two nodes with two cores each, and the number of their tasks.
const LAUNCHERS: [(&str, usize); 8] = [
    ("srun", 4),
    ("srun -m cyclic", 4),
    ("srun -n 2 --exact --cpu-bind=none", 2),
    ("srun -O -n 6 --cpu-bind=none", 6),
    ("srun --overlap --cpu-bind=sockets", 4),
    ("srun -N 1 -n 1 -r 1", 1),
    (MPIRUNS[0], 4),
    (MPIRUNS[1], 4),
];

/// Stops or kills dcsched or this node's dcd, and starts it again.
fn restart_random_daemon(cluster: &mut TestCluster, node: usize, random: &mut TestRng) {
    match random.below(4) {
        0 => cluster.restart_dcsched(),
        1 => cluster.restart_dcd(node),
        2 => {
            cluster.kill_dcsched();
            cluster.start_dcsched();
        }
        _ => {
            cluster.kill_dcd(node);
            cluster.start_dcd(node);
        }
    }
    // Before this line, SIGTERM would end dcd with a status of failure.
    cluster.dcd(node).wait_for_stderr("begins");
}

#[test]
fn restarts_of_daemons_fail_no_step() {
    let what = "steps under restarts";
    let Some(mut cluster) = TestCluster::start(what, ClusterSpec::new(3, 6).lease_ms(60_000)) else { return };
    let mut random = TestRng::for_test(what);
    let steps = |launchers: &[(&str, usize)]| {
        let step = |(launcher, tasks): &(&str, usize)| {
            format!(
                "step=$((step + 1)); echo $step {tasks} >>$name.asked
                 {launcher} sh -c 'echo $1 {TASK} >>$0.ran; sleep 0.1; echo $1' $name $step || echo '{launcher} failed'\n"
            )
        };
        let body: String = launchers.iter().map(step).collect();
        format!("name=$SLURM_JOB_NAME step=0; until [ -e stop ]; do {body} done")
    };
    submit(&cluster, "first", "-N 2 -n 4 -x n1", &steps(&LAUNCHERS[..4]));
    submit(&cluster, "second", "-N 2 -n 4 -x n1", &steps(&LAUNCHERS[4..]));
    submit(&cluster, "task", "-a 0 -n 2 -x n1", &steps(&[("srun", 2)]));

    let mut restarts = 0;
    while restarts < count_from_env("DC_RESTARTS", 8) {
        // A step is on its way when its script has just asked for it.
        let file = ["first.asked", "second.asked", "task.asked"][random.below(3) as usize];
        let asked = read(&cluster, file).len();
        until("the next step", || (read(&cluster, file).len() > asked).then_some(()));
        let node = 1 + random.below(2) as usize;
        // A further restart often comes before the node has reported what the first one has left.
        for _ in 0..=random.below(3) {
            std::thread::sleep(Duration::from_millis(random.below(120)));
            restart_random_daemon(&mut cluster, node, &mut random);
            restarts += 1;
        }
        cluster.wait_until_up(&[1, 2]);
        // The daemons' logs are of use only soon after a fault.
        for name in ["first", "second", "task"] {
            let out = read(&cluster, &format!("{name}.0.out"));
            assert!(!out.contains("is stopped"), "{name}: {out}\n{}", cluster.daemon_logs());
        }
    }
    touch(&cluster, "stop");
    cluster.wait_for_all_jobs(3, 2 * DEADLINE);

    let mut all = 0;
    for name in ["first", "second", "task"] {
        let (mut ran, mut printed) = (Vec::new(), String::new());
        for line in read(&cluster, &format!("{name}.asked")).lines() {
            let (step, tasks) = line.split_once(' ').unwrap();
            ran.extend((0..tasks.parse().unwrap()).map(|task: usize| format!("{step} {task}")));
            printed += &format!("{step}\n").repeat(tasks.parse().unwrap());
            all += 1;
        }
        let out = read(&cluster, &format!("{name}.0.out"));
        // mpirun does not wait for the srun of its daemons, which may outlive the script.
        let is_of_mpirun = |line: &str| name == "second" && line.contains("which was killed: srun (pid");
        let is_notice =
            |line: &&str| line.starts_with("srun: ") && !line.contains("error") || is_of_mpirun(line);
        let shown: String = out.lines().filter(|it| !is_notice(it)).map(|line| format!("{line}\n")).collect();
        assert!(shown == printed, "{name}: {out}\n{}", cluster.daemon_logs());
        let mut found: Vec<_> = read(&cluster, &format!("{name}.ran")).lines().map(str::to_owned).collect();
        found.sort();
        ran.sort();
        assert_eq!((found, accounted_state(&cluster, name)), (ran, ("completed".to_owned(), 0)), "{name}");
    }
    cluster.assert_clean_shutdown();
    println!("trust: {what}, seed {}: {restarts} restarts under {all} steps", random.seed());
}

const OUTAGE_LEASE_MS: u64 = 10_000;

/// Starts a script's step on n2 and n3, and kills the scheduler. The launch for n3 waits in the socket of its stopped dcd.
fn kill_scheduler_during_launch() -> Option<TestCluster> {
    let mut cluster = TestCluster::start("a lost launch", ClusterSpec::new(3, 1).lease_ms(OUTAGE_LEASE_MS))?;
    let text = "echo >script.begun; until [ -e go ]; do sleep 0.1; done; srun sh -c 'hostname >>tasks'";
    submit(&cluster, "script", "-N 2 -n 2 -x n1", text);
    until("the script", || (!read(&cluster, "script.begun").is_empty()).then_some(()));
    cluster.dcd(2).signal(Signal::SIGSTOP);
    touch(&cluster, "go");
    until("the task on n2", || (read(&cluster, "tasks") == "n2\n").then_some(()));
    // A submission is answered when all earlier records are on disk, and so the step's start.
    submit(&cluster, "other", "-w n1", "true");
    cluster.kill_dcsched();
    Some(cluster)
}

/// Loses a step's launch on its way to n3, and the scheduler with it for more than two leases. Returns the script's state
/// and reruns, and its output. With `crashes_again` the next scheduler dies before n3 has registered.
fn lose_launch_in_long_outage(crashes_again: bool) -> Option<((String, u64), String)> {
    let mut cluster = kill_scheduler_during_launch()?;
    cluster.kill_dcd(2);
    std::thread::sleep(Duration::from_millis(2 * OUTAGE_LEASE_MS + 1000));
    cluster.start_dcsched();
    submit(&cluster, "later", "-w n1", "true");
    if crashes_again {
        cluster.kill_dcsched();
        cluster.start_dcsched();
    }
    cluster.start_dcd(2);
    cluster.wait_for_all_jobs(3, DEADLINE);
    assert_eq!(read(&cluster, "tasks").matches("n3").count(), 1);
    Some((accounted_state(&cluster, "script"), read(&cluster, "script.0.out")))
}

#[test]
fn a_lost_launch_is_repeated_after_a_long_outage() {
    let Some((state, out)) = lose_launch_in_long_outage(false) else { return };
    assert_eq!(state, ("completed".to_owned(), 0), "{out}");
}

/// dcd opens the step, and drops its launch with the connection. The starter's lease ends, and then dcd is replaced.
#[test]
fn a_lost_launch_is_repeated_after_its_starter_has_lost_lease_and_dcd() {
    let Some(mut cluster) = kill_scheduler_during_launch() else { return };
    cluster.dcd(2).signal(Signal::SIGCONT);
    // The outage must outlast the lease, whose end an idle starter does not show.
    std::thread::sleep(Duration::from_millis(OUTAGE_LEASE_MS + 1000));
    cluster.kill_dcd(2);
    cluster.start_dcd(2);
    cluster.start_dcsched();
    cluster.wait_for_all_jobs(2, DEADLINE);
    let found = (accounted_state(&cluster, "script"), read(&cluster, "tasks"));
    assert_eq!(found, (("completed".to_owned(), 0), "n2\nn3\n".to_owned()));
}

/// The third scheduler cannot know whether the second one has started the task, so it must not start it again.
#[test]
fn a_launch_in_doubt_after_two_restarts_requeues_its_script() {
    let Some((state, out)) = lose_launch_in_long_outage(true) else { return };
    assert_eq!(state, ("completed".to_owned(), 1), "{out}");
    assert!(out.contains("step has lost n3"), "{out}");
}

#[test]
fn the_lost_launch_of_an_mpi_job_is_repeated_after_a_restart() {
    const OPTIONS: [&str; 4] = ["-n 2 --bind map_cpu:$CPU", "-n 2", "-n 2-6", "-n 2 --mem 1M"];
    let spec = ClusterSpec::new(3, 4).lease_ms(60_000);
    let Some(mut cluster) = TestCluster::start("a lost launch of dcrun", spec) else { return };
    let rank = script(&cluster, "rank", "echo $(hostname) $DC_ATTEMPT >>ranks");
    let cpus = cluster.command(0, "dcrun").args("-q -w n3 printenv DC_CPUS").run().assert_status(0).stdout;
    let cpu = cpus.split([',', '-', '\n']).next().unwrap().to_owned();
    cluster.dcd(2).signal(Signal::SIGSTOP);
    for options in OPTIONS {
        let options = options.replace("$CPU", &cpu);
        let arguments = format!("--detach --mpi=native -N 2 --ppn 1 -x n1 {options} sh {rank}");
        cluster.command(0, "dcrun").args(&arguments).run().assert_status(0);
    }
    until("the ranks on n2", || (read(&cluster, "ranks").lines().count() == OPTIONS.len()).then_some(()));
    // A submission is answered when all earlier records are on disk, and so the launches.
    submit(&cluster, "other", "-w n1", "true");
    cluster.kill_dcsched();
    cluster.kill_dcd(2);
    cluster.start_dcsched();
    cluster.start_dcd(2);
    let failed = cluster.wait_for_all_jobs(OPTIONS.len() + 2, DEADLINE);
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(read(&cluster, "ranks"), "n2 1\n".repeat(OPTIONS.len()) + &"n3 1\n".repeat(OPTIONS.len()));
}

#[test]
fn dcrun_steps_continue_on_remaining_nodes() {
    let Some(cluster) = TestCluster::start("dcrun -N on a lost node", ClusterSpec::new(3, 2).lease_ms(2500))
    else {
        return;
    };
    let waits = "sh -c 'echo >>plain.begun; until [ -e go ]; do sleep 0.1; done'";
    submit(&cluster, "plain", "-N 2 -n 2 -x n1", &format!("dcrun -N 2 {waits}; dcrun -N 2 echo later"));
    until("the ranks", || (read(&cluster, "plain.begun").len() == 2).then_some(()));
    cluster.host(2).power_off();
    touch(&cluster, "go");
    cluster.wait_for_all_jobs(1, DEADLINE);
    assert_eq!(accounted_state(&cluster, "plain"), ("completed".to_owned(), 0));
    assert_eq!(read(&cluster, "plain.0.out").matches("later\n").count(), 2);
}

#[test]
fn a_script_that_is_stopped_for_a_lost_node_gets_no_other() {
    let Some(mut cluster) = TestCluster::start("no replacement", ClusterSpec::new(3, 2).lease_ms(2000))
    else {
        return;
    };
    cluster.command(0, "dcctl").args("drain n1").run().assert_status(0);
    let script = "set +e; trap 'sleep 1; exit' TERM; srun sh -c 'echo >>begun; sleep 600' & sleep 600 & wait";
    submit(&cluster, "stopped", "--no-requeue -N 2 -n 2", script);
    until("the step", || (read(&cluster, "begun").len() == 2).then_some(()));
    cluster.command(0, "dcctl").args("resume n1").run().assert_status(0);
    cluster.kill_dcd(2);
    cluster.kill_starters(2);
    cluster.wait_for_all_jobs(1, DEADLINE);
    let listed = cluster.command(0, "dcacct").args("-nP -j 1 -o state,nodelist").run().assert_status(0);
    let row = listed.stdout.lines().next().unwrap_or_default();
    assert!(["node-failed|n2,n3", "node-failed|n3,n2"].contains(&row), "{row}");
}

#[test]
fn a_lost_node_requeues_the_script_of_an_srun_or_mpirun() {
    let Some(mut cluster) =
        TestCluster::start("steps on a lost node", ClusterSpec::new(3, 16).lease_ms(4000))
    else {
        return;
    };
    let task = format!(
        "sh -c 'echo >>$SLURM_JOB_NAME.begun; until [ -e go ]; do sleep 0.1; done; echo {TASK} >>$SLURM_JOB_NAME.done'"
    );
    let (srun, pause) =
        (format!("srun {task}"), "echo >>$SLURM_JOB_NAME.begun; echo >>$SLURM_JOB_NAME.begun");
    let waits = "until [ -e go ]; do sleep 0.1; done";
    // The name, the options, the script; the state, the reruns, the tasks that finish, and the script's last line.
    let jobs = [
        ("srun", "", srun.clone(), "completed", 1, "0 1", "status 0"),
        ("array", "-a 0", srun.clone(), "completed", 1, "0 1", "status 0"),
        ("mpich", "", format!("{} {task}", MPIRUNS[0]), "completed", 1, "0 1", "status 0"),
        ("openmpi", "", format!("{} {task}", MPIRUNS[1]), "completed", 1, "0 1", "status 0"),
        ("later", "", format!("{pause}; {waits}; {srun}"), "completed", 1, "0 1", "status 0"),
        ("no-step", "", format!("{pause}; {waits}"), "completed", 0, "", "status 0"),
        ("no-requeue", "--no-requeue", srun.clone(), "node-failed", 0, "", ""),
        ("no-kill", "--no-kill", srun.clone(), "completed", 0, "", "status 137"),
        ("shrunk", "-k", format!("{pause}; {waits}; srun -n 1 {task}"), "completed", 0, "0", "status 0"),
        ("survivors", "-k", format!("srun -k {task}"), "completed", 0, "0", "status 1"),
    ];
    cluster.command(0, "dcctl").args("drain n1").run().assert_status(0);
    for (name, options, text, ..) in &jobs {
        submit(&cluster, name, &format!("{options} -N 2 -n 2"), &format!("set +e; {text}; echo status $?"));
    }
    for (name, ..) in &jobs {
        until(name, || (read(&cluster, &format!("{name}.begun")).len() == 2).then_some(()));
    }
    // The node's processes die before its network does, so mpirun notices at once.
    cluster.kill_dcd(2);
    cluster.kill_starters(2);
    cluster.host(2).kill_named("sh");
    cluster.wait_for_node_state(&[2], "lost");
    cluster.command(0, "dcctl").args("resume n1").run().assert_status(0);
    for name in ["srun", "array", "mpich", "openmpi"] {
        until(name, || (read(&cluster, &format!("{name}.begun")).len() == 4).then_some(()));
    }
    cluster.start_dcd(2);
    cluster.wait_until_up(&[2]);
    touch(&cluster, "go");
    cluster.wait_for_all_jobs(jobs.len(), DEADLINE);

    for (name, _, _, state, reruns, done, last) in jobs {
        let out = read(&cluster, &format!("{name}.0.out"));
        let mut finished: Vec<_> =
            read(&cluster, &format!("{name}.done")).lines().map(str::to_owned).collect();
        finished.sort();
        let said = out.lines().rfind(|line| line.starts_with("status")).unwrap_or_default();
        let found = (accounted_state(&cluster, name), finished.join(" "), said);
        assert_eq!(found, ((state.to_owned(), reruns), done.to_owned(), last), "{name}: {out}");
        let is_stopped = out.contains("is stopped: an srun step has lost n3");
        assert!(is_stopped || !["srun", "no-requeue"].contains(&name), "{name}: {out}");
        // A step that cannot start fails at once, and its script may end before the signal arrives.
        assert!(name != "later" || is_stopped || out.contains("a node of its script has failed"), "{out}");
        assert!(name != "survivors" || out.contains("srun: error: Node failure on n3\n"), "{out}");
    }
    cluster.assert_clean_shutdown();
}
