//! Signals, numbers and changes that mean something else for an srun, an salloc or an array than for a script.

use super::SlurmCommandCluster;
use dc_integration::one_host_cluster::OneHostCluster;

fn start() -> SlurmCommandCluster {
    SlurmCommandCluster::new(OneHostCluster::start())
}

#[test]
fn signals_to_an_interactive_job_reach_only_its_steps() {
    for submit in ["srun", "salloc -Q srun", "salloc -Q --no-shell; srun --jobid 1"] {
        let site = start();
        std::fs::write(site.0.path("task"), "trap 'echo TERM >>got' TERM; touch up; eval \"$WAITS\"; true")
            .unwrap();
        site.assert_output(&format!("({submit} sh task; echo $? >status) >log 2>&1 &"), "");
        site.wait_for_output("ls up", "up\n");
        site.assert_output("scontrol show job 1 | grep -o 'BatchFlag=.'", "BatchFlag=0\n");
        site.assert_output(
            "scancel -b -s TERM 1",
            "scancel: error: Kill job error on job id 1: Job script not specified\n[1]",
        );
        site.assert_output("scancel -f -s TERM 1", "");
        site.wait_for_output("cat got", "TERM\n");
        site.assert_output("dccancel -s TERM 1 >/dev/null", "");
        site.wait_for_output("cat got", "TERM\nTERM\n");
        site.assert_output("squeue -h -o %T; touch go", "RUNNING\n");
        site.wait_for_output("cat status", "0\n");
    }
}

#[test]
fn srun_and_salloc_warn_of_a_signal_for_the_script_and_send_none() {
    let site = start();
    for command in ["srun", "salloc"] {
        site.assert_output(
            &format!("{command} -Q -t 1 --signal B:TERM@59 sleep 2"),
            &format!("{command}: Warning: without effect outside a batch script: --signal with B:\n"),
        );
    }
}

#[test]
fn a_step_after_the_number_of_an_array_is_that_of_its_last_task() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-3 --wrap 'srun sleep 600; sleep 600'", "");
    site.wait_for_output("sstat -nP -o jobid -j '1_*.0' | xargs", "1_1.0 1_2.0 1_3.0\n");
    site.assert_output("sstat -nP -o jobid -j 1.0", "1_3.0\n");
    site.assert_output("sattach --layout 1.0 >/dev/null && scancel 1.0", "");
    site.wait_for_output("squeue -hs -o %i | grep -v batch | sort | xargs", "1_1.0 1_2.0\n");
    site.assert_output("scancel 1.batch", "");
    site.wait_for_output("squeue -h -o %i | sort | xargs", "1_1 1_2\n");
    site.assert_output(
        "scancel 1.0",
        "scancel: error: Kill job error on job id 1: Invalid job id specified\n[1]",
    );
    site.assert_output("scancel '1_*.0'", "");
    site.wait_for_output("squeue -hs -o %i | grep -v batch", "[1]");
}

#[test]
fn the_number_of_an_array_stays_with_its_unfinished_tasks() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-4%1 -o %j.out --wrap 'sleep 600'; scancel 1_4", "");
    site.wait_for_output("squeue -h -t all -o %A,%t | sort | xargs", "1,PD 1000000000,R 1000000003,CA\n");
    site.assert_output("squeue -h -o %A,%t | sort | xargs", "1,PD 1000000000,R\n");
    site.assert_output("squeue -h -t all -j 1000000003 -o %i", "1_4\n");
    site.assert_output("scancel '1_[2-3]'", "");
    site.wait_for_output("squeue -h -t all -o %A,%t | sort | xargs", "1,R 1000000003,CA\n");
    site.assert_output("scontrol show job 1_1 | grep -c 'StdOut=.*/1000000000.out'", "1\n");
}

#[test]
fn a_pending_task_ends_when_it_is_cancelled() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-4%1 --wrap 'sleep 600'; scancel '1_[3-4]'", "");
    site.assert_output(
        "sacct -nXP -o JobID,End -j 1 | grep -F '1_[3-4]' >before; grep -c Unknown before",
        "0\n[1]",
    );
    site.wait_for_output(
        "test $(date +%s) -gt $(date +%s -d $(cut -d '|' -f 2 before)) && echo later",
        "later\n",
    );
    site.assert_output("scancel 1", "");
    site.wait_for_output("sacct -nXP -o End -j 1 | grep -c Unknown", "0\n[1]");
    site.assert_output("sacct -nXP -o JobID,End -j 1 | grep -cxFf before", "1\n");
}

#[test]
fn a_held_task_hides_no_other_task_from_sacct() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-5%1 --wrap 'sleep 600'; scontrol hold 1_4", "");
    site.wait_for_output("sacct -nXP -o JobID,State | xargs", "1_1|RUNNING 1_[2-3,5]|PENDING\n");
}

#[test]
fn a_resumed_array_keeps_the_size_of_its_tasks() {
    let site = start();
    let script = "'echo $SLURM_NTASKS $(srun printenv SLURMD_NODENAME | sort -u | wc -l) >>seen; test $SLURM_ARRAY_TASK_ID = 1 -o -e ok'";
    site.assert_output(
        &format!("sbatch -Q -W -a 1-2 -N2 -n2 -t 5 --signal B:CONT --no-requeue --wrap {script}"),
        "[1]",
    );
    site.assert_output("touch ok; id=$(dcrun -q --resume 1 --detach); dcctl wait $id >/dev/null; scontrol show job $id | grep -c Requeue=1; cat seen", "0\n2 2\n2 2\n2 2\n");
}

#[test]
fn a_resumed_array_waits_for_what_it_has_waited_for() {
    let site = start();
    site.assert_output("sbatch -Q -H -a 1-2 --wrap 'test $SLURM_ARRAY_TASK_ID = 1 -o -e ok'", "");
    site.assert_output(
        "sbatch -Q -a 1-2 -d aftercorr:1 --wrap 'echo $SLURM_ARRAY_TASK_ID >>ran'; scontrol release 1",
        "",
    );
    site.wait_for_output("squeue -h; cat ran", "1\n");
    site.assert_output("dcctl wait $(dcrun -q --resume 2 --detach) >/dev/null 2>&1; cat ran", "1\n");
    site.assert_output("sacct -nXP -j 3 -o State | sort -u", "CANCELLED\n");
    site.assert_output("mkdir ok; dcrun -q --resume 1 --detach; dcctl wait $(dcrun -q --resume 3 --detach) >/dev/null; cat ran", "4\n1\n2\n");
}

#[test]
fn a_resumed_array_keeps_its_begin_time_and_its_changed_limits() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-4 -t 5 -b now+1hour --wrap true", "");
    site.assert_output(
        "scontrol update job=1 ArrayTaskThrottle=2; scontrol update job=1 TimeLimit=7; scancel 1",
        "",
    );
    site.wait_for_output("squeue -h", "");
    site.assert_output(
        "dcrun -q --resume 1 --detach; squeue -h -o %i,%l,%r",
        "2\n2_[1-4%2],7:00,BeginTime\n",
    );
}

#[test]
fn a_resume_gives_an_array_another_task_limit_and_notification() {
    let site = start();
    site.assert_output("sbatch -Q -W -a 1-2 -t 5 --wrap 'test -e ok'", "[1]");
    site.assert_output("touch ok; dcrun -q --resume 1 --detach -t 9 --notify 'echo told >told'", "2\n");
    site.wait_for_output("cat told", "told\n");
    site.assert_output("sacct -nXP -j 2 -o State,Timelimit | sort -u", "COMPLETED|00:09:00\n");
}

#[test]
fn a_rerun_has_the_umask_of_its_job() {
    let site = start();
    site.assert_output("(umask 077; sbatch -Q -W -a 1 --wrap 'umask >>seen; false'); dcrun -q --rerun 1 >/dev/null 2>&1; cat seen", "0077\n0077\n");
}

#[test]
fn the_names_of_standard_streams_are_those_of_the_command() {
    let site = start();
    site.assert_output("mkdir sub; ln -s /dev/stdout link; ln -s /dev/stdout sub/inner", "");
    site.assert_output("dcrun -q -n1 -D sub -o inner echo o", "o\n");
    for command in ["srun -n1", "dcrun -q -n1", "dcrun -q --local -n1"] {
        for (options, wanted) in [
            ("-o /dev/stdout", "out:e\nout:o\n"),
            ("-o link", "out:e\nout:o\n"),
            ("-o /dev/stderr", "err:e\nerr:o\n"),
            ("-o /dev/fd/1 -e /dev/stderr", "err:e\nout:o\n"),
            ("-o none -e /dev/stdout", "out:e\n"),
        ] {
            let line =
                format!("{command} {options} sh -c 'echo o; echo e >&2' >out 2>err; grep . out err | sort");
            site.assert_output(&line, wanted);
        }
        site.assert_output(&format!("seq 3 | {command} -i /dev/stdin wc -l"), "3\n");
        site.assert_output(&format!("{command} -o /dev/fd/3 true 3>out 2>&1 | grep -c descriptor"), "1\n");
    }
}

#[test]
fn the_entries_of_an_array_may_be_longer_than_a_journal_record() {
    let mut site = start();
    let mut ranges = Vec::new();
    let mut middles = Vec::new();
    for number in 0..3000 {
        let first = 1_000_000_000 + 8 * number;
        ranges.push(format!("{first}-{}", first + 5));
        middles.push(format!("{}-{}", first + 2, first + 3));
    }
    let name = "n".repeat(1024);
    let label = "c".repeat(256);
    let options = format!("-Q -H -J {name} --comment {label} --wckey {label}");
    site.assert_output(&format!("sbatch {options} -a 1-200,{} --wrap true", ranges.join(",")), "");
    // Each task with its own limit gets an entry, and so does each list of 30 ranges.
    site.assert_output("scontrol update 'JobId=1_[1-200]' TimeLimit=5", "");
    site.assert_output(&format!("scancel '1_[{}]'", middles.join(",")), "");
    site.assert_output("scancel 1", "");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.assert_output("sacct -nXP -o State -j 1 | grep -c CANCELLED", "500\n");
}

#[test]
fn a_task_of_one_node_reports_on_the_jobs_of_its_cluster() {
    let site = start();
    site.assert_output("sbatch -Q -W -J first --wrap true", "");
    site.assert_output("sbatch -Q -W -a 1-2 -o out%a --wrap 'for job in 1 first $SLURM_JOB_ID; do dcrun --report $job; done'", "");
    site.assert_output(
        "grep '^job ' out1",
        "job 1 (first): completed\njob 1 (first): completed\njob 2_1 (wrap): running\n",
    );
}

#[test]
fn a_running_task_keeps_its_memory_when_its_array_is_changed() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-2%1 -N2 --mem 10 --wrap 'sleep 600'", "");
    site.wait_for_output("squeue -h -t R -o %i", "1_1\n");
    for key in ["MinMemoryNode", "MinMemoryCPU"] {
        site.assert_output(
            &format!("scontrol update job=1 {key}=30"),
            "1_1: Job is no longer pending execution\n[1]",
        );
        site.assert_output("squeue -h -o %i,%m | sort", "1_1,10M\n1_2,30M\n");
    }
}

#[test]
fn a_job_whose_steps_are_stopped_is_listed_as_stopped() {
    let mut site = start();
    site.assert_output(
        "for array in '' -a1-2; do sbatch -Q -H $array --wrap 'srun sh -c \"echo \\$\\$ >>up; exec sleep 600\"'; done",
        "",
    );
    site.assert_output("scontrol release 1,2", "");
    site.wait_for_output("cat up | wc -l", "3\n");
    site.assert_output("scancel -s STOP 1 2_1; squeue -h -o %i,%t | sort | xargs", "1,ST 2_1,ST 2_2,R\n");
    site.wait_for_output("ps -o state= -p \"$(xargs <up)\" | grep -c T", "2\n");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.wait_for_output("squeue -h -o %i,%t | sort | xargs", "1,ST 2_1,ST 2_2,R\n");
    site.assert_output("scancel -s CONT 1 2_1; squeue -h -o %t | xargs", "R R R\n");
}

#[test]
fn a_task_whose_script_is_stopped_is_listed_as_stopped() {
    let mut site = start();
    let states = "squeue -h -o %i,%t | sort | xargs";
    site.assert_output("sbatch -Q -a1-2 --wrap 'echo $$ >>up; exec sleep 600'", "");
    site.wait_for_output("cat up | wc -l", "2\n");
    site.assert_output(&format!("scancel -f -s STOP 1_1; {states}"), "1_1,ST 1_2,R\n");
    site.wait_for_output("ps -o state= -p \"$(xargs <up)\" | grep -c T", "1\n");
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.wait_for_output(states, "1_1,ST 1_2,R\n");
    site.assert_output(&format!("scancel -f -s STOP 1; {states}"), "1_1,ST 1_2,ST\n");
    site.assert_output(&format!("scancel -f -s CONT 1_1; {states}"), "1_1,R 1_2,ST\n");
    site.assert_output("scancel 1", "");
}

#[test]
fn a_dcrun_in_a_task_of_two_nodes_is_a_step_of_that_task() {
    let site = start();
    site.assert_output("sbatch -Q -W -a 7 -N2 --wrap 'dcrun -n1 true'", "");
    site.wait_for_output("sacct -nP -j 1 -o jobid", "1_7\n1_7.batch\n1_7.dcrun2\n");
}

#[test]
fn a_step_prints_at_once_into_the_log_of_a_script_with_a_file_of_errors() {
    let site = start();
    let step = r#"srun python3 -c "print(1); import time; time.sleep(600)""#;
    site.assert_output(
        &format!("unset PYTHONUNBUFFERED; sbatch -Q --stall 1h -o o -e e --wrap '{step}'"),
        "",
    );
    site.wait_for_output("cat o", "1\n");
    site.assert_output("scancel 1", "");
}

#[test]
fn a_wait_for_one_of_many_requeued_tasks_does_not_take_its_earlier_run() {
    let site = start();
    site.assert_output("sbatch -Q -H -a 1-300 --wrap true; scancel 1", "");
    site.wait_for_output("squeue -h", "");
    site.assert_output("scontrol requeuehold 1; timeout 1 dcctl wait 1_300", "[124]");
}

#[test]
fn a_filter_signals_the_tasks_of_an_srun_once() {
    let site = start();
    site.assert_output(
        "srun -J twice sh -c 'trap : USR1; touch up; while :; do sleep 0.05; done' >/dev/null 2>&1 &",
        "",
    );
    site.wait_for_output("ls up", "up\n");
    site.assert_output("dccancel -n twice -s USR1 2>&1 | grep -c signal; scancel 1", "1\n");
}

#[test]
fn the_last_task_requeues_its_whole_array_by_a_wildcard() {
    let site = start();
    let script = r#"echo $SLURM_ARRAY_TASK_ID >>runs
        [ $SLURM_ARRAY_TASK_ID = 1 ] || [ -e again ] || { touch again; scontrol requeue "1_*"; sleep 600; }"#;
    site.assert_output(&format!("sbatch -Q -a 1-2%1 --wrap '{script}'"), "");
    site.wait_for_output("sort runs | xargs", "1 1 2 2\n");
}

#[test]
fn a_mistyped_dcrun_of_a_script_names_no_other_job() {
    let site = start();
    site.assert_output("sbatch -Q -H --wrap true; sbatch -Q -H --wrap true", "");
    site.assert_output(
        "dccancel 1.dcrun2 2>&1 | grep -c 'no dcrun of job 1'; squeue -h -o %i | xargs",
        "1\n1 2\n",
    );
}

#[test]
fn a_renamed_job_keeps_its_file_and_a_job_of_a_task_has_its_index() {
    let site = start();
    site.assert_output("sbatch -Q -H -J one -o %x.out --wrap 'echo 1'; scontrol update job=1 name=two", "");
    site.assert_output("scontrol release 1; dcctl wait 1 >/dev/null 2>&1; cat one.out", "1\n");
    site.assert_output(
        r#"sbatch -Q -a 3 --wrap 'sbatch -o child --wrap "printenv SLURM_ARRAY_TASK_ID"'"#,
        "",
    );
    site.wait_for_output("cat child", "3\n");
}

#[test]
fn a_script_gets_the_variables_of_a_login_on_request() {
    let site = start();
    let submit = "env -u SHELL HOME=$PWD sbatch -Q -W -o out --wrap 'echo ${FROM_PROFILE-none}'";
    site.assert_output("echo export FROM_PROFILE=1 >.profile", "");
    site.assert_output(&format!("{submit}; cat out; {submit} --get-user-env; cat out"), "none\n1\n");
}

#[test]
fn a_task_is_booked_with_the_node_that_it_has_lost() {
    let site = start();
    site.assert_output(
        "sbatch -Q --no-kill -a 1 -N2 --wrap 'touch up; until [ -e go ]; do sleep 0.05; done'",
        "",
    );
    site.wait_for_output("ls up", "up\n");
    site.assert_output("scontrol update node=n2 state=down reason=repair", "");
    site.wait_for_output("squeue -h -o %N", "n1\n");
    site.assert_output("touch go", "");
    site.wait_for_output("sacct -XnP -j 1 -o state,nodelist", "COMPLETED|n[1-2]\n");
}

#[test]
fn salloc_rings_the_bell_of_a_terminal_on_request() {
    let site = start();
    for (option, count) in [("--bell", "1\n"), ("--no-bell", "0\n")] {
        site.assert_output(
            &format!("script -qc 'salloc {option} true' /dev/null </dev/null | tr -cd '\\a' | wc -c"),
            count,
        );
    }
}

#[test]
fn an_end_that_waits_for_the_disk_is_never_shown_without_its_status() {
    let mut cluster = OneHostCluster::start();
    cluster.kill_dcsched();
    cluster.env.push(("LD_PRELOAD", dc_integration::fixtures::library_fixture("slow_disk")));
    cluster.start_dcsched();
    cluster.env.clear();
    let site = SlurmCommandCluster::new(cluster);
    site.assert_output("sbatch -Q --wrap 'exit 7'", "");
    let watcher = "until scontrol -o show job 1 | grep -o 'JobState=FAILED.*ExitCode=[^ ]*'; do :; done";
    let watchers = format!("for n in 1 2 3 4; do {watcher} & done | sed 's/.* //'; wait");
    site.assert_output(&watchers, &"ExitCode=7:0\n".repeat(4));
}

#[test]
fn a_requeue_after_the_end_stays_within_the_limit_on_submitted_jobs() {
    let site = start();
    site.assert_output(
        "printf '[limits]\\nper_user = { submitted = 2 }\\n' >>dc.toml; dcctl reload >/dev/null",
        "",
    );
    site.assert_output("sbatch -QW -a 1-2 --wrap true; sbatch -QH --wrap true", "");
    let refusal = site.sh("dcctl requeue 1");
    assert!(refusal.contains("may have 2 submitted jobs") && refusal.ends_with("[1]"), "{refusal}");
    site.assert_output("scontrol requeuehold 1_1", "");
    assert!(site.sh("scontrol requeuehold 1_2").ends_with("[1]"));
    site.assert_output("squeue -hr -o %i | sort | xargs", "1_1 2\n");
}

#[test]
fn lists_of_reservations_show_their_cores_repetition_and_attraction() {
    let site = start();
    let table = "[[reservations]]\nname = 'r'\nnodes = 'n[1-2]'\ncores = 1\nrepeat = 'weekdays'\nmagnetic = true\n\
                 from = '2020-01-01 08:00'\nuntil = '2020-01-01 09:00'\nusers = 'all'\n";
    site.assert_output(&format!("echo \"{table}\" >>dc.toml; dcctl reload >/dev/null"), "");
    site.assert_output("dcctl reservations -nP | cut -d'|' -f9-", "1|weekdays|yes\n");
    site.assert_output(
        "scontrol show res | grep -o 'NodeCnt.*'",
        "NodeCnt=2 CoreCnt=2 Flags=WEEKDAY,SPEC_NODES,MAGNETIC\n",
    );
}

#[test]
fn the_end_of_a_reservation_leaves_the_waiting_tasks_of_an_array() {
    for size in ["-c 1", "-N 2"] {
        let site = start();
        let table = "[[reservations]]\nname = 'r'\nnodes = 'n[1-2]'\nfrom = 2020-01-01\nuntil = 2120-01-01\nusers = 'all'";
        site.assert_output(&format!("echo \"{table}\" >>dc.toml; dcctl reload >/dev/null"), "");
        site.assert_output(
            &format!("sbatch -Q --reservation r -a 1-3%1 {size} --wrap \"touch up; $WAITS\""),
            "",
        );
        site.wait_for_output("ls up", "up\n");
        site.assert_output("sed -i s/2120/2021/ dc.toml; dcctl reload >/dev/null", "");
        site.wait_for_output("sacct -nPX -j 1_1 -o state", "TIMEOUT\n");
        site.wait_for_output(
            "squeue -hr -o '%i %r' | xargs",
            "1_2 ReservationDeleted 1_3 ReservationDeleted\n",
        );
        site.assert_output("touch go; dcctl update 1 reservation= >/dev/null", "");
        site.wait_for_output("sacct -nPX -j 1 -o state | xargs", "TIMEOUT COMPLETED COMPLETED\n");
    }
}

#[test]
fn top_refuses_a_single_task() {
    let site = start();
    site.assert_output("sbatch -QH -a 1-3 --wrap true; scontrol top 1", "");
    let refusal = site.sh("scontrol top 1_3");
    assert!(refusal.contains("name the whole array") && refusal.ends_with("[1]"), "{refusal}");
}

#[test]
fn an_immediate_srun_waits_for_the_victims_that_it_has_preempted() {
    let site = start();
    let table = "[[qos]]\nname = 'normal'\n[[qos]]\nname = 'high'\npreempts = ['normal']";
    site.assert_output(&format!("echo \"{table}\" >>dc.toml; dcctl reload >/dev/null"), "");
    let victim = "trap 'sleep 2; exit' TERM; touch up; sleep 600 & wait";
    site.assert_output(&format!("DC_GRACE=30 sbatch -Q -n 4 --no-requeue --wrap \"{victim}\""), "");
    site.wait_for_output("ls up", "up\n");
    site.assert_output("srun -Q -I -q high echo ran", "ran\n");
}

#[test]
fn salloc_ends_with_its_command_while_its_job_is_suspended() {
    let site = start();
    site.assert_output("salloc -Q sh -c 'scontrol suspend 1; exit 3'", "[3]");
    site.wait_for_output("sacct -nPX -o state", "FAILED\n");
}

#[test]
fn the_step_of_a_script_saves_before_it_is_stopped() {
    for (array, stop) in [
        ("", "scontrol requeuehold 1"),
        ("-a 1", "scontrol requeuehold 1"),
        ("", "dcctl update 1 time=1s"),
        ("-a 1", "scancel -s STOP 1_1; scontrol requeuehold 1"),
    ] {
        let site = start();
        let program = "trap 'mkdir ck; echo 1 >ck/w; sleep 1; echo >ck/end' USR1; touch up; while :; do sleep 0.1; done";
        std::fs::write(site.0.path("program"), program).unwrap();
        let options = "--checkpoint-files ck --checkpoint-done end --save-by USR1";
        site.assert_output(&format!("DC_GRACE=30 sbatch -Q {array} {options} --wrap 'srun sh program'"), "");
        site.wait_for_output("ls up", "up\n");
        site.assert_output(&format!("{stop} >/dev/null"), "");
        site.wait_for_output("squeue -h -t R,CG", "");
        site.wait_for_output("ls ck", "end\nw\n");
    }
}

#[test]
fn a_script_does_not_restart_on_the_file_that_its_killed_task_had_open() {
    let site = start();
    let program = r#"[ ! -e state ] || exec wc -l <state >lines
        seq 1000 >state; until find "$1/ckpt" -name '*01.ckpt' ! -name '.*' | grep -q .; do sleep 0.02; done
        exec 3>state; seq 500 >&3; until head -qc 13 .dc-saving-* 2>&- 3>&- | grep -qa state 3>&-; do sleep 0.02 3>&-; done; kill -9 $$"#;
    std::fs::write(site.0.path("program"), program).unwrap();
    site.assert_output(
        "DC_GRACE=30 sbatch -Q --checkpoint-files state --wrap 'srun sh program $DC_SPOOL'",
        "",
    );
    site.wait_for_output("sacct -nPX -o state", "COMPLETED\n");
    site.assert_output("cat lines", "1000\n");
}

#[test]
fn the_suspension_of_a_task_is_no_run_time_of_its_dcrun() {
    let site = start();
    std::fs::write(site.0.path("program"), "echo >>runs; eval \"$WAITS\"; sleep 0.5").unwrap();
    site.assert_output("sbatch -Q -a 1 --wrap 'dcrun -t 10s --subtask-time 10s sh program'", "");
    site.wait_for_output("ls runs", "runs\n");
    site.assert_output("scontrol suspend 1_1; sleep 11; touch go; scontrol resume 1_1", "");
    site.wait_for_output("sacct -nPX -o state; wc -l <runs", "COMPLETED\n1\n");
}

#[test]
fn use_stays_with_its_time_and_account() {
    let site = start();
    site.assert_output("sbatch -Q -A old -c 2 --wrap \"sleep 2; touch up; $WAITS\"", "");
    site.wait_for_output("ls up", "up\n");
    site.assert_output("scontrol suspend 1; sleep 3", "");
    let report = "sreport -nP -t seconds cluster UserUtilizationByAccount format=Account,Used end=now";
    site.assert_output(&format!("{report} start=now-1seconds | grep -v '|0$'"), "[1]");
    site.assert_output("scontrol requeuehold 1", "");
    site.wait_for_output("squeue -ho %t", "PD\n");
    site.assert_output("scontrol update jobid=1 account=new", "");
    site.assert_output(&format!("{report} start=now-1hours | grep -v '|0$' | cut -d'|' -f1"), "old\n");
}

#[test]
fn a_step_waits_for_its_paused_earlier_run() {
    let dir = dc_integration::TestDir::new();
    let program = r#"[ -z "$1" ] || exec cat "$1"; echo saved >state-1
        until find $DC_SPOOL/ckpt -name '*.ckpt' ! -name '.*' | grep -q .; do sleep 0.02; done; touch up; exec sleep 600"#;
    dir.write_script("program", program);
    std::fs::create_dir(dir.path("script")).unwrap();
    let step_of_run = |attempt: &str| {
        let command = dir
            .dcrun("--checkpoint-files state-* --restart-with")
            .arg("{command} {checkpoint}")
            .arg("./program");
        let command =
            command.env("DC_JOB_UUID", "1").env("DC_SUBTASK", "0").env("DC_SPOOL", dir.path("script"));
        command.env("DC_ARRAY_TASK_ID", "1").env("DC_ATTEMPT", attempt).start()
    };
    let earlier = step_of_run("1");
    dc_integration::until("the save", || dir.path("up").exists().then_some(()));
    let later = step_of_run("2");
    later.wait_for_stderr("waits for its earlier run");
    earlier.signal(nix::sys::signal::Signal::SIGTERM);
    let _ = earlier.finish();
    assert_eq!(later.finish().assert_status(0).stdout_text(), "saved\n");
}

#[test]
fn srun_refuses_its_streams_before_it_makes_a_job() {
    let site = start();
    site.assert_output(
        "for option in -o -e; do srun $option 0 true; done 2>&1 | grep -c 'number of a task'",
        "2\n",
    );
    site.assert_output("sbatch --parsable -H --wrap true", "1\n");
}
