//! Requeues of ended jobs, single tasks, and the rows that sacct has for each run.

use super::{SlurmCommandCluster, WAITS};
use dc_integration::one_host_cluster::OneHostCluster;

fn start() -> SlurmCommandCluster {
    SlurmCommandCluster::new(OneHostCluster::start())
}

#[test]
fn each_run_has_its_own_row_node_and_steps() {
    let mut site = start();
    let script =
        "#!/bin/sh\nsrun true\n[ -e again ] || { touch began; sleep 600; }\n[ -e repaired ] || exit 3\n";
    std::fs::write(site.0.path("script"), script).unwrap();
    site.assert_output("sbatch --parsable -w n1 script", "1\n");
    site.wait_for_output("ls began", "began\n");
    site.assert_output("scontrol requeuehold 1", "");
    site.wait_for_output("sacct -DXnP -j 1 -o state,nodelist", "REQUEUED|n1\nPENDING|None assigned\n");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.assert_output("touch again; scontrol update job=1 ReqNodeList=n2; scontrol release 1", "");
    site.wait_for_output("sacct -XnP -j 1 -o state,exitcode,nodelist", "FAILED|3:0|n2\n");
    site.assert_output("touch repaired; scontrol requeue 1", "");
    site.wait_for_output(
        "sacct -DnP -j 1 -o jobid,state,exitcode,nodelist",
        "1|REQUEUED|0:0|n1\n1.batch|CANCELLED|0:15|n1\n1.0|COMPLETED|0:0|n1\n\
         1|REQUEUED|3:0|n2\n1.batch|FAILED|3:0|n2\n1.0|COMPLETED|0:0|n2\n\
         1|COMPLETED|0:0|n2\n1.batch|COMPLETED|0:0|n2\n1.0|COMPLETED|0:0|n2\n",
    );
    site.assert_output("sacct -nP -j 1 -o jobid,state", "1|COMPLETED\n1.batch|COMPLETED\n1.0|COMPLETED\n");
    site.assert_output("sacct -DXnP -g $(id -gn) -o state | xargs", "REQUEUED REQUEUED COMPLETED\n");
    site.assert_output("sacct -DXnP -g 54321", "");
    site.assert_output("sacct -g no-such-group", "sacct: error: Invalid group id: no-such-group\n[1]");
}

#[test]
fn the_requeue_of_a_task_outlasts_an_outage_of_both_daemons() {
    for (options, job) in [("", "1_1"), ("-n 2", "1")] {
        let mut site = start();
        let script = "[ -e began ] || { touch began; sleep 600; }";
        site.assert_output(&format!("sbatch --parsable -w n1 -a 1 {options} --wrap '{script}'"), "1\n");
        site.wait_for_output("ls began", "began\n");
        site.0.kill("dcd");
        site.assert_output(&format!("scontrol requeue {job}"), "");
        site.0.kill_dcsched();
        site.0.start_dcsched();
        site.0.spawn("dcd", &["--name", "n1"]);
        site.wait_for_output("sacct -DXnP -j 1 -o state", "REQUEUED\nCOMPLETED\n");
    }
}

#[test]
fn tasks_obey_orders_that_come_before_their_node_is_back() {
    let mut site = start();
    let script = "task=$SLURM_ARRAY_TASK_ID; trap \"echo signal >>$task\" USR1; echo $$ >pid
        echo run >>$task; until [ -e go ]; do sleep 0.1 & wait; done";
    for (job, order, wanted) in [
        (1, "scontrol requeue 1_1", "run\nrun\n"),
        (2, "scancel -b -s USR1 2_2", "run\nsignal\n"),
        (3, "scontrol suspend 3_3", "run\n"),
    ] {
        site.assert_output(&format!("sbatch -Q -w n1 -a {job} --wrap '{script}'"), "");
        site.wait_for_output(&format!("cat {job}"), "run\n");
        site.0.kill("dcd");
        site.0.kill_dcsched();
        site.0.start_dcsched();
        site.assert_output(order, "");
        site.0.spawn("dcd", &["--name", "n1"]);
        site.wait_for_output(&format!("cat {job}"), wanted);
        if job == 3 {
            site.wait_for_output("ps -o state= -p $(cat pid)", "T\n");
            site.assert_output("scontrol resume 3_3", "");
        }
        site.assert_output("touch go", "");
        site.wait_for_output(&format!("sacct -XnP -j {job} -o state"), "COMPLETED\n");
        site.assert_output("rm go", "");
    }
}

#[test]
fn a_restarted_scheduler_lists_the_nodes_and_the_start_of_a_script() {
    let mut site = start();
    site.assert_output("sbatch --parsable -N 2 --wrap 'touch began; sleep 600'", "1\n");
    site.wait_for_output("ls began", "began\n");
    site.0.kill("dcd");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.assert_output("squeue -h -o %t,%N,%C", "R,n[1-2],2\n");
    site.assert_output("srun -Q -w n2 true", "");
    site.assert_output("squeue -h -o %t,%N,%C", "R,n[1-2],2\n");
    site.0.spawn("dcd", &["--name", "n1"]);
    let ran_ms = || site.0.json_rows("dcqueue", &["-s"], "subtasks")[0]["ran_ms"].as_u64();
    assert!(dc_integration::until("the script's run time", ran_ms) < 600_000);
    site.assert_output("scancel 1", "");
}

#[test]
fn a_run_on_a_failed_node_says_so() {
    let site = start();
    site.assert_output("sbatch --parsable --wrap '[ -e began ] || { touch began; sleep 600; }'", "1\n");
    site.wait_for_output("ls began", "began\n");
    site.assert_output("scontrol update NodeName=n1 State=DOWN Reason=test", "");
    site.wait_for_output("sacct -DXnP -j 1 -o state,nodelist", "NODE_FAIL|n1\nCOMPLETED|n2\n");
    site.assert_output("sacct -XnP -S now-1hours -E now+1hours -s NODE_FAIL -o jobid,state", "1|NODE_FAIL\n");
}

#[test]
fn a_run_that_has_ended_on_a_lost_node_is_listed_once() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.kill_dcsched();
    cluster.configure("lease = '3s'");
    cluster.start_dcsched();
    cluster.spawn("dcd", &["--name", "n1"]);
    let mut site = SlurmCommandCluster::new(cluster);
    let script = format!("--wrap 'echo $$ >>began; {WAITS}'");
    site.assert_output(&format!("sbatch -Q {script}; sbatch -Q -a 7 {script}"), "");
    site.wait_for_output("cat began | wc -l", "2\n");
    site.0.kill("dcd");
    site.assert_output("touch go", "");
    site.wait_for_output("sacct -DXnP -o state | xargs", "NODE_FAIL PENDING NODE_FAIL PENDING\n");
    site.0.spawn("dcd", &["--name", "n1"]);
    site.wait_for_output("sacct -DXnP -o jobid,state", "1|COMPLETED\n2_7|COMPLETED\n");
    site.wait_for_output("dcacct --runs -nP -o jobid,state", "1|completed\n2|completed\n2_7|completed\n");
    site.assert_output("cat began | wc -l", "2\n");
}

#[test]
fn each_end_of_a_script_is_notified() {
    let site = start();
    site.submit("--notify 'echo $DC_NOTIFY_STATE >>told' --wrap 'test -e repaired'", 1);
    site.wait_for_output("cat told", "failed\n");
    site.assert_output("touch repaired; scontrol requeue 1", "");
    site.wait_for_output("cat told", "failed\ncompleted\n");
}

#[test]
fn a_task_is_requeued_after_the_end_of_its_array() {
    let site = start();
    let script =
        "echo $SLURM_JOB_ID >>ran.$SLURM_ARRAY_TASK_ID; [ $SLURM_ARRAY_TASK_ID != 2 ] || [ -e repaired ]";
    site.assert_output(&format!("sbatch -W --parsable -a 1-3 --wrap '{script}'"), "1\n[1]");
    site.assert_output("touch repaired; scontrol requeue incomplete 1", "");
    site.wait_for_output(
        "sacct -DXnP -j 1 -o jobid,jobidraw,state",
        "1_1|1000000000|COMPLETED\n1_2|1000000001|REQUEUED\n1_2|1000000001|COMPLETED\n1_3|1|COMPLETED\n",
    );
    site.assert_output("cat ran.* | xargs", "1000000000 1000000001 1000000001 1\n");
    site.assert_output("sacct -XnP -j 1000000001 -o jobid,state", "1_2|COMPLETED\n");
}

#[test]
fn the_last_task_requeues_only_itself_by_its_number() {
    for command in ["scontrol", "dcctl"] {
        let site = start();
        let script = format!(
            "echo $SLURM_ARRAY_TASK_ID >>ran; [ $SLURM_ARRAY_TASK_ID = 2 ] || {{ eval \"$WAITS\"; exit; }}; \
             [ ! -e again ] || exec touch go; until grep -qs 1 ran; do sleep 0.05; done; \
             touch again; SLURM_ARRAY_TASK_ID=1; {command} requeue $SLURM_JOB_ID; sleep 600"
        );
        site.assert_output(
            &format!("sbatch -W --parsable -a 1-2 --wrap '{script}'; sort ran | xargs"),
            "1\n1 2 2\n",
        );
    }
}

#[test]
fn dccancel_selects_named_tasks_by_their_own_states() {
    let site = start();
    let list = "squeue -rh -o %i,%t | sort | xargs";
    site.assert_output("sbatch --parsable -a 1-4%2 --wrap 'sleep 1000'", "1\n");
    site.wait_for_output(list, "1_1,R 1_2,R 1_3,PD 1_4,PD\n");
    site.assert_output("dccancel -t running 1_4 2>&1 | grep -c 'no job matches'", "1\n");
    site.assert_output("dccancel -t waiting '1_[1-4]' >/dev/null", "");
    site.wait_for_output(list, "1_1,R 1_2,R\n");
    site.assert_output("scontrol suspend 1_2; dccancel -t suspended '1_[1-4]' >/dev/null", "");
    site.wait_for_output(list, "1_1,R\n");
    site.assert_output("scancel 1", "");
}

#[test]
fn a_single_task_is_suspended_and_given_a_time_limit() {
    let site = start();
    site.assert_output(
        "sbatch --parsable -a 1-2 -t 60 --wrap 'touch began.$SLURM_ARRAY_TASK_ID; sleep 600'",
        "1\n",
    );
    site.wait_for_output("echo began.*", "began.1 began.2\n");
    site.assert_output("scontrol suspend 1_1; scontrol update job=1_2 TimeLimit=30", "");
    site.wait_for_output("squeue -h -o %i,%T,%l | sort", "1_1,SUSPENDED,1:00:00\n1_2,RUNNING,30:00\n");
    site.assert_output("sacct -XnP -j 1 -o state | xargs", "SUSPENDED RUNNING\n");
    let state = "dcqueue -j 1 -h -o state";
    site.assert_output(state, "running\n");
    site.assert_output(&format!("scontrol suspend 1_2; {state}; scontrol resume 1_2"), "suspended\n");
    site.assert_output("scontrol resume 1", "1_2: Job is not suspended\n[1]");
    site.assert_output("dcctl update 1_1 time=1s >/dev/null", "");
    site.wait_for_output("sacct -XnP -j 1 -o jobid,state", "1_1|TIMEOUT\n1_2|RUNNING\n");
    site.assert_output("scontrol suspend 1_2; dccancel -t suspended 1 >/dev/null", "");
    site.wait_for_output("squeue -h", "");
}

#[test]
fn a_job_that_has_stayed_starts_when_its_requeued_dependency_succeeds() {
    let site = start();
    site.assert_output("sbatch -W --parsable --wrap 'test -e repaired'", "1\n[1]");
    site.assert_output("sbatch --parsable --kill-on-invalid-dep=no -d afterok:1 --wrap true", "2\n");
    site.assert_output("touch repaired; scontrol requeue 1", "");
    site.wait_for_output("sacct -XnP -j 2 -o state", "COMPLETED\n");
}

#[test]
fn a_task_that_has_stayed_starts_when_its_requeued_counterpart_succeeds() {
    let site = start();
    site.assert_output("touch ok.2; sbatch -QW -a 1-2 --wrap 'test -e ok.$SLURM_ARRAY_TASK_ID'", "[1]");
    let job = site.sh("sbatch --parsable -a 1-2 --kill-on-invalid-dep=no -d aftercorr:1 --wrap true");
    let states = format!("squeue -rh -t all -S K -o '%K %T %r' -j {job}");
    site.wait_for_output(&states, "1 PENDING DependencyNeverSatisfied\n2 COMPLETED None\n");
    site.assert_output("touch ok.1; scontrol requeue 1_1", "");
    site.wait_for_output(&states, "1 COMPLETED None\n2 COMPLETED None\n");
}

#[test]
fn an_update_frees_the_task_that_has_stayed() {
    let site = start();
    site.assert_output("sbatch -QW -a 0-1 --wrap 'exit $SLURM_ARRAY_TASK_ID'", "[1]");
    let job = site.sh("sbatch --parsable -a 0-1 --kill-on-invalid-dep=no -d aftercorr:1 --wrap true");
    let states = format!("squeue -rh -t all -S K -o %T -j {job}");
    site.wait_for_output(&states, "COMPLETED\nPENDING\n");
    site.assert_output(&format!("scontrol update Dependency= job={}_1", job.trim()), "");
    site.wait_for_output(&states, "COMPLETED\nCOMPLETED\n");
}

#[test]
fn a_stopped_script_that_loses_its_node_runs_again_unstopped() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.0.configure("lease = '6s'");
    site.assert_output("scontrol reconfigure", "");
    site.0.spawn("dcd", &["--name", "n1"]);
    site.assert_output("sbatch -Q --wrap '[ -e began ] || { touch began; sleep 600; }; sleep 0.5'", "");
    site.wait_for_output("ls began", "began\n");
    site.assert_output("scancel -f -s STOP 1", "");
    site.0.spawn("dcd", &["--name", "n2"]);
    site.0.kill("dcd");
    site.wait_for_output("sacct -XnP -j 1 -o state", "COMPLETED\n");
}

#[test]
fn tasks_stay_after_their_failed_counterparts_are_forgotten() {
    let mut site = start();
    site.0.kill_dcsched();
    site.0.configure("ended_jobs_max = 1");
    site.0.start_dcsched();
    site.assert_output("sbatch -QW -a 1 --wrap false", "[1]");
    site.assert_output("sbatch --parsable -a 1 --kill-on-invalid-dep=no -d aftercorr:1 --wrap true", "2\n");
    site.assert_output(
        "sbatch -QW --wrap true; sbatch -d afterok:1 --wrap true 2>&1 | grep -c 'no longer kept'",
        "1\n",
    );
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.assert_output("sbatch -QW --wrap true; squeue -h -o '%T %r'", "PENDING DependencyNeverSatisfied\n");
    site.assert_output("scontrol update job=2 Dependency=", "");
    site.wait_for_output("sacct -XnP -j 2 -o state", "COMPLETED\n");
}

#[test]
fn an_array_that_ends_at_its_submission_is_listed() {
    let site = start();
    site.assert_output("sbatch -W --parsable --wrap false", "1\n[1]");
    site.assert_output("sbatch --parsable -a 1-2 -d afterok:1 --wrap true", "2\n");
    site.wait_for_output("sacct -nP -j 2 -o jobid,state", "2_[1-2]|CANCELLED\n");
}

#[test]
fn scontrol_obeys_no_requeue() {
    let site = start();
    site.assert_output("sbatch -W --parsable --no-requeue --wrap true", "1\n");
    site.assert_output("scontrol requeue 1", "Requested operation is presently disabled for job 1\n[1]");
    site.assert_output("sbatch --parsable -H --no-requeue --wrap 'echo >>ran'", "2\n");
    site.assert_output("scontrol update job=2 Requeue=1; scontrol release 2; dcctl wait 2 >/dev/null", "");
    site.assert_output("scontrol requeue 2; dcctl wait 2 >/dev/null; wc -l <ran", "2\n");
}

#[test]
fn interactive_jobs_and_steps_keep_their_statuses() {
    let site = start();
    let rows = |job: u32| format!("sacct -nP -j {job} -o jobid,state,exitcode");
    site.assert_output("srun -Q -n3 sh -c 'exit $((SLURM_PROCID * 3))' 2>/dev/null", "[6]");
    site.wait_for_output(&rows(1), "1|FAILED|6:0\n1.0|FAILED|6:0\n");
    site.assert_output("srun -Q sh -c 'kill -9 $$' 2>/dev/null", "[137]");
    site.wait_for_output(&rows(3), "3|FAILED|0:9\n3.0|CANCELLED|0:9\n");
    site.assert_output("salloc -Q sh -c 'exit 7'", "[7]");
    site.wait_for_output(&rows(5), "5|FAILED|7:0\n");
}

#[test]
fn truncate_cuts_a_run_at_the_window() {
    let site = start();
    site.assert_output("sbatch -W --parsable --wrap 'sleep 3'", "1\n");
    site.assert_output(
        "began=$(date +%s -d $(sacct -XnP -j 1 -o start)); at() { date +%FT%T -d @$((began + $1)); }; \
         [ $(sacct -TXnP -j 1 -S $(at 1) -E $(at 2) -o start,end,elapsedraw) = \"$(at 1)|$(at 2)|1\" ]",
        "",
    );
}

#[test]
fn a_requeued_task_waits_for_its_requeued_counterpart() {
    let site = start();
    let first = "[ $SLURM_ARRAY_TASK_ID = 1 ] || { [ -e repaired ] && eval \"$WAITS\"; }";
    site.assert_output(&format!("sbatch --parsable -a 1-2 --wrap '{first}'"), "1\n");
    site.assert_output("sbatch -W --parsable -a 1-2 -d aftercorr:1 --wrap true || :", "2\n");
    site.assert_output("dcctl wait 1 >/dev/null 2>&1; touch repaired; scontrol requeue 1_2 2_2", "");
    site.wait_for_output("squeue -h -o %i,%T,%r | sort", "1_2,RUNNING,None\n2_2,PENDING,Dependency\n");
    site.assert_output("touch go", "");
    site.wait_for_output("sacct -XnP -j 2 -o jobid,state", "2_1|COMPLETED\n2_2|COMPLETED\n");
}

#[test]
fn a_requeued_singleton_waits_for_the_one_that_has_begun() {
    let site = start();
    site.assert_output("sbatch -W --parsable -J same -d singleton --wrap true", "1\n");
    site.assert_output("sbatch --parsable -J same -d singleton --wrap \"touch began; $WAITS\"", "2\n");
    site.wait_for_output("ls began", "began\n");
    site.assert_output("scontrol requeue 1; squeue -h -j 1 -o %T,%r", "PENDING,Dependency\n");
    site.assert_output("scontrol requeue 2", "");
    site.wait_for_output("sacct -DXnP -j 1 -o state", "REQUEUED\nCOMPLETED\n");
    site.assert_output("scancel 2", "");
}

#[test]
fn every_run_that_a_down_node_stops_has_failed_with_it() {
    let site = start();
    let script = "--wrap 'touch began.$SLURM_JOB_ID; sleep 600'";
    site.assert_output(&format!("sbatch --parsable -N2 -a 1 {script}"), "1\n");
    site.assert_output(&format!("sbatch --parsable -N2 {script}"), "2\n");
    site.wait_for_output("echo began.*", "began.1 began.2\n");
    site.assert_output("scontrol update NodeName=n2 State=DOWN Reason=test", "");
    site.wait_for_output("sacct -DXnP -o state | xargs", "NODE_FAIL PENDING NODE_FAIL PENDING\n");
    site.assert_output(&format!("scancel 1 2; sbatch --parsable --no-requeue -a 1 {script}"), "3\n");
    site.wait_for_output("ls began.3", "began.3\n");
    site.assert_output("scontrol update NodeName=n1 State=DOWN Reason=test", "");
    site.wait_for_output("sacct -DXnP -j 3 -o jobid,state", "3_1|NODE_FAIL\n");
}

#[test]
fn a_suspended_task_starts_no_step_and_its_time_stands_still() {
    let site = start();
    site.assert_output("sbatch --parsable -a 1 --wrap 'touch began.1; sleep 600'", "1\n");
    site.assert_output("sbatch --parsable --wrap 'touch began.2; sleep 600'", "2\n");
    site.wait_for_output("echo began.*", "began.1 began.2\n");
    site.assert_output("scontrol suspend 1_1 2; srun --jobid 1 touch stepped >/dev/null 2>&1 &", "");
    let elapsed = site.sh("sacct -XnP -o elapsedraw");
    site.assert_output("sleep 2; sacct -XnP -o elapsedraw; test ! -e stepped", &elapsed);
    site.assert_output("scontrol resume 1_1", "");
    site.wait_for_output("ls stepped", "stepped\n");
    site.assert_output("scancel 1 2", "");
}

#[test]
fn steps_get_the_signal_that_fell_due_while_the_scheduler_was_down() {
    let mut site = start();
    let task =
        "trap 'touch warned.$SLURMD_NODENAME; exit' USR1; touch began.$SLURMD_NODENAME; sleep 600 & wait";
    std::fs::write(site.0.path("task"), task).unwrap();
    site.assert_output("sbatch -Q -N 2 -t 10 --signal=USR1@595 --wrap 'srun sh task'", "");
    site.wait_for_output("echo began.*", "began.n1 began.n2\n");
    site.0.kill_dcsched();
    site.0.kill("dcd");
    site.0.kill("dcd");
    site.assert_output("sleep 5", "");
    site.0.start_dcsched();
    for node in ["n1", "n2"] {
        site.0.spawn("dcd", &["--name", node]);
        site.wait_for_output(&format!("ls warned.{node}"), &format!("warned.{node}\n"));
    }
}

#[test]
fn a_restarted_scheduler_does_not_repeat_the_signal_of_a_time_limit() {
    let mut site = start();
    let script = "#!/bin/sh\ntrap 'echo USR1 >>got' USR1\ntrap 'echo USR2 >>got; exit' USR2\n\
                  touch ready; while :; do sleep 0.05; done\n";
    std::fs::write(site.0.path("script"), script).unwrap();
    site.assert_output("sbatch --parsable -t 20 --signal=B:USR1@599 script", "1\n");
    site.wait_for_output("ls ready", "ready\n");
    site.assert_output("scontrol update job=1 TimeLimit=10", "");
    site.wait_for_output("cat got", "USR1\n");
    // An accepted job has made the journal durable.
    site.assert_output("sbatch --parsable -H --wrap true", "2\n");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.wait_for_output("sinfo -h -n n1 -o %T", "mixed\n");
    site.assert_output("sleep 1; scancel -b -s USR2 1; dcctl wait 1 >/dev/null; xargs <got", "USR1 USR2\n");
}

#[test]
fn a_renamed_script_knows_its_name() {
    let site = start();
    site.assert_output("sbatch --parsable -H -o out -J old --wrap 'echo $SLURM_JOB_NAME'", "1\n");
    site.assert_output("scontrol update job=1 Name=new; scontrol release 1", "");
    site.wait_for_output("cat out", "new\n");
}

#[test]
fn a_task_that_is_requeued_beside_its_running_siblings_waits_for_its_counterpart() {
    let site = start();
    let first = "[ $SLURM_ARRAY_TASK_ID = 1 ] || { [ -e repaired ] && eval \"$WAITS\"; }";
    site.assert_output(&format!("sbatch --parsable -a 1-2 --wrap '{first}'"), "1\n");
    site.assert_output("sbatch --parsable -a 1-2 -d aftercorr:1 --wrap \"$WAITS\"", "2\n");
    site.assert_output("dcctl wait 1 >/dev/null 2>&1 || :", "");
    site.wait_for_output("squeue -h -o %i,%T", "2_1,RUNNING\n");
    site.assert_output("touch repaired; scontrol requeue 1_2 2_2", "");
    site.wait_for_output("squeue -h -o %i,%T | sort | xargs", "1_2,RUNNING 2_1,RUNNING 2_2,PENDING\n");
    site.assert_output("touch go; dcctl wait 2", "");
}

#[test]
fn a_task_does_not_wait_for_itself() {
    let site = start();
    site.assert_output("sbatch -W --parsable -o out -a 1 --wrap 'dcctl wait 1_1'", "1\n[125]");
    site.assert_output("grep -c 'would wait for itself' out", "1\n");
}

#[test]
fn a_relative_time_limit_needs_tasks_of_one_limit() {
    let site = start();
    site.assert_output(
        "sbatch --parsable -H -a 1-2 -t 10 --wrap true; scontrol update job=1_2 TimeLimit=20",
        "1\n",
    );
    let said = site.sh("scontrol update job=1_[1-2] TimeLimit=+5");
    assert!(said.contains("different time limits") && said.ends_with("[1]"), "{said}");
    site.assert_output("squeue -h -o %l | sort | xargs", "10:00 20:00\n");
    site.assert_output("sacct -XnP -j 1 -o timelimit | sort | xargs", "00:10:00 00:20:00\n");
}

#[test]
fn the_last_job_is_not_its_notification() {
    let site = start();
    site.assert_output("dcbatch --parsable --notify 'touch notified' --wrap 'exit 13'", "1\n");
    site.wait_for_output("ls notified", "notified\n");
    site.assert_output("dcctl wait last 2>/dev/null", "[13]");
}

#[test]
fn srun_takes_its_streams_and_tasks_from_variables() {
    let site = start();
    site.assert_output(
        "echo hi >in; SLURM_STDINMODE=in SLURM_STDOUTMODE=out srun -Q cat; echo; cat out",
        "\nhi\n",
    );
    site.assert_output("SLURM_NPROCS=3 srun -Q echo x | xargs", "x x x\n");
    site.assert_output("SLURM_NPROCS=3 SLURM_NTASKS=2 srun -Q echo x | xargs", "x x\n");
    site.assert_output("scancel 0", "scancel: error: Invalid job id 0\n[1]");
}

#[test]
fn a_step_is_booked_as_its_srun_ends() {
    let site = start();
    site.assert_output("srun nosuch 2>/dev/null", "[2]");
    site.wait_for_output("sacct -nPb -j 1", "1|FAILED|2:0\n1.0|FAILED|2:0\n");
    site.assert_output("env --default-signal=INT srun --quit-on-interrupt sh -c 'touch up; exec sleep 600' >log 2>&1 & echo $! >pid", "");
    site.wait_for_output("ls up", "up\n");
    site.assert_output("kill -INT $(cat pid)", "");
    site.wait_for_output("sacct -nPb -j 3", "3|CANCELLED|0:0\n3.0|CANCELLED|0:2\n");
}

#[test]
fn scripts_that_lose_their_second_node_are_booked_as_they_ran() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.0.configure("lease = \"6s\"");
    site.assert_output("scontrol reconfigure", "");
    site.0.spawn("dcd", &["--name", "n2"]);
    site.0.spawn("dcd", &["--name", "n1"]);
    site.wait_for_output("sinfo -ho %t,%D", "idle,2\n");
    site.assert_output("sbatch -Q -N2 --wrap 'eval \"$WAITS\"; srun true'", "");
    site.assert_output(
        "sbatch -Q -N2 -k --wrap 'srun sh -c \"echo >>up; exec sleep 600\"; eval \"$WAITS\"'",
        "",
    );
    site.wait_for_output("cat up | wc -l", "2\n");
    site.0.spawn("dcd", &["--name", "n3"]);
    site.0.kill("dcd");
    site.wait_for_output("sacct -nPb -j 2.0", "2.0|CANCELLED|0:9\n");
    site.wait_for_output("squeue -h -j 2 -o %N", "n[1,3]\n");
    site.0.spawn("dcd", &["--name", "n2"]);
    site.wait_for_output("sinfo -h -n n2 -o %t", "idle\n");
    site.assert_output("touch go", "");
    site.wait_for_output("sacct -DXnP -o state,nnodes", "NODE_FAIL|2\nCOMPLETED|2\nCOMPLETED|2\n");
    let times = site.sh("SLURM_TIME_FORMAT=%s sacct -Xn -j 2 -o start,end,elapsedraw");
    let seconds: Vec<u64> = times.split_whitespace().map(|word| word.parse().unwrap()).collect();
    assert!(seconds[1] - seconds[0] <= seconds[2] + 4, "{times}");
}

#[test]
fn a_job_is_pending_in_the_books_once_it_may_start() {
    let site = start();
    site.assert_output("sbatch -Q -w n1 --exclusive --wrap 'sleep 600'", "");
    site.wait_for_output("squeue -h -o %t", "R\n");
    site.assert_output(
        "for wait in -H -dafterok:1 -bnow+1hour ''; do sbatch -Q -w n1 $wait --wrap true; done",
        "",
    );
    site.assert_output("sacct -XnP -o jobid -s PD -j 2,3,4,5", "5\n");
    site.assert_output("scancel 5 4 3 2 1", "");
}

#[test]
fn a_state_that_ends_as_the_window_begins_is_not_in_it() {
    let site = start();
    site.assert_output("sbatch -Q -W --wrap true", "");
    site.assert_output("sacct -XnP -o jobid -s PD -S $(sacct -XnP -j 1 -o start)", "");
    site.assert_output("sacct -XnP -o jobid -s R -S $(sacct -XnP -j 1 -o end)", "");
    site.assert_output("sacct -XnP -o jobid -S $(sacct -XnP -j 1 -o end)", "1\n");
}

#[test]
fn a_script_with_no_kill_is_not_booked_for_its_suspension() {
    let site = start();
    site.assert_output("sbatch -Q -k --wrap 'touch up; eval \"$WAITS\"'", "");
    site.wait_for_output("ls up", "up\n");
    site.assert_output("scontrol suspend 1; sbatch -Q -W -b now+4 --wrap 'touch go'; scontrol resume 1", "");
    site.wait_for_output("sacct -XnP -j 1 -o state", "COMPLETED\n");
    let times = site.sh("SLURM_TIME_FORMAT=%s sacct -Xn -j 1 -o start,end,elapsedraw");
    let seconds: Vec<u64> = times.split_whitespace().map(|word| word.parse().unwrap()).collect();
    assert!(seconds[1] - seconds[0] >= seconds[2] + 2, "{times}");
}

#[test]
fn a_task_is_not_requeued_once_its_failed_counterpart_is_forgotten() {
    let mut site = start();
    site.0.kill_dcsched();
    site.0.configure("ended_jobs_max = 1");
    site.0.start_dcsched();
    site.assert_output("sbatch -Q -H -a 0-1 --wrap 'exit $SLURM_ARRAY_TASK_ID'", "");
    site.assert_output("sbatch -Q -a 0-1 -d aftercorr:1 --wrap 'sleep 600'; scontrol release 1", "");
    site.wait_for_output("squeue -h -r -o %i,%T", "2_0,RUNNING\n");
    site.assert_output(
        "sbatch -Q -W --wrap true; dcctl requeue 2_1 2>&1 | grep -c 'ended too long ago'",
        "1\n",
    );
    site.assert_output("scancel 2", "");
}

#[test]
fn dcacct_has_a_row_for_each_run_on_request() {
    let site = start();
    let script = "[ -e ran ] || { touch ran; scontrol requeue 1; sleep 600; }";
    site.assert_output(&format!("sbatch -Q -W -J again --wrap '{script}'"), "");
    site.wait_for_output("dcacct -j 1 | grep -c again; dcacct -j 1 --runs | grep -c again", "1\n2\n");
}
