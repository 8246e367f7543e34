//! dc and a real Slurm, on hosts of one machine. Tests that wait for leases and time limits are run by tools/trust.

use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{TestDir, linked_fixture, mpi_fixture, until};
use nix::sys::signal::Signal;
use std::time::{SystemTime, UNIX_EPOCH};

/// sbatch arguments for a self-resuming job, with a rank on each of three nodes.
const CHAIN: &str = "-N3 --ntasks-per-node=1 $SOURCE/contrib/slurm/chain.sbatch";
/// sbatch option that leaves only the checkpoints which dc requests.
const RARE_CHECKPOINTS: &str = "--export=ALL,DC_CHECKPOINT_INTERVAL=3600";

fn start(what: &str, by: SlurmProctrack, nodes: usize) -> Option<SlurmCluster> {
    let slurm = SlurmCluster::start(what, by, nodes, "")?;
    slurm.run(&format!("cp {} kernel; touch notes", linked_fixture("saver").display()));
    Some(slurm)
}

fn in_both_setups(what: &str, nodes: usize, test: impl Fn(&SlurmCluster, SlurmProctrack)) {
    for by in [SlurmProctrack::Parents, SlurmProctrack::Cgroups] {
        let Some(slurm) = start(what, by, nodes) else { return };
        println!("{by:?}");
        test(&slurm, by);
        slurm.assert_clean();
    }
    println!("trust: {what}: 2 set-ups of Slurm");
}

/// Returns what follows `word` in each line that starts with it, sorted.
fn values_after(word: &str, said: &str) -> String {
    let mut rests: Vec<&str> =
        said.lines().filter_map(|line| Some(line.strip_prefix(word)?.trim())).collect();
    rests.sort_unstable();
    rests.join(",")
}

fn wait_for_logged(slurm: &SlurmCluster, word: &str, subtasks: usize) {
    slurm.retry_until_ok(&format!(
        "test $(grep ^{word} notes | cut -d' ' -f2 | sort -u | wc -l) = {subtasks}"
    ));
}

fn logged_count(slurm: &SlurmCluster, word: &str) -> usize {
    slurm.run("cat notes").lines().filter(|line| line.starts_with(word)).count()
}

/// Lets a requeued job run to its end at once; Slurm would wait for two minutes.
fn finish_requeued(slurm: &SlurmCluster, job: &str) -> String {
    slurm.retry_until_ok(&format!("squeue -h -j {job} -t PD | grep -q ."));
    // Slurm refuses a launch in the second in which it has revoked the last one.
    slurm.run(&format!("touch go; scontrol update JobId={job} StartTime=now+2"));
    slurm.retry_until_ok(&format!(
        "scontrol update PartitionName=all State=UP; ! squeue -h -j {job} -t PD | grep -q ."
    ));
    slurm.wait_for_output(job)
}

#[test]
fn dcrun_uses_exactly_its_allocation() {
    in_both_setups("dcrun in an allocation", 3, |slurm, _| {
        slurm.write_script("where", "echo $1 $(hostname)=$SLURMD_NODENAME");
        slurm.write_script(
            "job",
            "dcrun -N 3 ./where on & dcrun -N 3 ./where too; wait\n\
             dcinfo -h -o name,cores,memory | xargs -L1 echo has\n\
             squeue -hs -o 'step %j'\n\
             dcrun -n 1 --local ./where here\n\
             srun --overlap -n 2 -N 2 dcrun -n 1 ./where task",
        );
        let said = slurm.wait_for_output(&slurm.submit("-N3 -n5 --mem-per-cpu=300 job"));
        let all = "n2=n2,n3=n3,n4=n4";
        let expected = [all, all, "n2 0/2 600.0M,n3 0/2 600.0M,n4 0/1 300.0M", "batch,dc", "n2=n2"];
        assert_eq!(
            ["on", "too", "has", "step", "here"].map(|word| values_after(word, &said)),
            expected,
            "{said}"
        );
        assert_eq!(values_after("task", &said).split(',').count(), 2, "{said}");
        assert_eq!(said.lines().filter(|line| !line.starts_with("dcrun: job ")).count(), 14, "{said}");

        assert_eq!(values_after("on", &slurm.run("salloc -Q -N3 dcrun -N 3 ./where on")), all);
        slurm.write_script("shell", "test ! -t 0 || dcrun -N 3 ./where on >pty.out; exit $?");
        assert_eq!(
            values_after(
                "on",
                &slurm.run("script -qec 'srun -Q -N3 --pty ./shell' /dev/null >&2; cat pty.out")
            ),
            all
        );
    });
}

#[test]
fn finished_step_is_skipped_after_a_requeue_on_another_node() {
    let Some(slurm) = start("--skip-if-done in a requeued job", SlurmProctrack::Parents, 2) else { return };
    slurm.write_script(
        "job",
        "dcrun --skip-if-done -n 1 sh -c 'echo prepared >>notes'\n\
         dcrun --skip-if-done -n 1 sh -c 'echo waits >>notes; until [ -e go ]; do sleep 0.1; done'",
    );
    let job = slurm.submit("-N1 --requeue -x n3 job");
    slurm.retry_until_ok("grep -q waits notes");
    slurm.run(&format!("scontrol requeue {job}"));
    slurm.retry_until_ok(&format!("scontrol update JobId={job} ExcNodeList=n2"));
    let said = finish_requeued(&slurm, &job);
    assert!(said.contains("this step is skipped"), "{said}");
    assert_eq!([logged_count(&slurm, "prepared"), logged_count(&slurm, "waits")], [1, 2]);

    slurm.wait_for_output(&slurm.submit("-N1 job"));
    assert_eq!(logged_count(&slurm, "prepared"), 2);
}

/// Nodes with two GPUs each, and a task prolog that gives each node a value of its own.
fn with_gpus_and_prolog() -> Option<SlurmCluster> {
    let more = "GresTypes=gpu\nNodeName=DEFAULT Gres=gpu:2\nTaskProlog=%d/prolog";
    let files = [
        ("gres.conf", "Name=gpu File=/dev/null\nName=gpu File=/dev/zero\n"),
        ("prolog", "#!/bin/sh\necho export SLINGSHOT_SVC_IDS=of-$SLURMD_NODENAME\n"),
    ];
    SlurmCluster::start_with("what a header asks for", SlurmProctrack::Parents, 3, more, &files)
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn dcrun_uses_what_the_header_asks_for_or_says_why_not() {
    let Some(slurm) = with_gpus_and_prolog() else { return };
    let said = |header: &str, script: &str| {
        // Slurm would choose other nodes while the job before is completing.
        slurm.retry_until_ok("test -z \"$(squeue -h)\"");
        let ended = slurm.sh(&format!("salloc -Q {header} bash -c '{script}' 2>&1")).run();
        (ended.stdout, ended.code)
    };
    let cores = "dcinfo -h -o name,cores | xargs";
    // Each of these variables would give dc's step one core per node, or the socket a path that is too long or
    // inaccessible.
    let strange =
        "export SLURM_EXACT=1 SRUN_CPUS_PER_TASK=1 HOME=/dev/null/x XDG_STATE_HOME= TMPDIR=/dev/null";
    assert_eq!(said("-N2 -n4", &format!("{strange}; {cores}")).0, "n2 0/2 n3 0/2\n");
    assert_eq!(said("-N1 -n1 : -N2 -n4", cores).0, "n2 0/1 n3 0/2 n4 0/2\n");

    slurm.write_script("card", "echo card $(hostname) $SLINGSHOT_SVC_IDS $CUDA_VISIBLE_DEVICES");
    for (header, cards) in [("-n3 --gpus-per-task=1", 3), ("--gpus=4 --ntasks-per-gpu=1", 4)] {
        let (out, _) = said(&format!("-N2 -w n2,n3 {header}"), "dcrun -N 2 ./card");
        let cards_seen = out.lines().map(|line| line.split(',').count()).sum::<usize>();
        assert!(
            cards_seen == cards && out.contains("card n3 of-n3 0") && !out.contains("dcrun"),
            "{header}: {out}"
        );
    }

    let script = "dcrun -n 2 true; dcrun -n 2 -c 2 true; dcqueue -h; dcrun --detach -n 1 true";
    let (out, status) = said("-n2 -c2", script);
    assert_eq!((out.matches("cores stay idle").count(), status), (1, 125), "{out}");
    assert!(
        out.contains("2 of the allocation's 4 cores stay idle") && out.contains("--detach: the job"),
        "{out}"
    );

    // A node on which dcd fails is left out and named; without any, nothing runs on the login host.
    slurm.run("mkdir bin; echo 'test $SLURMD_NODENAME != \"$BAD\" || echo export HWLOC_XMLFILE=/none' >>slurm/prolog");
    let (out, status) = said("-N2", "BAD=n3 dcrun -n 2 hostname");
    assert!(
        status == 0 && out.contains("only 1 of the allocation's 2 nodes") && out.contains("n3: HWLOC"),
        "{out}"
    );
    // Slurm 24.11 and later take the step's policy from this variable. Ranks keep the user's value.
    slurm.write_script("bin/srun", "echo $SLURM_OOM_KILL_STEP >$0.policy; PATH=${PATH#*:}; exec srun \"$@\"");
    let script = "SLURM_OOM_KILL_STEP=1 PATH=$PWD/bin:$PATH dcrun -q -n 1 printenv SLURM_OOM_KILL_STEP";
    assert_eq!(said("-N2", &format!("{script}; cat bin/srun.policy")).0, "1\n0\n");
    slurm.write_script("bin/srun", "echo srun: error: closed >&2; exit 1");
    let (out, status) = said("-N2", "PATH=$PWD/bin:$PATH dcrun -n 1 echo ran");
    assert!(
        status == 125 && out.contains("srun: error: closed; --local") && out.lines().count() == 1,
        "{out}"
    );
    slurm.assert_clean();
}

#[test]
fn signals_of_the_step_reach_each_rank_once() {
    in_both_setups("signals of the step", 2, |slurm, _| {
        let traps =
            "for s in USR1 USR2; do trap \"echo $s >>notes\" $s; done; trap 'echo TERM >>notes; exit' TERM";
        slurm.write_script(
            "catch",
            &format!("{traps}; echo began >>notes; while :; do sleep 0.1; done 2>/dev/null"),
        );
        slurm.write_script(
            "job",
            "dcrun -N 2 ./catch; echo status $?; $DC_SLURM | head -n 1 >socket; dcrun -N 2 hostname",
        );
        let job = slurm.submit("-N2 job");
        for (word, signal) in [("began", "USR1"), ("USR1", "USR2"), ("USR2", "TERM")] {
            slurm.retry_until_ok(&format!("test $(grep -c {word} notes) -ge 2"));
            slurm.run(&format!("scancel -s {signal} {job}.0"));
        }
        let said = slurm.wait_for_output(&job);
        assert_eq!(["began", "USR1", "USR2", "TERM"].map(|word| logged_count(slurm, word)), [2; 4], "{said}");
        assert_eq!(
            (values_after("status", &said).as_str(), values_after("n", &said).as_str()),
            ("143", "2,3"),
            "{said}"
        );
        slurm.retry_until_ok("test ! -e $(dirname $(cat socket))");
    });
}

#[test]
#[ignore = "tools/trust"]
fn a_preempted_job_saves_in_its_grace_time_and_is_requeued() {
    // The grace time is longer than a scheduler without nodes keeps running.
    let partitions = "PreemptType=preempt/partition_prio\nPreemptMode=REQUEUE\n\
                      PartitionName=low Nodes=ALL PriorityTier=0 GraceTime=35";
    for by in [SlurmProctrack::Parents, SlurmProctrack::Cgroups] {
        let Some(slurm) = SlurmCluster::start("preemption", by, 3, partitions) else { return };
        slurm.run(&format!("cp {} kernel; touch notes", linked_fixture("saver").display()));
        let job = slurm.submit(&format!("-p low {RARE_CHECKPOINTS},CATCH=1 {CHAIN}"));
        wait_for_logged(&slurm, "began", 3);
        let urgent = slurm.submit("-N3 -n6 --wrap true");
        wait_for_logged(&slurm, "terminated", 3);
        assert_eq!(
            slurm.run(&format!("squeue -h -j {job} -o %T; squeue -hs -o %j | sort | xargs")),
            "RUNNING\nbatch dc\n"
        );
        slurm.wait_for_output(&urgent);
        let said = finish_requeued(&slurm, &job);
        assert_eq!((logged_count(&slurm, "began"), logged_count(&slurm, "resumed")), (3, 3), "{said}");
        slurm.assert_clean();
    }
    println!("trust: preemption: 2 set-ups of Slurm");
}

#[test]
fn ranks_of_open_mpi_save_at_scancel() {
    let Some(kernel) = mpi_fixture("mpi_saves", "mpicc.openmpi") else { return };
    let Some(slurm) = start("Open MPI at scancel", SlurmProctrack::Parents, 2) else { return };
    let job = slurm.submit(&format!("-N2 --wrap 'exec dcrun -n 2 {}'", kernel.display()));
    wait_for_logged(&slurm, "began", 2);
    slurm.run(&format!("scancel {job}"));
    let (_, said) = slurm.wait_for_job(&job);
    assert_eq!(logged_count(&slurm, "saved"), 2, "{said}");
    slurm.assert_clean();
}

/// Runs the scripts of contrib/slurm unchanged, except for fewer and smaller nodes.
fn run_contrib_scripts(by: SlurmProctrack) {
    let Some(slurm) = start("the scripts of contrib/slurm", by, 3) else { return };
    let submit = |options: &str, script: &str| {
        slurm.submit(&format!("-N3 --ntasks-per-node=2 {options} $SOURCE/contrib/slurm/{script}.sbatch"))
    };
    let runs = |options: &str, script: &str| slurm.wait_for_output(&submit(options, script));
    slurm.write_script("kernel", "echo ran x$*");
    assert_eq!(runs("", "steps"), "ran x\n".repeat(6));
    let again = runs("", "steps");
    assert!(again.contains("succeeded already") && again.lines().count() == 1, "{again}");
    assert_eq!(runs("--array=7", "array"), "ran x7\n".repeat(6));
    if let Some(kernel) = mpi_fixture("mpi_ring", "mpicc.mpich") {
        slurm.run(&format!("cp {} mpi-kernel", kernel.display()));
        let said = runs("", "mpi");
        assert!(said.contains(" of 6"), "{said}");
    }
    assert_eq!(runs("", "daily"), "ran x\n".repeat(6));
    assert_eq!(slurm.run("squeue -h -o %j"), "forecast\n");

    let index = linked_fixture("index");
    slurm.run(&format!(
        "cp {} kernel; cp $SOURCE/examples/ocean/sea-mask-1deg.pbm sea-mask.pbm",
        index.display()
    ));
    runs("", "dcrun");
    slurm.run("dcrun -n 1 --domain sea-mask.pbm --merge grid:one.npy ./kernel && cmp one.npy sst.npy");
    slurm.assert_clean();
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn contrib_slurm_scripts_run() {
    run_contrib_scripts(SlurmProctrack::Cgroups);
}

#[test]
#[ignore = "tools/trust"]
fn contrib_slurm_scripts_run_unconfined() {
    run_contrib_scripts(SlurmProctrack::Parents);
}

#[test]
fn ranks_checkpoint_at_scancel_and_next_job_resumes() {
    in_both_setups("scancel", 3, |slurm, _| {
        for (nodes, chain) in [(3, CHAIN.to_owned()), (1, CHAIN.replace("-N3", "-N1"))] {
            let job = slurm.submit(&format!("{RARE_CHECKPOINTS},CATCH=1 {chain}"));
            wait_for_logged(slurm, "began", nodes);
            slurm.run(&format!("scancel {job}"));
            let (state, said) = slurm.wait_for_job(&job);
            assert_eq!(state, "CANCELLED 143", "{said}");
            assert!(logged_count(slurm, "terminated") >= nodes && !said.contains("attempt"), "{said}");
            slurm.run("touch go; : >notes");
            let next = slurm.submit(&chain);
            slurm.wait_for_output(&next);
            assert_eq!(slurm.run("cut -d' ' -f1,5 notes"), format!("resumed {next}\n").repeat(nodes));
            slurm.run("test ! -e ocean.job && rm go && : >notes");
        }
    });
}

fn requeue_by(slurm: &SlurmCluster, command: &str) {
    let job = slurm.submit(&format!("{RARE_CHECKPOINTS},CATCH=1 {CHAIN}"));
    wait_for_logged(slurm, "began", 3);
    slurm.run(&format!("{command} {job}"));
    let said = finish_requeued(slurm, &job);
    assert!(logged_count(slurm, "began") == 3 && logged_count(slurm, "resumed") >= 3, "{said}");
    slurm.run("test ! -e ocean.job && rm go && : >notes");
}

#[test]
fn a_warned_job_is_requeued() {
    let Some(slurm) = start("requeue", SlurmProctrack::Parents, 3) else { return };
    requeue_by(&slurm, "scancel --batch -s USR1");
    slurm.assert_clean();
}

#[test]
#[ignore = "tools/trust"]
fn requeued_slurm_job_resumes() {
    in_both_setups("requeue", 3, |slurm, _| {
        requeue_by(slurm, "scancel --batch -s USR1");
        requeue_by(slurm, "scontrol requeue");
    });
}

#[test]
#[ignore = "tools/trust"]
fn a_suspension_outlasts_the_lease() {
    in_both_setups("suspend", 3, |slurm, _| {
        let job = slurm.submit(CHAIN);
        wait_for_logged(slurm, "saved", 3);
        // Slurm stops processes 2 s after its warning; the lease is 15 s.
        slurm.run(&format!(
            "scontrol suspend {job}; sleep 5; : >notes; sleep 20; test ! -s notes && scontrol resume {job}"
        ));
        slurm.retry_until_ok("test $(grep -c ^saved notes) -gt 75");
        slurm.run("touch go");
        let said = slurm.wait_for_output(&job);
        assert_eq!((logged_count(slurm, "began"), logged_count(slurm, "resumed")), (0, 0), "{said}");
    });
}

/// Switches a node off, and spares the test the minutes in which Slurm notices that.
fn lose_node(slurm: &SlurmCluster, node: usize) {
    slurm.net.host(node - 1).power_off();
    slurm.run(&format!("scontrol update NodeName=n{node} State=DOWN Reason=off"));
}

#[test]
#[ignore = "tools/trust"]
fn the_work_of_a_lost_node_goes_to_the_others() {
    in_both_setups("a lost node", 3, |slurm, _| {
        // The second dcrun has to start daemons on fewer nodes than its variables name.
        slurm.write_script(
            "job",
            "set -e; dcrun --continue ocean.job -n 3 ./kernel; $DC_SLURM end; exec dcrun -N 2 hostname",
        );
        let job = slurm.submit("-N3 --no-kill job");
        wait_for_logged(slurm, "saved", 3);
        lose_node(slurm, 4);
        slurm.run("touch go");
        let said = slurm.wait_for_output(&job);
        assert!(said.contains("n4, which is lost") && values_after("n", &said) == "2,3", "{said}");
        assert_eq!((logged_count(slurm, "began"), logged_count(slurm, "resumed")), (3, 1), "{said}");
    });
}

#[test]
#[ignore = "tools/trust"]
fn checkpoints_outlive_a_node_without_any_option() {
    let Some(slurm) = start("copies in an allocation", SlurmProctrack::Cgroups, 3) else { return };
    slurm.write_script("job", "DC_CHECKPOINT_INTERVAL=0.2 exec dcrun -n 3 ./kernel");
    let job = slurm.submit("-N3 --no-kill job");
    slurm.retry_until_ok("test $(grep -c ^saved notes) -gt 30");
    lose_node(&slurm, 4);
    slurm.run("touch go");
    let said = slurm.wait_for_output(&job);
    assert!(said.contains("goes on from step"), "{said}");
    assert_eq!((logged_count(&slurm, "began"), logged_count(&slurm, "resumed")), (3, 1), "{said}");
    slurm.assert_clean();
}

#[test]
#[ignore = "tools/trust"]
fn a_job_survives_its_batch_host() {
    in_both_setups("a lost batch host", 4, |slurm, _| {
        let job = slurm.submit(CHAIN);
        wait_for_logged(slurm, "saved", 3);
        lose_node(slurm, 2);
        let said = finish_requeued(slurm, &job);
        assert_eq!((logged_count(slurm, "began"), logged_count(slurm, "resumed")), (3, 3), "{said}");
    });
}

#[test]
#[ignore = "tools/trust"]
fn jobs_stop_before_the_time_limit() {
    let Some(slurm) = start("the time limit", SlurmProctrack::Cgroups, 4) else { return };
    // Ranks may compute for 45 s of the minute.
    slurm.write_script(
        "seldom",
        "DC_CHECKPOINT_INTERVAL=3600 exec dcrun --continue seldom.job --requeue -n 2 ./kernel",
    );
    slurm.write_script(
        "often",
        "NOTES=often.notes DC_CHECKPOINT_INTERVAL=25 dcrun --continue often.job -n 2 ./kernel",
    );
    slurm.write_script("never", "exec dcrun --continue never.job -n 2 --commands list");
    slurm.run("yes 'echo began; sleep 25' | head -n 8 >list");
    let [seldom, often, never] =
        ["seldom", "often", "never"].map(|it| slurm.submit(&format!("-N2 -t 1 {it}")));
    let (state, said) = slurm.wait_for_job(&never);
    assert_eq!((state.as_str(), said.matches("began\n").count()), ("FAILED 124", 2), "{said}");
    assert_eq!(slurm.wait_for_job(&often).0, "FAILED 124");
    assert_eq!(slurm.run("grep -c ^saved often.notes"), "2\n");
    let said = finish_requeued(&slurm, &seldom);
    assert_eq!((logged_count(&slurm, "began"), logged_count(&slurm, "resumed")), (2, 2), "{said}");
    println!("trust: the time limit: 3 jobs");
}

#[test]
#[ignore = "tools/trust"]
fn idle_daemons_end_and_start_again() {
    let Some(slurm) = start("idle daemons", SlurmProctrack::Cgroups, 2) else { return };
    slurm.write_script("job", "dcrun -N 2 hostname; while squeue -hs -o %j | grep -qx dc; do sleep 1; done; exec dcrun -N 2 hostname");
    assert_eq!(values_after("n", &slurm.wait_for_output(&slurm.submit("-N2 job"))), "2,2,3,3");
    slurm.assert_clean();
}

#[test]
#[ignore = "tools/trust"]
fn ranks_checkpoint_before_slurm_end_time() {
    let test_dir = TestDir::new();
    let end_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 16;
    let dcrun = || test_dir.dcrun("--continue job -n 1").arg(linked_fixture("saver")).env("NOTES", "notes");
    let stopped =
        dcrun().env("SLURM_JOB_END_TIME", end_s.to_string()).env("DC_CHECKPOINT_INTERVAL", "3600").run();
    stopped.assert_status(124).assert_stderr(&["no more work fits"]);
    std::fs::write(test_dir.path("go"), "").unwrap();
    dcrun().run().assert_status(0);
    assert!(std::fs::read_to_string(test_dir.path("notes")).unwrap().contains("resumed"));
}

#[test]
fn warning_checkpoints_ranks_without_signal_handler() {
    let test_dir = TestDir::new();
    let has_noted =
        |word| std::fs::read_to_string(test_dir.path("notes")).is_ok_and(|notes| notes.contains(word));
    let dcrun = test_dir.dcrun("--continue job --requeue -n 1").arg(linked_fixture("saver"));
    let running = dcrun.env("NOTES", "notes").env("DC_CHECKPOINT_INTERVAL", "3600").start();
    until("the kernel", || has_noted("began").then_some(()));
    running.signal(Signal::SIGUSR1);
    running.finish().assert_status(143);
    std::fs::write(test_dir.path("go"), "").unwrap();
    test_dir.dcrun("--resume job").run().assert_status(0);
    assert!(has_noted("resumed"));
}

const PROVIDERS: &str = r#"
[scheduler]
listen = "n1:7700"
lease = "3s"
[[provider]]
name = "wrong"
options = ["--partition=none"]
nodes_max = 1
[[provider]]
kind = "slurm"
cores = 2
memory = "600M"
nodes_max = 2
wait = "0s"
idle = "2s"
poll = "1s"
options = ["--output=%j.out"]
"#;

fn borrow_nodes(by: SlurmProctrack) {
    let Some(slurm) = start("nodes on demand", by, 2) else { return };
    slurm.run(&format!("mkdir -p .config/dc; echo '{PROVIDERS}' >.config/dc/dc.toml; dcsched init"));
    let scheduler = || {
        let started = slurm.sh("exec dcsched run 2>>dcsched.out").start();
        slurm.retry_until_ok("dcctl ping");
        started
    };
    let first = scheduler();
    assert_eq!(slurm.run("dcinfo -h -t on-demand -o name | xargs"), "slurm+1 slurm+2 wrong+1\n");
    slurm.retry_until_ok("dcctl explain wrong | grep -i 'pauses.*invalid partition'");
    slurm.run("dcrun --detach -t 2h -n 1 true 2>&1 | grep 'no provider can serve it: its nodes end before'");

    slurm.run("scontrol update PartitionName=all State=DOWN");
    let dcrun = slurm.sh("dcrun -N 2 -c 2 --result stdout --merge concat:hosts hostname").start();
    slurm.retry_until_ok("dcinfo -t requested -o reason | grep 'Slurm job'");
    first.kill();
    let second = scheduler();
    slurm.run("scontrol update PartitionName=all State=UP");
    let _ = dcrun.finish().assert_status(0);
    assert_eq!(slurm.run("sort hosts"), "n2\nn3\n");
    slurm.retry_until_ok("! { dcinfo; dcsched peers; } | grep slurm-j");
    slurm.retry_until_ok("test \"$(squeue -h -t all -O State,Requeue | xargs)\" = 'CANCELLED 0'");
    second.kill();
    slurm.assert_clean();
}

#[test]
fn nodes_are_borrowed_and_given_back() {
    borrow_nodes(SlurmProctrack::Cgroups);
}

#[test]
#[ignore = "tools/trust"]
fn unconfined_nodes_are_borrowed_and_given_back() {
    borrow_nodes(SlurmProctrack::Parents);
}
