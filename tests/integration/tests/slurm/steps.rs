//! srun, salloc and the environment of scripts, on two nodes with two cores each. `from_slurm` compares more with a real Slurm.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{built_path, until, workspace_root};
use std::fs;
use std::process::Command;

/// `after FILE` waits for a file; `got COMMAND` prints sorted output, and the status.
const FUNCTIONS: &str = r#"
after() { until [ -e "$1" ]; do sleep 0.05; done; }
got() { "$@" 2>&1 | sort; echo "[${PIPESTATUS[0]}]"; }
export -f after got
exec 2>&1
"#;

/// Writes `job` into a file of that name, runs bash commands with Slurm's commands in `PATH`, and returns their output.
fn run_in_login_shell(cluster: &OneHostCluster, job: &str, commands: &str) -> String {
    let mut links = Command::new(workspace_root().join("tools/slurm-links"));
    assert!(links.arg(built_path("dcrun")).arg(cluster.path("bin")).status().unwrap().success());
    fs::write(cluster.path("job"), format!("#!/bin/bash\n{job}")).unwrap();
    let path = format!(
        "{}:{}:/usr/bin:/bin",
        cluster.path("bin").display(),
        built_path("dcrun").parent().unwrap().display()
    );
    let mut bash = Command::new("timeout");
    bash.args(["120", "bash", "-c", &format!("{FUNCTIONS}{commands}")])
        .current_dir(cluster.path(""))
        .env_clear();
    bash.env("PATH", path).env("DC_CONFIG", cluster.path("dc.toml")).env("HOME", cluster.path(""));
    String::from_utf8(bash.output().unwrap().stdout).unwrap()
}

#[track_caller]
fn assert_lines(found: &str, wanted: &str) {
    assert_eq!(found.lines().collect::<Vec<_>>(), wanted.split('|').map(str::trim).collect::<Vec<_>>());
}

#[test]
fn steps_have_slurms_layouts_and_statuses() {
    let job = r#"
        got srun -m cyclic sh -c 'echo $SLURM_PROCID $SLURM_NODEID $SLURM_LOCALID $SLURM_GTIDS $SLURM_STEP_ID'
        got srun -N1 -n2 sh -c '[ $SLURM_PROCID = 0 ] && exit 3; echo goes on' | sed 's/error: [^:]*:/error:/'
        srun -K sh -c '[ $SLURM_PROCID = 0 ] && exit 3; exec sleep 600' 2>/dev/null; echo $?
        srun -N1 -n1 sh -c 'echo once; kill -SEGV $$' 2>/dev/null; echo $?
        srun -N1 -n1 absent 2>/dev/null; echo $?
        got srun -n5 true
        got srun --task-prolog=x true
        srun bash -c 'trap "exit 9" USR1; touch up.$SLURM_PROCID; after never' 2>/dev/null &
        for task in 0 1 2 3; do after up.$task; done
        got srun -I -Q true
        got srun --overlap -N1 -n1 echo beside
        kill -USR1 $!; wait $!; echo $?
    "#;
    assert_lines(
        &run_in_login_shell(&OneHostCluster::start(), job, "sbatch -Q -W -N2 -n4 -o out job; cat out"),
        "0 0 0 0,2 0 | 1 1 0 1,3 0 | 2 0 1 0,2 0 | 3 1 1 1,3 0 | [0]
         | goes on | srun: error: task 0: Exited with exit code 3 | [3] | 143 | once | 139 | 2
         | srun: error: Unable to create step for job 1: More processors requested than permitted | [1]
         | srun: error: --task-prolog is not supported by dc: see dc-srun(1) | [1]
         | srun: error: Unable to create step: Requested nodes are busy | [1] | beside | [0] | 9",
    );
}

#[test]
fn a_step_truncates_its_output_file_only_when_it_starts() {
    let job = r#"
        echo old >log
        srun bash -c 'touch up.$SLURM_PROCID; after go; cat log' >seen &
        for task in 0 1 2 3; do after up.$task; done
        srun -I -Q -o log echo refused 2>/dev/null; cat log
        srun -o log echo new 2>waits &
        until grep -qs retrying waits; do sleep 0.05; done
        touch go; wait; uniq seen; uniq log
    "#;
    let commands = "sbatch -Q -W -N2 -n4 -o out job; cat out";
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), job, commands), "old | old | new");
}

#[test]
fn a_file_named_by_the_step_loses_an_earlier_jobs_output() {
    let commands = "
        for word in first second; do srun -N2 -o out.%s echo $word; done; cat out.0
        touch -d tomorrow out.0; srun -N2 -o out.%s echo third; cat out.0
    ";
    assert_lines(
        &run_in_login_shell(&OneHostCluster::start(), "", commands),
        "second | second | third | third",
    );
}

#[test]
fn a_step_truncates_what_was_written_while_it_waited() {
    let job = r#"
        srun -o log bash -c 'touch up.$SLURM_PROCID; after go; echo first' &
        for task in 0 1 2 3; do after up.$task; done
        srun -o log echo second 2>waits &
        until grep -qs retrying waits; do sleep 0.05; done
        touch go; wait; cat log
    "#;
    let commands = "sbatch -Q -W -N2 -n4 -o out job; cat out";
    assert_lines(
        &run_in_login_shell(&OneHostCluster::start(), job, commands),
        "second | second | second | second",
    );
}

#[test]
fn an_array_truncates_a_shared_file_once() {
    let commands = r#"
        for word in first second; do sbatch -Q -W -a 1-9 -o all --wrap "echo $word"; done
        wc -l <all; uniq all
    "#;
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), "", commands), "9 | second");
}

#[test]
fn dcmpiexec_follows_the_tasks_of_its_script() {
    let cluster = OneHostCluster::start();
    let job = r#"
        show='echo $PMI_RANK$(echo $DC_NODELIST | cut -d, -f$((DC_NODEID + 1)))'
        nodes() { dcmpiexec "$@" sh -c "$show" 2>&1 | sort | xargs; }
        nodes; nodes -n 3 --map-by node; nodes -ppn 2; nodes --host n2:2,n1; nodes -n 5; nodes -H n3
        nodes -n 1 -H n2 sh -c "$show" : -n 1
        printf 'n2\nn1\n' >hosts; DC_AGENT=false nodes -machinefile hosts
    "#;
    assert_lines(
        &run_in_login_shell(&cluster, job, "sbatch -Q -W -N2 -n2 -o out job; cat out"),
        "0n1 1n2 | 0n1 1n2 2n1 | 0n1 1n1 2n2 3n2 | 0n2 1n2 2n1 | 0n1 1n1 2n1 3n2 4n2
         | dcrun: --host n3: the job has no such node in service; dcinfo lists the nodes
         | 0n2 1n1 | 0n2 1n1",
    );
}

#[test]
fn dcmpiexec_goes_through_the_configured_scheduler() {
    let cluster = OneHostCluster::start();
    let commands = "export DC_AGENT=false; dcmpiexec -H n2 printenv DC_NODELIST
        dcmpiexec -n 5 --nooversubscribe true 2>&1; dcmpiexec -npernode 1 true 2>&1; true";
    assert_lines(
        &run_in_login_shell(&cluster, "", commands),
        "n2 | dcrun: --nooversubscribe: the ranks need 5 cores, and the nodes have 4: lower -n
         | dcrun: a number of ranks for each node needs the nodes: give -n, --nodes, -w or --host",
    );
}

#[test]
fn scripts_get_the_whole_environment_and_no_stale_variables() {
    let cluster = OneHostCluster::start();
    let job = r#"
        export OMP_NUM_THREADS=7 OMP_PLACES=cores OMP_PROC_BIND=true
        got srun -N1 -n1 bash -c 'got printenv a.b OMP_NUM_THREADS'
        got dcrun -q printenv OMP_NUM_THREADS
        scontrol show hostnames $DC_JOB_NODELIST | wc -l
        (unset DC_ALLOCATION; dcrun -q echo no daemons of a Slurm allocation)
        srun -N1 -n1 -J step sbatch -Q -W -o inner --wrap 'echo $SLURM_NNODES ${SLURM_NTASKS-no} ${SLURM_STEP_ID-no} ${SLURM_CPUS_PER_TASK-no}'
        cat inner
    "#;
    // dcbatch finds no srun on its PATH.
    let commands = "PATH=${PATH#*:} env a.b=c dcbatch -W -N2 -c1 -o out job >/dev/null; cat out";
    assert_lines(
        &run_in_login_shell(&cluster, job, commands),
        "7 | [0] | c | [0] | 7 | [0] | 2 | no daemons of a Slurm allocation | 1 no no no",
    );
    let real = "mkdir real; printf '#!/bin/sh\\necho real $*' >real/srun; chmod +x real/srun";
    let in_real_job = format!("{real}; SLURM_JOB_ID=5 PATH=$PWD/bin:$PWD/real srun -n2 x");
    assert_lines(&run_in_login_shell(&cluster, "", &in_real_job), "real -n2 x");
}

#[test]
fn steps_share_task_cores_survive_scheduler_and_end_with_task() {
    let mut cluster = OneHostCluster::start();
    let job = r#"
        hold() { srun -Q "$@" bash -c 'touch up.$SLURM_STEP_ID; after go; echo $SLURM_JOB_ID' & }
        hold -n2 -o 'step.%A_%a.%s'; after up.0
        hold -n1 --overlap -o 'step.%j'; after up.1
        after restarted; srun -Q -I true 2>/dev/null; echo $?
        touch go; wait
        srun -n1 sh -c 'echo $$ >pid.new; mv pid.new pid; trap "" TERM; exec sleep 600' & after pid
        kill -9 $!
    "#;
    run_in_login_shell(&cluster, job, "sbatch -a 7 -n2 -o 'out.%j' job; after up.1");
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let commands = "touch restarted; after pid; while kill -0 $(cat pid) 2>/dev/null; do sleep 0.05; done
                    cat step.1_7.0 step.1; grep -v ^srun: out.1 | head -1";
    assert_lines(&run_in_login_shell(&cluster, "", commands), "1 | 1 | 1 | 1");
}

#[test]
fn salloc_and_srun_hold_cores_while_their_commands_run() {
    let cluster = OneHostCluster::start();
    let commands = r#"
        salloc -N2 sh -c 'srun -l printenv SLURM_NODEID | sort; dcrun -q -n $DC_NTASKS echo rank; exit 3'; echo $?
        echo in | got srun -n3 cat
        salloc -Q --no-shell -J held -N2 --exclusive; held=$(squeue -h -n held -o %i)
        got srun --jobid $held -n4 printenv SLURM_JOB_NAME | uniq
        got srun -Q -I true
        got srun --jobid 99 true
        scancel $held; sacct -X -n -P -j 1,4 -o state
    "#;
    assert_lines(
        &run_in_login_shell(&cluster, "", commands),
        "salloc: Granted job allocation 1 | 0: 0 | 1: 1 | rank | rank | salloc: Relinquishing job allocation 1 | 3
         | in | in | in | [0] | held | [0] | srun: error: Unable to allocate resources: Requested nodes are busy | [1]
         | srun: error: Unable to confirm allocation for job 99: Invalid job id specified | [1] | FAILED | COMPLETED",
    );
    until("the end of all jobs", || cluster.json_rows("dcqueue", &[], "jobs").is_empty().then_some(()));
}

#[test]
fn salloc_fails_if_its_end_kills_a_step() {
    let job = "srun sh -c 'touch up; exec sleep 600' 2>/dev/null & after up; rm up; [ -z $1 ] || { kill $!; wait; }";
    let commands = "salloc -Q bash job; echo $?; salloc -Q bash job kill; echo $?; sacct -X -n -P -o state";
    assert_lines(
        &run_in_login_shell(&OneHostCluster::start(), job, commands),
        "salloc: error: the command has ended before a step of job 1, which is killed: end it with wait | 1 | 0 | FAILED
         | COMPLETED",
    );
}

#[test]
fn the_jobs_of_a_killed_srun_and_salloc_are_cancelled() {
    let mut cluster = OneHostCluster::start();
    cluster.kill_dcsched();
    cluster.configure("lease = \"60s\"\nclient_lost = \"3s\"");
    cluster.start_dcsched();
    let commands = r#"
        until [ $(sinfo -h -N -t idle | wc -l) = 2 ]; do sleep 0.05; done
        srun -N2 --exclusive sh -c 'touch up; exec sleep 600' & runs=$!; after up
        salloc -Q true & waits=$!
        until [ "$(squeue -h -t PD)" ]; do sleep 0.05; done
        disown -a; kill -9 $waits $runs
        while [ "$(squeue -h)" ]; do sleep 0.1; done
        sacct -X -n -P -o state
    "#;
    assert_lines(&run_in_login_shell(&cluster, "", commands), "CANCELLED | CANCELLED");
}

/// The signals come at all stages of the submission. Status 137 would mean that one was lost.
#[test]
fn srun_and_salloc_end_at_a_signal_during_their_submission() {
    let commands = r#"
        for command in srun salloc; do
            for ms in 5 10 15 20 30 40 50 70 100 150 200; do
                timeout --foreground -k 40 ${ms}e-3 $command sleep 600 2>/dev/null
                echo $?
            done
        done | sort -u
        while [ "$(squeue -h)" ]; do sleep 0.1; done
    "#;
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), "", commands), "124");
}

#[test]
fn repeated_signals_do_not_keep_salloc_from_releasing_its_allocation() {
    let commands = r#"
        for round in 1 2 3 4 5; do
            salloc -Q sh -c 'touch up; exec sleep 600' 2>/dev/null &
            after up; rm up
            while kill $! 2>/dev/null; do :; done
            timeout 20 sh -c 'while [ "$(squeue -h)" ]; do sleep 0.1; done' || break
        done
        squeue -h | wc -l
    "#;
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), "", commands), "0");
}

#[test]
fn a_step_that_never_ran_names_its_job() {
    let job = r#"
        srun sh -c 'touch up; exec sleep 600' 2>/dev/null & after up
        (srun true 2>said; touch over) &
        until grep -qs retrying said; do sleep 0.05; done
    "#;
    let commands = "salloc -Q bash job 2>/dev/null; after over; grep failed said";
    assert_lines(
        &run_in_login_shell(&OneHostCluster::start(), job, commands),
        "srun: error: the step of job 1 has failed: its allocation 1 has ended",
    );
}

/// A stopped starter is as silent as one in a file system that hangs.
#[test]
fn a_step_that_is_cancelled_under_a_silent_starter_is_no_node_failure() {
    let commands = r#"
        srun sh -c 'echo $PPID >new; mv new starter; exec sleep 600' 2>said &
        after starter; kill -STOP $(cat starter); kill $!; wait
        grep -c 'Node failure' said; sacct -n -P -o state | grep -c NODE_FAIL; squeue -h | wc -l
    "#;
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), "", commands), "0 | 0 | 0");
}

#[test]
fn only_a_program_that_cannot_use_pmix_gets_no_server() {
    let commands = "
        srun printenv PMIX_RANK 2>/dev/null || echo none
        srun printenv PMI_RANK
        srun --mpi=pmix printenv PMIX_RANK
        srun env printenv PMIX_RANK
        srun awk 'BEGIN { print ENVIRON[\"PMIX_RANK\"] }'
        srun --export=ALL,LD_PRELOAD=libm.so.6 printenv PMIX_RANK
        chmod +x job; srun ./job
    ";
    let found = run_in_login_shell(&OneHostCluster::start(), "echo $PMIX_RANK", commands);
    assert_lines(&found, "none | 0 | 0 | 0 | 0 | 0 | 0");
}

#[test]
fn only_a_job_that_can_be_resumed_has_a_record_on_its_node() {
    let job = "ls $DC_SPOOL/../*/job 2>/dev/null | wc -l";
    let commands = "srun sh job; sbatch -Q -W -o out --wrap 'srun sh job'; cat out";
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), job, commands), "0 | 1");
}

#[test]
fn a_command_beside_a_task_has_that_tasks_processes_cores_and_variables() {
    let job = r#"
        echo $$ $DC_CPUS $SLURM_JOB_ID $SLURM_ARRAY_TASK_ID $TMPDIR >$TMPDIR/own
        touch up$SLURM_ARRAY_TASK_ID; exec sleep 600
    "#;
    let commands = r#"
        sbatch -Q -a 1-2 --wrap 'exec bash job'; after up1; after up2
        beside='echo $DC_PIDS $DC_CPUS $SLURM_JOB_ID $SLURM_ARRAY_TASK_ID $TMPDIR | diff - $TMPDIR/own'
        for task in 1 2; do dcrun --overlap 1_$task sh -c "$beside && printenv SLURM_ARRAY_TASK_ID"; done
        scancel 1
    "#;
    assert_lines(&run_in_login_shell(&OneHostCluster::start(), job, commands), "1 | 2");
}
