//! Several jobs at once on nodes of 4, 6, 8 and 4 cores, of which the last two have GPUs.

use crate::random_requests::start_dc;

const PRELUDE: &str = r#"set -e
hold() { sbatch --parsable -o /dev/null "$@" --wrap 'touch began; exec sleep 600'; }
# A script that is requeued before its node has begun it has had no run.
requeue() {
    until rm began 2>/dev/null; do sleep 0.05; done
    scontrol requeuehold $1; until [ -n "$(squeue -h -t PD)" ]; do sleep 0.05; done
}
running() { until [ "$(squeue -hr -t R | wc -l)" = "$1" ]; do sleep 0.05; done; }
run() { sbatch -QW -o out "$@"; sort out; }
"#;

/// Runs shell commands on a new site, and compares their output.
#[track_caller]
fn assert_prints(threads: u32, commands: &str, wanted: &[&str]) {
    let Some(site) = start_dc(threads) else { return };
    let out = site.sh(&format!("{PRELUDE}{commands}")).run().assert_status(0).stdout;
    assert_eq!(out.lines().map(str::trim_end).collect::<Vec<_>>(), wanted);
}

#[test]
fn memory_and_cores_are_given_out_independently() {
    let commands =
        "for it in '-c1 --mem=11G' '-c4 --mem=512M' '-c1 --mem=1G'; do hold -w n3 $it >/dev/null; done
        running 2; squeue -h -S i -o '%t %C %m %n'; scontrol -o show node n3 | grep -o 'AllocTRES=.*'
        scontrol show partition | grep -o 'DefMem.*'";
    assert_prints(
        1,
        commands,
        &[
            "R 1 11G n3",
            "R 4 512M n3",
            "PD 1 1G n3",
            "AllocTRES=cpu=5,mem=11.50G",
            "DefMemPerCPU=500 MaxMemPerNode=UNLIMITED",
        ],
    );
}

#[test]
fn tasks_of_an_array_share_nodes_and_keep_off_gpus() {
    let commands = "hold -N2 -c2 -a 1-2 >/dev/null; running 2; hold -G6 -n12 >/dev/null; running 3
        squeue -h -S i -o '%C %D %N'; squeue -h -w n4 -O tres:90 | grep -o 'gres.*'";
    assert_prints(
        1,
        commands,
        &["4 2 n[2-3]", "4 2 n[2-3]", "12 2 n[4-5]", "gres/gpu=6,gres/gpu:a100=4,gres/gpu:t4=2"],
    );
}

#[test]
fn a_launcher_and_dcrun_get_all_cores_of_unequal_nodes() {
    let commands = "run -n10 --wrap 'srun -n2 --external-launcher printenv DC_CPUS; dcrun -q -n10 hostname | sort | uniq -c | xargs'";
    assert_prints(1, commands, &["0-3", "0-5", "4 n2 6 n3"]);
}

#[test]
fn a_step_without_multithreading_counts_cores() {
    let commands = "run --exclusive -w n3 --wrap 'for it in nomultithread multithread; do srun -n1 -c2 --hint=$it printenv SLURM_CPUS_ON_NODE; done'";
    assert_prints(2, commands, &["2", "4"]);
}

#[test]
fn newer_options_follow_slurms_manual() {
    let commands = r#"run -n2 --tres-per-task=cpu=2,gres/gpu:t4=1 --segment=1 --oom-kill-step=0 \
            --wrap 'srun sh -c "echo \$SLURMD_NODENAME \$SLURM_CPUS_PER_TASK \$DC_CPUS \$CUDA_VISIBLE_DEVICES"'
        run -n2 --ntasks-per-core=1 --sockets-per-node=2 --gpus-per-socket=2 --wrap 'echo $(squeue -h -j $SLURM_JOB_ID -o %C) $SLURM_GPUS_ON_NODE'
        sinfo -h -n n3 -o '%c %z'"#;
    assert_prints(2, commands, &["n5 2 0,1 0", "n5 2 2,3 1", "4 4", "12 1:6:2"]);
}

#[test]
fn tasks_are_placed_beside_their_gpus() {
    let commands = r#"run -n6 -G6 --wrap 'srun -l --gpus-per-task=1 printenv CUDA_VISIBLE_DEVICES' | xargs
        run -N2 --ntasks-per-node=3 -G6 --wrap 'srun -l --gpu-bind=single:1 printenv CUDA_VISIBLE_DEVICES
            dcrun -n6 --gpus 1 --mpi=native true 2>&1 | grep -o "have that for 5"' | xargs"#;
    assert_prints(
        1,
        commands,
        &["0: 0 1: 1 2: 2 3: 3 4: 0 5: 1", "0: 0 1: 1 2: 2 3: 0 4: 1 5: 0 have that for 5"],
    );
}

#[test]
fn steps_take_the_cores_and_gpus_that_others_leave() {
    let commands = r#"first='sh -c "touch $SLURM_JOB_ID; exec sleep 600" 2>/dev/null & until [ -e $SLURM_JOB_ID ]; do sleep 0.05; done'
        run -n10 --wrap "srun -N1 -n3 -wn2 --exact $first; srun -n7 --exact printenv SLURM_TASKS_PER_NODE; kill \$!" | uniq -c | xargs
        run -a1 -N1 -n2 -G2 --wrap "srun -n1 -G1 --exact $first; dcrun -q -n1 --gpus 1 printenv DC_GRES_GPU; kill \$!""#;
    assert_prints(1, commands, &["7 1,6", "1"]);
}

#[test]
fn an_array_without_memory_escapes_no_limit() {
    let commands = "sed -i /memory_default/d dc.toml; dcctl reload >/dev/null; hold -w n3 --mem=0 >/dev/null; running 1
        hold -x n4,n5 -a1-6 >/dev/null; running 5; squeue -h -t R -o %N | sort | uniq -c | xargs
        printf '[[queues]]\\nname = %s\\nmemory_default = %s\\n' \"'b'\" \"'1G/cpu'\" >>dc.toml; dcctl reload >/dev/null
        scontrol update job=$(hold -H -a1-2) partition=b 2>&1 | grep -o 'submit it there'";
    assert_prints(1, commands, &["4 n2 1 n3", "submit it there"]);
}

#[test]
fn no_job_escapes_the_rules_of_its_second_queue() {
    let commands = "sed -i /memory_default/d dc.toml
        printf '[[queues]]\\nname = \"%s\"\\n%s\\n' whole 'allocate = \"nodes\"' free '' ruled 'memory_default = \"1G/cpu\"' >>dc.toml
        dcctl reload >/dev/null; dcctl stop free >/dev/null; dcrun -q -p free,ruled true; sacct -nPX -o partition,reqmem
        scontrol update job=$(hold -H -p free -a1-2) partition=whole 2>&1 | grep -o 'submit it there'";
    assert_prints(1, commands, &["ruled|1G", "submit it there"]);
}

#[test]
fn tasks_know_their_process_ids_and_cpu_masks() {
    let commands = r#"run -n2 -c2 -w n2 --wrap 'srun sh -c "echo \$((SLURM_TASK_PID - \$\$)) \$SLURM_CPU_BIND_TYPE\$SLURM_CPU_BIND_LIST"
        srun -n1 --cpu-bind=none printenv SLURM_CPU_BIND_TYPE'"#;
    assert_prints(1, commands, &["0 mask_cpu:0x3,0xC", "0 mask_cpu:0x3,0xC", "none"]);
}

#[test]
fn sacct_counts_threads_and_usage_counts_cores() {
    let commands = "job=$(sbatch --parsable -W -o /dev/null -n4 -w n3 --wrap 'srun true')
        sacct -nP -j $job -o alloccpus | xargs; dcacct --json | grep -o '\"cores\": *[0-9]*' | tr -dc '0-9\\n' | xargs";
    assert_prints(2, commands, &["4 4 4", "2 2"]);
}

#[test]
fn scripts_and_arrays_wait_at_a_lowered_memory_limit() {
    let commands = "jobs=$(hold -H --mem=2G; hold -H -a1-2 --mem=2G)
        sed -i \"/memory_default/a memory_max = '1G'\" dc.toml; dcctl reload >/dev/null
        for job in $jobs; do scontrol release $job; dcctl explain $job | grep -o memory_max; done
        run --wrap true; squeue -h -o %r
        sed -i /memory_max/d dc.toml; dcctl reload >/dev/null; running 3";
    assert_prints(1, commands, &["memory_max", "memory_max", "MaxMemPerLimit", "MaxMemPerLimit"]);
}

#[test]
fn all_jobs_that_name_a_drained_node_say_so() {
    let commands =
        "dcctl drain n3 >/dev/null; for it in -wn3 -wn3 '-wn3 -N2' '-wn3 -a1'; do hold $it >/dev/null; done
        squeue -h -o %r | uniq -c | xargs";
    assert_prints(1, commands, &["4 ReqNodeNotAvail"]);
}

#[test]
fn sacct_shows_the_memory_and_gpus_of_steps() {
    let commands = "job=$(sbatch --parsable -W -o /dev/null -w n4,n5 -n2 -G6 --mem=1G --wrap 'srun true
            srun -N1 -n1 -G1 --mem=100 true; srun --gpus-per-task=1 true; srun --gres=none true')
        sacct -nP -j $job -o alloctres | sed 's/cpu=.,//' | tail -n +2";
    let rows = [
        "gres/gpu=4,mem=1G,node=1",
        "gres/gpu=6,mem=2G,node=2",
        "gres/gpu=1,mem=100M,node=1",
        "gres/gpu=2,mem=2G,node=2",
        "mem=2G,node=2",
    ];
    assert_prints(1, commands, &rows);
}

#[test]
fn memory_max_limits_jobs_without_a_request() {
    let commands = "sed -i \"s/memory_default.*/memory_max = '100M\\/cpu'/\" dc.toml; dcctl reload >/dev/null
        for it in -c2 '-c3 -a1'; do run $it --wrap 'printenv DC_MEM'; done; dcrun -q -n1 -c4 printenv DC_MEM
        run -n2 --mem-per-cpu=150 --wrap 'echo $SLURM_CPUS_ON_NODE $SLURM_MEM_PER_CPU'";
    assert_prints(1, commands, &["200", "300", "400", "3 100"]);
}

#[test]
fn sacct_shows_what_a_script_has_on_its_own_node() {
    let commands = "for it in '' -a1; do
            job=$(sbatch --parsable -W -o /dev/null $it -w n2,n3 -n10 --mem-per-cpu=100 --wrap true)
            sacct -nP -j $job -o nodelist,alloctres
        done
        job=$(sbatch --parsable -W -o /dev/null -G t4:1 --wrap true); sacct -nPX -j $job -o alloctres | grep -o 'gres.*gpu=1'";
    let rows = ["n[2-3]|billing=10,cpu=10,mem=1000M,node=2", "n2|cpu=4,mem=400M,node=1"];
    assert_prints(1, commands, &[&rows[..], &rows, &["gres/gpu:t4=1,gres/gpu=1"]].concat());
}

#[test]
fn interactive_jobs_are_not_requeued() {
    let commands = "salloc -Q sh -c 'scontrol requeue $SLURM_JOB_ID; dcctl requeue $SLURM_JOB_ID; srun echo alive' 2>&1 |
        grep -o 'Only batch jobs\\|cannot run again\\|alive'";
    assert_prints(1, commands, &["Only batch jobs", "cannot run again", "alive"]);
}

#[test]
fn an_urgent_job_preempts_only_the_tasks_that_hold_its_gpus() {
    let commands = r#"printf "[[queues]]\nname = 'urgent'\npreempts = ['all']\n" >>dc.toml; dcctl reload >/dev/null
        task='trap "echo >>stops; sleep 0.$((SLURM_ARRAY_TASK_ID % 2 * 3)); exit 143" TERM; echo >>starts; sleep 600 & wait'
        for gpus in 1 2; do
            : >starts; : >stops
            array=$(sbatch --parsable -o /dev/null -a1-9 -w n4 -G1 --wrap "$task")
            until [ $(wc -l <starts) = 4 ]; do sleep 0.05; done
            run -p urgent -N1 -w n4 -G$gpus --mem=100 --wrap 'wc -l <stops'
            scancel $array; until [ -z "$(squeue -h)" ]; do sleep 0.05; done
        done"#;
    assert_prints(1, commands, &["1", "2"]);
}

#[test]
fn a_memory_request_of_zero_means_all() {
    let commands = "for it in --mem=0 --mem-per-cpu=0 --mem-per-gpu=0; do run -w n5 -G1 $it --wrap 'printenv DC_MEM'; done";
    assert_prints(1, commands, &["8192"; 3]);
}

#[test]
fn waiting_jobs_are_told_their_real_limit_after_the_default_has_risen() {
    let commands = r#"script='echo $SLURM_MEM_PER_CPU $(squeue -h -j $SLURM_JOB_ID -o %m); srun true'
        plain=$(sbatch --parsable -H -o plain --wrap "$script"); array=$(sbatch --parsable -H -a1 -o array --wrap "$script")
        sed -i s/500M/900M/ dc.toml; dcctl reload >/dev/null; scontrol release $plain,$array
        run -d afterok:$plain:$array --wrap 'cat plain array'"#;
    assert_prints(1, commands, &["500 500M", "900 900M"]);
}

#[test]
fn a_step_runs_where_its_job_has_the_memory_and_the_gpus() {
    let commands = "run -w n2,n3 -n10 --wrap 'srun -N1 -n1 --mem=2500M printenv SLURMD_NODENAME'
        run -w n2,n4,n5 --exclusive --wrap 'srun -N2 -n2 -G6 printenv SLURM_GPUS_ON_NODE'";
    assert_prints(1, commands, &["n3", "2", "4"]);
}

#[test]
fn tasks_and_steps_spread_over_the_gpus_of_their_job() {
    let commands = r#"run -w n4,n5 -n12 --gres=gpu:2 --wrap 'srun --gpu-bind=closest printenv SLURM_STEP_GPUS' | uniq -c | xargs
        echo 'touch ran.$SLURM_STEP_GPUS; until [ $(ls ran.* | wc -l) = 4 ]; do sleep 0.05; done' >step
        run -w n4 -n4 -G4 --ntasks-per-gpu=1 --wrap 'for it in 1 2 3 4; do srun -n1 --exact sh step & done; wait'"#;
    assert_prints(1, commands, &["6 0 6 1"]);
}

#[test]
fn a_script_that_cannot_start_on_the_only_node_of_its_size_fails() {
    let commands =
        "mkdir gone; job=$(sbatch --parsable -H -c8 -D gone --wrap true); rmdir gone; scontrol release $job
        run -d afternotok:$job --wrap 'echo it has failed'";
    assert_prints(1, commands, &["it has failed"]);
}

#[test]
fn a_plan_warns_of_mpi_ranks_that_do_not_fit_at_once() {
    let commands = "for mem in 1G 9G; do
            dcrun --plan --mpi=native -n 8 --mem $mem true 2>&1 | grep -c 'may be refused' || true
        done";
    assert_prints(1, commands, &["0", "1"]);
}

#[test]
fn a_dcrun_is_listed_with_all_that_it_holds() {
    let commands = "for options in '-n 2 --gpus 1 --mem 1G' '-n 2 --exclusive'; do
            dcrun -q --detach --mpi=native -w n4 $options sleep 600 >/dev/null; running 1
            squeue -h -O tres-alloc:80; sinfo -h -n n4 -o '%t %C'
            scancel --me; until [ -z \"$(squeue -h)\" ]; do sleep 0.05; done
        done";
    assert_prints(
        1,
        commands,
        &[
            "cpu=2,mem=2G,node=1,billing=2,gres/gpu=2,gres/gpu:a100=2",
            "mix 2/6/0/8",
            "cpu=8,mem=16G,node=1,billing=8,gres/gpu=4,gres/gpu:a100=4",
            "alloc 8/0/0/8",
        ],
    );
}

#[test]
fn the_files_of_a_step_have_the_name_of_its_job() {
    let commands = "srun -J alone -o %x.log true
        sbatch -QW -J job -o /dev/null --wrap 'srun -J step -o %x.log true'; ls alone.log job.log";
    assert_prints(1, commands, &["alone.log", "job.log"]);
}

#[test]
fn a_dcrun_is_listed_with_its_own_tasks() {
    let commands = "SLURM_NTASKS=7 SLURM_CPUS_PER_TASK=5 dcrun -q --detach -n 2 -c 3 sleep 600 >/dev/null
        running 1; scontrol show job | grep -o 'NumTasks.*'";
    assert_prints(1, commands, &["NumTasks=2 CPUs/Task=3"]);
}

#[test]
fn an_ended_dcrun_is_listed_with_all_that_it_held() {
    let commands = "dcrun -q --mpi=native -w n4 -n 2 --gpus 1 --mem 1G true
        squeue -h -t all -O tres-alloc:80; sacct -nP -o alloctres";
    let rows = [
        "cpu=2,mem=2G,node=1,billing=2,gres/gpu=2",
        "billing=2,cpu=2,gres/gpu=2,mem=2G,node=1",
        "cpu=2,gres/gpu=2,mem=2G,node=1",
    ];
    assert_prints(1, commands, &rows);
}

#[test]
fn a_job_is_listed_with_the_default_memory_of_the_queue_where_it_ran() {
    let commands = r#"printf '[[queues]]\nname = "b"\nmemory_default = "1G/cpu"\n' >>dc.toml
        dcctl reload >/dev/null; dcctl stop all >/dev/null
        for options in -N1 -N2 -a1; do run -p all,b $options --wrap 'squeue -h -o "%P %m"'; done
        squeue -h -t all -S i -o '%P %m'"#;
    assert_prints(1, commands, &["b 1G"; 6]);
}

#[test]
fn scontrol_shows_the_node_range_and_the_restarts_of_a_waiting_job() {
    let commands = r#"job=$(hold -H -N1-3)
        show() { scontrol show job $job | grep -o 'Restarts=[0-9]*\|NumNodes=[^ ]*' | xargs; }
        show; scontrol release $job; running 1; show
        requeue $job; show
        scontrol release $job; running 1; show"#;
    let rows = [
        "Restarts=0 NumNodes=1-3",
        "Restarts=0 NumNodes=3",
        "Restarts=1 NumNodes=1-3",
        "Restarts=1 NumNodes=3",
    ];
    assert_prints(1, commands, &rows);
}

#[test]
fn each_run_is_booked_with_its_own_size() {
    let commands = "job=$(hold --exclusive --mem=0 -x n2,n5 -c7); running 1
        rerun() {
            requeue $job; dcctl reload >/dev/null; scontrol update job=$job $1; scontrol release $job; running 1
        }
        rerun 'CPUsPerTask=1 ReqNodeList=n3'; rerun ReqNodeList=n3
        until [ -e began ]; do sleep 0.05; done; scancel $job; until [ -z \"$(squeue -h)\" ]; do sleep 0.05; done
        sacct -XDnP -o nodelist,alloctres; squeue -h -t all -o '%N %C'
        dcacct --json | grep -o '\"cores\": *[0-9]*' | tr -dc 0-9";
    let large = "n4|billing=8,cpu=8,gres/gpu=4,mem=16G,node=1";
    let small = "n3|billing=6,cpu=6,mem=12G,node=1";
    assert_prints(1, commands, &[large, small, small, "n3 6", "8"]);
}

#[test]
fn an_update_is_checked_against_limits_like_a_submission() {
    let commands = r#"sed -i "/^name = 'n4'/a features = ['large']" dc.toml
        printf '[[queues]]\nname = "%s"\n%s\n' tight 'per_job = { "gpus:a100" = 0 }' free '' >>dc.toml; dcctl reload >/dev/null
        job=$(hold -H -p tight,free -G1); scontrol update job=$job excnodelist=n5; squeue -h -j $job -o %P
        scontrol update job=$(hold -H -p tight -G1) features=large 2>&1 | grep -o 'name another type'"#;
    assert_prints(1, commands, &["free", "name another type"]);
}

#[test]
fn an_update_changes_neither_earlier_runs_nor_the_pace_of_the_next() {
    let commands = r#"job=$(hold -N1); requeue $job; scontrol update job=$job numnodes=2
        sacct -XDnP -j $job -o nnodes,alloctres | head -n 1 | grep -o '^.\|node=.' | xargs; scancel $job
        job=$(sbatch --parsable -o /dev/null -a1 -c4 --wrap 'touch began; [ -e again ] || exec sleep 600; sleep 2'); requeue $job
        touch again; scontrol update job=$job cpuspertask=1 numcpus=1 mincpusnode=1; scontrol release $job
        run -d afterok:$job --wrap true; [ "$(sacct -XnP -j $job -o elapsedraw)" -ge 2 ] && echo whole"#;
    assert_prints(1, commands, &["1 node=1", "whole"]);
}
