//! The task of an array ends like a plain script, and signals leave listings true.

use super::SlurmCommandCluster;
use dc_integration::one_host_cluster::OneHostCluster;
use nix::sys::signal::{Signal, kill};

fn start() -> SlurmCommandCluster {
    SlurmCommandCluster::new(OneHostCluster::start())
}

#[test]
fn a_step_that_outlives_its_task_can_save() {
    let site = start();
    let rank = "trap 'sleep 0.2; touch saved.$1; exit' TERM; touch began.$1; while :; do sleep 0.05; done";
    std::fs::write(site.0.path("rank"), rank).unwrap();
    for (name, options) in [("plain", ""), ("no-kill", "--no-kill")] {
        let script = format!("srun sh rank {name} & until [ -e began.{name} ]; do sleep 0.05; done");
        let commands =
            format!("sbatch -QW -a1 {options} --wrap '{script}' 2>error; echo $?; ls saved.{name}");
        site.assert_output(&commands, &format!("1\nsaved.{name}\n"));
    }
}

#[test]
fn a_script_that_ends_before_its_step_fails() {
    let site = start();
    for (name, step) in [("plain", "srun"), ("nested", "dcrun -n 1")] {
        let script =
            format!("{step} sh -c \"touch {name}; sleep 600\" & until [ -e {name} ]; do sleep 0.05; done");
        site.assert_output(&format!("sbatch -QW -o out --wrap '{script}' 2>error; echo $?"), "1\n");
        site.assert_output("grep -c 'ended before one of its steps' error; grep -c 'run (pid' out", "1\n1\n");
    }
    let script =
        "srun sh -c \"touch began; sleep 600\" & until [ -e began ]; do sleep 0.05; done; kill $!; wait";
    site.assert_output(&format!("sbatch -QW -o out --wrap '{script}'; echo $?"), "0\n");
}

#[test]
fn a_killed_helper_is_named_in_the_output_of_each_kind_of_job() {
    let site = start();
    site.assert_output("sbatch -QW -a1-2 -o task%a --wrap 'sleep 600 &'", "");
    site.assert_output("sbatch -QW -o step --wrap 'srun sh -c \"sleep 600 &\"'", "");
    site.sh("dcrun -q --detach -n 1 -o detached sh -c 'sleep 600 &'");
    site.wait_for_output(
        "grep -l 'killed: .* (pid' task1 task2 step detached | xargs",
        "task1 task2 step detached\n",
    );
}

#[test]
fn a_users_own_tmpdir_is_made_and_keeps_its_files() {
    let site = start();
    let script = "echo a >$TMPDIR/script; srun sh -c \"echo b >\\$TMPDIR/step\"; echo c >$DC_TMPDIR/private";
    site.assert_output(&format!("TMPDIR=$PWD/own sbatch -QW -n1 --wrap '{script}'"), "");
    site.wait_for_output("ls own", "script\nstep\n");
}

#[test]
fn the_last_step_that_outlives_its_script_removes_tmpdir() {
    for options in ["", "-a1"] {
        let site = start();
        let rank = r#"trap 'touch stopping.$1' TERM; echo $1 >$DC_TMPDIR/$1; touch began.$1
                      until [ -e go.$1 ]; do sleep 0.05; done; cat $DC_TMPDIR/$1 >>saved"#;
        std::fs::write(site.0.path("rank"), rank).unwrap();
        let script = "for name in a b; do srun -n1 --exact sh rank $name & done
                      until [ -e began.a ] && [ -e began.b ]; do sleep 0.05; done";
        let submit = format!("mkdir tmp; TMPDIR=$PWD/tmp sbatch -Q -N1 -n2 {options} --wrap '{script}'");
        site.assert_output(&submit, "");
        site.wait_for_output("ls stopping.a stopping.b", "stopping.a\nstopping.b\n");
        site.wait_for_output("touch go.a; cat saved", "a\n");
        site.wait_for_output("touch go.b; cat saved", "a\nb\n");
        site.wait_for_output("ls tmp; echo listed", "listed\n");
    }
}

#[test]
fn a_task_that_waits_for_its_steps_grace_has_ended_for_good() {
    let mut site = start();
    let rank = "trap 'touch stopping' TERM; touch began; until [ -e go ]; do sleep 0.05; done";
    std::fs::write(site.0.path("rank"), rank).unwrap();
    let script = "echo run >>runs; srun sh rank & until [ -e began ]; do sleep 0.05; done";
    site.assert_output(&format!("sbatch -Q -w n1 -a1 --wrap '{script}'"), "");
    site.wait_for_output("ls stopping", "stopping\n");
    site.assert_output(
        "for job in 1 1_1; do scontrol requeue $job; done 2>&1 | grep -c 'still being stopped'",
        "2\n",
    );
    site.0.kill("dcd");
    site.wait_for_output("sacct -DXnP -o state", "FAILED\n");
    site.assert_output("touch go; cat runs", "run\n");
    site.0.spawn("dcd", &["--name", "n1"]);
    site.wait_for_output("sinfo -h -t idle -o %D", "2\n");
}

#[test]
fn a_run_that_loses_its_node_has_one_row_with_its_start() {
    for options in ["", "-a1"] {
        let mut site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
        site.0.configure("lease = '6s'");
        site.assert_output("scontrol reconfigure", "");
        for node in ["n1", "n2"] {
            site.0.spawn("dcd", &["--name", node]);
        }
        site.wait_for_output("sinfo -h -t idle -o %D", "2\n");
        let rank =
            "trap 'touch stopping' TERM; touch began.$SLURM_PROCID; until [ -e go ]; do sleep 0.05; done";
        std::fs::write(site.0.path("rank"), rank).unwrap();
        let script = "[ -e start ] && exit; date +%s >start
                      srun sh rank & until [ -e began.0 ] && [ -e began.1 ]; do sleep 0.05; done";
        site.assert_output(&format!("sbatch -Q -N2 {options} --wrap '{script}'"), "");
        site.wait_for_output("ls stopping", "stopping\n");
        site.0.kill("dcd");
        site.wait_for_output("sacct -DXnP -o state", "NODE_FAIL\nPENDING\n");
        site.assert_output("touch go", "");
        site.0.spawn("dcd", &["--name", "n1"]);
        site.wait_for_output("sacct -DXnP -o state", "NODE_FAIL\nCOMPLETED\n");
        let start = "$(SLURM_TIME_FORMAT=%s sacct -DXnP -o start | head -n 1)";
        site.assert_output(&format!("[ {start} -le $(cat start) ]"), "");
    }
}

#[test]
fn a_step_that_is_stopped_before_it_begins_misses_no_output() {
    let site = start();
    let script = "touch began; until [ -e go ]; do sleep 0.05; done
                  srun --mpi=pmi2 -N1 -n1 -w n2 sleep 600; echo over";
    site.assert_output(&format!("sbatch -Q -N2 -o out --wrap '{script}'"), "");
    site.wait_for_output("ls began", "began\n");
    // The launch and the stop wait in the socket of this dcd, and reach the starter together.
    let second_node = site.0.pids()[2];
    kill(second_node, Signal::SIGSTOP).unwrap();
    site.sh("touch go");
    site.wait_for_output("squeue -hs -o %i,%N | grep -F 1.0", "1.0,n2\n");
    site.sh("scancel 1.0");
    kill(second_node, Signal::SIGCONT).unwrap();
    site.wait_for_output("tail -n 1 out", "over\n");
    site.assert_output("grep missing out || true", "");
}

#[test]
fn a_task_whose_lost_node_reports_its_end_keeps_its_submission_and_steps() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.0.configure("lease = '6s'");
    site.assert_output("scontrol reconfigure", "");
    site.0.spawn("dcd", &["--name", "n1"]);
    site.wait_for_output("sinfo -h -t idle -o %D", "1\n");
    let script = "srun true; touch began; until [ -e go ]; do sleep 0.05; done";
    site.assert_output(&format!("sbatch -Q -a1 --begin=now+2 --wrap '{script}'"), "");
    site.wait_for_output("ls began", "began\n");
    let submission = site.sh("sacct -XnP -o submit");
    site.0.kill("dcd");
    site.wait_for_output("touch go; sacct -DXnP -o state", "NODE_FAIL\nPENDING\n");
    site.0.spawn("dcd", &["--name", "n1"]);
    site.wait_for_output(
        "sacct -DnP -o jobid,state | xargs",
        "1_1|COMPLETED 1_1.batch|COMPLETED 1_1.0|COMPLETED\n",
    );
    site.assert_output("sacct -XnP -o submit", &submission);
}

#[test]
fn the_batch_step_of_an_interrupted_run_names_the_scripts_node() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    // The node that registers first is the first in the accounting's list, but the script runs on n1.
    for (node, count) in [("n2", "1\n"), ("n1", "2\n")] {
        site.0.spawn("dcd", &["--name", node]);
        site.wait_for_output("sinfo -h -t idle -o %D", count);
    }
    site.assert_output("sbatch -Q -N2 --wrap 'echo $SLURMD_NODENAME >host; exec sleep 600'", "");
    site.wait_for_output("cat host", "n1\n");
    site.assert_output("scontrol requeuehold 1", "");
    site.wait_for_output("sacct -DnP -o jobid,state,nodelist | grep batch", "1.batch|CANCELLED|n1\n");
}

#[test]
fn sbatch_that_waits_says_why_a_script_could_not_start() {
    let site = start();
    for options in ["-D /missing", "-a1 -D /missing", "-o /missing/out"] {
        let submit = format!("sbatch -QW {options} --wrap true 2>error; echo $?");
        site.assert_output(&submit, "1\n");
        site.assert_output("grep -c '^sbatch: error: job . has failed: .*/missing' error", "1\n");
    }
    site.assert_output("sbatch -QW --wrap 'exit 125' 2>&1; echo $?", "125\n");
}

#[test]
fn a_task_that_dies_of_sigterm_shows_the_signal() {
    let site = start();
    let script = "[ $SLURM_ARRAY_TASK_ID = 1 ] && kill $$; exit 143";
    site.assert_output(&format!("sbatch -Q -a1-2 --wrap '{script}'"), "");
    site.wait_for_output("sacct -XnP -o state,exitcode", "FAILED|0:15\nFAILED|143:0\n");
}

#[test]
fn a_task_is_charged_while_its_background_process_runs() {
    let site = start();
    // dc ends an idle process a second after its script.
    site.assert_output("sbatch -QW -a1 --wrap 'sleep 600 &'", "");
    site.wait_for_output("[ \"$(sacct -XnP -o elapsedraw)\" -ge 1 ] && echo charged", "charged\n");
}

#[test]
fn the_end_of_a_suspension_ends_a_sigstop() {
    for (options, job) in [("", "1"), ("-a1", "1_1"), ("-a1", "1")] {
        let site = start();
        site.assert_output(
            &format!("sbatch -Q {options} --wrap 'srun sh -c \"touch began; sleep 600\"'"),
            "",
        );
        site.wait_for_output("ls began", "began\n");
        site.assert_output(&format!("scancel -f -s STOP {job}; squeue -h -o %T"), "STOPPED\n");
        site.assert_output(&format!("scontrol suspend {job}; scontrol resume {job}"), "");
        site.wait_for_output("squeue -h -o %T", "RUNNING\n");
        site.assert_output("scancel 1", "");
    }
}
