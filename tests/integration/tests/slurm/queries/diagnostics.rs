//! The options and commands with which users look into a job, and the warnings for options without effect.

use super::SlurmCommandCluster;
use dc_integration::one_host_cluster::OneHostCluster;

fn start() -> SlurmCommandCluster {
    SlurmCommandCluster::new(OneHostCluster::start())
}

#[test]
fn verbose_options_print_options_tasks_and_masks() {
    let site = start();
    site.assert_output(
        "srun -w n1 -n2 --cpu-bind=verbose,cores true 2>&1 | sed 's/\\[[0-9]*\\]/[PID]/' | grep cpu-bind | sort",
        "srun: cpu-bind=MASK - n1, task  0  0 [PID]: mask 0x1 set\n\
         srun: cpu-bind=MASK - n1, task  1  1 [PID]: mask 0x2 set\n",
    );
    site.assert_output(
        "srun -v -w n2 -n1 true 2>&1 | grep -cE '^srun: (ntasks +: 1|jobid .*n2.*|n2: task 0: (Started.*|Completed))$'",
        "4\n",
    );
    site.assert_output("salloc -v -J x true 2>&1 | grep job-name", "salloc: job-name            : x\n");
    site.assert_output("sbatch -v -H -Q --wrap true 2>&1 | grep hold", "sbatch: hold                : set\n");
    site.assert_output(
        "(SBATCH_DEBUG=1 sbatch -H --wrap true; SALLOC_DEBUG=1 salloc true; SLURM_DEBUG=1 srun true) 2>&1 | grep 'defined options' | grep -v end",
        "sbatch: defined options\nsalloc: defined options\nsrun: defined options\n",
    );
}

#[test]
fn options_without_effect_get_a_warning() {
    let site = start();
    site.assert_output(
        "salloc -Q srun -p main --time-min 1 --mail-type END -T 4 true",
        "srun: Warning: without effect in dc: --threads\n\
         srun: Warning: without effect in a step: --mail-type, --time-min\n",
    );
    site.assert_output("salloc -Q srun -Q --time-min 1 true", "");
    site.assert_output(
        "sbatch -Q -H --prefer x --gres-flags one-task-per-sharing --wrap true",
        "sbatch: Warning: without effect in dc: --prefer, --gres-flags=one-task-per-sharing\n",
    );
    site.assert_output("srun -M other true 2>/dev/null", "[1]");
    site.assert_output("salloc -M other true 2>/dev/null", "[1]");
    site.assert_output("srun -Q -M all echo here", "here\n");
}

#[test]
fn scontrol_shows_cpus_steps_scripts_and_free_memory() {
    let site = start();
    let script = "#!/bin/sh\nsrun sh -c \"$WAITS\"\n";
    std::fs::write(site.0.path("script"), script).unwrap();
    site.assert_output("scontrol show step; scontrol -Q show step", "No job steps in the system\n");
    site.assert_output("sbatch --parsable -N2 -n4 --mem 10 script", "1\n");
    site.wait_for_output(
        "scontrol -o show step | grep -oE '(StepId|NodeList|CPUs|Tasks)=[^ ]*' | xargs",
        "StepId=1.batch NodeList=n1 CPUs=2 Tasks=1 StepId=1.0 NodeList=n[1-2] CPUs=4 Tasks=4\n",
    );
    site.assert_output(
        "scontrol show step | grep -o 'TRES=.*'",
        "TRES=cpu=2,mem=10M,node=1\nTRES=cpu=4,mem=20M,node=2\n",
    );
    site.assert_output("scontrol show step 1.0 | grep -c StepId", "1\n");
    site.assert_output("scontrol show step 1.7", "Job step 1.7 not found\n[1]");
    site.assert_output("scontrol show step 99", "slurm_get_job_steps error: Invalid job id specified\n[1]");
    site.assert_output(
        "scontrol -d show job 1 | grep CPU_IDs",
        "     Nodes=n[1-2] CPU_IDs=0-1 Mem=10 GRES=\n",
    );
    site.assert_output("scontrol show job 1 | grep CPU_IDs", "[1]");

    site.assert_output("scontrol write batch_script 1 -", script);
    site.assert_output(
        "scontrol write batch_script 1 && cmp script slurm-1.sh",
        "batch script for job 1 written to slurm-1.sh\n",
    );
    site.assert_output(
        "scontrol write batch_script 99",
        "job script retrieval failed: Invalid job id specified\n[1]",
    );

    site.wait_for_output(
        "scontrol show node | grep -c 'FreeMem=[1-9]'; sinfo -hNo %e | grep -c '^[1-9]'",
        "2\n2\n",
    );
    site.assert_output(
        "scontrol show config | grep -E '^(GresTypes|PreemptMode|SLURM_VERSION) ' | tr -s ' '",
        "GresTypes = (null)\nPreemptMode = OFF\nSLURM_VERSION = 25.05.0\n",
    );
    site.assert_output("touch go", "");
}

#[test]
fn scancel_asks_before_each_job() {
    let site = start();
    site.submit("-H -J a --wrap true", 1);
    site.submit("-H -J b --wrap true", 2);
    let first = "Cancel job_id=1 name=a partition=main [y/n]? ";
    let second = "Cancel job_id=2 name=b partition=main [y/n]? ";
    site.assert_output("scancel -i --me </dev/null", &[first, second].concat());
    site.assert_output("printf 'what\\nn\\ny\\n' | scancel -i 1 2", &[first, first, second].concat());
    site.wait_for_output("squeue -h -o %i", "1\n");
}

#[test]
fn scancel_asks_before_each_step() {
    let site = start();
    site.submit("-J a --wrap 'srun --overlap sleep 600 & srun --overlap sleep 600; wait'", 1);
    site.wait_for_output("squeue -s -h -o %i | grep -c '^1.[01]$'", "2\n");
    let questions = ["1.0", "1.1"].map(|step| format!("Cancel step_id={step} name=a partition=main [y/n]? "));
    site.assert_output("printf 'n\\ny\\n' | scancel -i 1.0 1.1", &questions.concat());
    site.wait_for_output("squeue -s -h -o %i | grep '^1.[01]$'", "1.0\n");
}

#[test]
fn an_salloc_without_a_shell_has_no_batch_step_in_the_books() {
    let site = start();
    site.assert_output("salloc -Q --no-shell; scancel 1", "");
    site.wait_for_output("sacct -nP -j 1 -o jobid,state | cut -d' ' -f1", "1|CANCELLED\n");
}

#[test]
fn sattach_follows_a_step_and_ends_with_its_status() {
    let site = start();
    let task = "echo early; touch up.$SLURM_PROCID; eval \"$WAITS\"; echo late; exit 3";
    std::fs::write(site.0.path("task"), task).unwrap();
    site.assert_output("sbatch --parsable -N2 -n2 --wrap 'srun sh task'", "1\n");
    site.wait_for_output("ls up.*", "up.0\nup.1\n");
    site.wait_for_output(
        "sattach --layout 1.0",
        "Job step layout:\n\t2 tasks, 2 nodes (n[1-2])\n\n\tNode 0 (n1), 1 task(s): 0 \n\tNode 1 (n2), 1 task(s): 1 \n",
    );
    site.assert_output(
        "sattach 1.9",
        "sattach: error: Could not get job step info: Invalid job id specified\n[1]",
    );
    site.assert_output("sattach 1", "sattach: error: Failed to parse stepid from command line options\n[1]");
    site.assert_output("(sattach -Q -l --output-filter 1 1.0; echo $?) >seen 2>&1 &", "");
    site.wait_for_output("cat seen", "1: early\n");
    site.assert_output("touch go", "");
    site.wait_for_output("cat seen", "1: early\n1: late\n3\n");
}

#[test]
fn sbcast_copies_a_file_to_the_nodes_of_a_job() {
    let site = start();
    site.assert_output(
        "head -c 3000000 /dev/urandom >data; chmod 750 data; touch -d @86400 data; mkdir to",
        "",
    );
    site.assert_output(
        "salloc -Q -w n1 sbcast -p data to/ && stat -c '%a %Y' to/data && cmp data to/data",
        "750 86400\n",
    );
    site.assert_output(
        "salloc -Q -w n1 sbcast data to/data 2>&1 | sed 's| /.*/| |'",
        "sbcast: error: n1: data: File exists\n",
    );
    site.assert_output("salloc -Q -w n1 sbcast data to/data 2>/dev/null", "[17]");
    site.assert_output("salloc -Q -w n1 sbcast -f data to 2>&1 | grep -c 'Not a regular file'", "1\n");
    site.assert_output(
        "echo new >data; salloc -Q -N2 -n3 sbcast -f data to/data; cat to/data; ls -A to",
        "new\ndata\n",
    );
    site.wait_for_output(
        "sacct -nP --name sbcast -S now-1hour -o jobname,ntasks,nnodes | grep -c '^sbcast|2|2$'",
        "1\n",
    );
    site.assert_output("sbcast data to/data 2>/dev/null", "[1]");
    site.assert_output(
        "echo newer >data; SBCAST_FORCE=1 salloc -Q -w n1 sbcast data to/data; cat to/data",
        "newer\n",
    );
}

#[test]
fn scancel_full_signals_a_step_only_through_its_srun() {
    let site = start();
    // The second srun is outside the script's process group, so only a signal to the step itself would reach its task.
    site.assert_output(
        r#"echo 'trap "echo $1 USR1 >>got" USR1; trap "echo $1 USR2 >>got" USR2; echo >>up; while :; do sleep 0.05; done 2>/dev/null' >task
        sbatch -Q -n2 --wrap 'trap : USR1; srun --overlap -n1 sh task near &
        setsid srun --overlap -n1 sh task far & while :; do wait; done'"#,
        "",
    );
    site.wait_for_output("cat up | wc -l", "2\n");
    site.assert_output("scancel -f -s USR1 1", "");
    site.wait_for_output("cat got", "near USR1\n");
    site.assert_output("scancel -s USR2 1", "");
    site.wait_for_output("sort got", "far USR2\nnear USR1\nnear USR2\n");
}

#[test]
fn an_srun_of_whole_nodes_has_as_many_tasks_as_fit() {
    let site = start();
    site.assert_output("srun -N1 -c1 --exclusive echo x", "x\nx\n");
    site.assert_output("srun -N1 -c1 echo x; srun -N1 --exclusive echo x", "x\nx\n");
}

#[test]
fn a_held_task_has_priority_zero() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-2 -b now+1hour --wrap true; scontrol hold 1_2", "");
    site.assert_output("squeue -h -r -o '%i %Q' | grep ' 0$'", "1_2 0\n");
}

#[test]
fn sacct_lists_a_cancelled_task_of_an_array_that_has_not_started() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-3 -b now+1hour --wrap true; scancel 1_2", "");
    site.assert_output("sacct -nP -j 1 -o state | cut -d' ' -f1 | sort", "CANCELLED\nPENDING\n");
    site.assert_output("sacct -nP -o state | cut -d' ' -f1", "CANCELLED\n");
}

#[test]
fn an_salloc_shows_its_own_command_and_directory() {
    let site = start();
    site.assert_output("mkdir here; cd here; salloc -Q echo 'a b'", "a b\n");
    site.assert_output("dcrun --report 1 | grep -cE \"command: echo 'a b'$|directory: .*/here$\"", "2\n");
    site.assert_output("sacct -nP -j 1 -o workdir,submitline | sed 's,.*/,,'", "here|\n");
    site.assert_output("sacct -B -j 1 | tail -n 1", "NONE\n");
}

#[test]
fn sbcast_writes_through_a_link_and_refuses_a_suspended_task() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-2 --wrap 'echo >>up; sleep 600'", "");
    site.wait_for_output("cat up | wc -l", "2\n");
    site.assert_output("scontrol suspend 1_2; echo new >data; echo old >target; ln -s target link", "");
    site.assert_output("sbcast -f -j 1_1 data link; readlink link; cat target", "target\nnew\n");
    for job in ["1", "1_2"] {
        site.assert_output(
            &format!("sbcast -j {job} data copy"),
            &format!("sbcast: error: job {job} is suspended: dc copies only to a job that runs\n[1]"),
        );
    }
}

#[test]
fn sattach_ends_the_unfinished_line_of_each_task() {
    let site = start();
    std::fs::write(site.0.path("task"), "echo early; echo >>up; eval \"$WAITS\"; printf part").unwrap();
    site.assert_output("sbatch -Q -n2 --wrap 'srun sh task'", "");
    site.wait_for_output("cat up | wc -l", "2\n");
    site.assert_output("(sattach -Q -l 1.0; echo end) >seen 2>&1 &", "");
    site.wait_for_output("grep -c early seen", "2\n");
    site.assert_output("touch go", "");
    site.wait_for_output("grep -v early seen | sort", "0: part\n1: part\nend\n");
}

#[test]
fn scontrol_says_where_it_differs_from_slurm() {
    let site = start();
    site.assert_output("scontrol version", &site.sh("scontrol -V"));
    site.assert_output("sbatch -Q -W --wrap false", "[1]");
    site.assert_output(
        "scontrol requeuehold 1 State=x; squeue -h -t PD,R",
        "scontrol: error: requeuehold does not take State=x\n",
    );
    site.assert_output(
        "scontrol requeuehold State=SpecialExit 1 && squeue -h -o %r",
        "scontrol: Warning: dc has no state SPECIAL_EXIT: a held job is PENDING\nJobHeldUser\n",
    );
    site.assert_output(
        "scontrol update job=1 priority=1",
        "scontrol: Warning: dc adds Priority to the job's own priority, and cannot lower that\n",
    );
}

#[test]
fn scancel_says_when_it_finds_no_job() {
    let site = start();
    site.assert_output(
        "scancel -i 9",
        "scancel: error: Kill job error on job id 9: Invalid job id specified\n[1]",
    );
    site.assert_output("scancel -v -n other", "scancel: error: No active jobs match ALL job filters\n");
}

#[test]
fn srun_and_salloc_say_that_their_partition_is_down() {
    let site = start();
    site.0.configure("[[queues]]\nname = 'main'");
    site.assert_output("scontrol reconfigure; scontrol update PartitionName=main State=DOWN", "");
    site.assert_output("srun true >a.log 2>&1 & salloc true >b.log 2>&1 &", "");
    site.wait_for_output(
        "grep -h DOWN a.log b.log",
        "srun: Partition in DOWN state\nsalloc: Partition in DOWN state\n",
    );
    site.assert_output("scancel --me", "");
}

#[test]
fn srun_says_that_it_stops_a_step_without_a_reader() {
    let site = start();
    site.assert_output(
        "srun yes 2>log | head -n 1; grep reader log",
        "y\nsrun: standard output has no reader: dc stops the step\n",
    );
}

#[test]
fn tasks_see_a_terminal_unless_their_output_is_piped_or_redirected() {
    let site = start();
    site.assert_output("mkdir two; touch two/a two/b; srun ls two | wc -l", "2\n");
    site.assert_output("echo text | srun gzip >packed; gunzip <packed", "text\n");
    site.assert_output("sbatch -QW --wrap 'srun ls two >>list'; srun ls two >>list; wc -l <list", "4\n");
    site.assert_output("PAGER=less sbatch -QW -o pager --wrap 'srun printenv PAGER'; cat pager", "cat\n");
    site.assert_output("srun -u test -t 1 >out && sbatch -QW -e errors --wrap 'srun test -t 1'", "");
}
