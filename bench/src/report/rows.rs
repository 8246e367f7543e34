//! The figures that the table shows, in its order. Values are named by JSON pointers into the benchmark's results,
//! which `--json` shows.

pub struct FigureRow {
    /// What was measured, with its unit. A reader must understand it without the other rows.
    pub label: &'static str,
    /// The pointer to dc's value.
    pub dc: &'static str,
    /// The name of the peer or floor, and the pointer to its value.
    pub peer: Option<(&'static str, &'static str)>,
}

const fn row(label: &'static str, dc: &'static str) -> FigureRow {
    FigureRow { label, dc, peer: None }
}

impl FigureRow {
    const fn beside(self, name: &'static str, pointer: &'static str) -> Self {
        Self { peer: Some((name, pointer)), ..self }
    }
}

pub const BENCHMARKS: &[(&str, &[FigureRow])] = &[
    (
        "launch",
        &[row("Launches per second of `dcrun -n 10000 /bin/true`", "/dcrun_per_s")
            .beside("a loop of posix_spawn and wait", "/floor_per_s")],
    ),
    (
        "start",
        &[
            row("`dcrun -n 1 /bin/true` from start to exit, ms", "/peers/dcrun -n N/1/ms")
                .beside("mpiexec.hydra", "/peers/mpiexec.hydra -n N/1/ms"),
            row("`dcrun -n 64 /bin/true` from start to exit, ms", "/peers/dcrun -n N/64/ms")
                .beside("mpiexec.hydra", "/peers/mpiexec.hydra -n N/64/ms"),
        ],
    ),
    (
        "many",
        &[
            row("dc's own CPU time for each of 100,000 subtasks, µs", "/many/cpu_us")
                .beside("a loop of posix_spawn and wait", "/bare/0/cpu_us"),
            row("dc's own memory for each of 100,000 subtasks, bytes", "/bytes_a_subtask"),
        ],
    ),
    (
        "enforce",
        &[row("Launch rate with cores and memory enforced, relative to the rate without", "/targets/1/seen")],
    ),
    (
        "restart",
        &[row("From the kill of a rank to the start of its next attempt, ms", "/dcrun/p50_ms")
            .beside("kill, wait and posix_spawn", "/bare/p50_ms")],
    ),
    ("kills", &[row("Iterations repeated after a kill, with a checkpoint every 50", "/steps_twice_a_kill")]),
    (
        "flood",
        &[row("Output of a rank that prints as fast as it can, GB/s", "/alone/gb_per_s")
            .beside("`cat` through a pipe", "/alone/bare_gb_per_s")],
    ),
    (
        "items",
        &[
            row("Lines through `dcrun --items` and awk, millions per second", "/million_a_second/lines")
                .beside("one awk", "/million_a_second/awk"),
            row(
                "Items through `dcrun --items` and a compiled worker, millions per second",
                "/million_a_second/frames",
            )
            .beside("the worker alone", "/million_a_second/worker"),
        ],
    ),
    (
        "executor",
        &[
            row("A Python task by `Executor.submit`, µs", "/submit_dc/us")
                .beside("ProcessPoolExecutor", "/submit_pool/us"),
            row("A Python task by `Executor.map`, µs", "/map_dc/us").beside("`Pool.map`", "/map_Pool/us"),
        ],
    ),
    (
        "next",
        &[row("200 Python subtasks that import numpy, with `dc_next`, s", "/next_s")
            .beside("ProcessPoolExecutor", "/pool_s")],
    ),
    (
        "mpi",
        &[
            row(
                "An empty MPICH program of 4 ranks from start to exit, ms",
                "/hello-mpich/peers/dcrun -n N/4/ms",
            )
            .beside("mpiexec.hydra", "/hello-mpich/peers/mpiexec.hydra/4/ms"),
            row(
                "An empty Open MPI program of 4 ranks from start to exit, ms",
                "/hello-openmpi/peers/dcrun -n N/4/ms",
            )
            .beside("mpirun", "/hello-openmpi/peers/mpirun.openmpi/4/ms"),
        ],
    ),
    (
        "gang",
        &[row(
            "Time of `examples/shallow` in checkpoints at the default interval, %",
            "/checkpoints/targets/0/seen",
        )],
    ),
    (
        "keep",
        &[row(
            "`examples/shallow` on two nodes with the default copies of checkpoints, s",
            "/shallow/default_s",
        )
        .beside("without copies", "/shallow/local_s")],
    ),
    (
        "gather",
        &[row(
            "dcgather from files to files with MPICH over loopback TCP, GB/s",
            "/mpich/two_nodes/dcgather_gb_s",
        )
        .beside("MPI_Gatherv with checksums and files", "/mpich/two_nodes/gatherv_gb_s")],
    ),
    (
        "split",
        &[
            row("Splitting the 0.25° ocean mask into 256 blocks, ms", "/splits/1/split_ms"),
            row(
                "The largest of 256 blocks of the 0.25° ocean mask, relative to the mean",
                "/splits/1/balance",
            ),
        ],
    ),
    ("mask", &[row("`dcrun --plan` for a mask of 933 million cells in 4,096 blocks, s", "/plan/s")]),
    (
        "tiles",
        &[row("512 unequal tiles, 64 at a time, s", "/dcrun_s")
            .beside("in the order of the file", "/file_order_s")],
    ),
    ("dynamic", &[row("`--split dynamic` on 64 persistent ranks, relative to the ideal time", "/staying")]),
    (
        "learned",
        &[row("The third run of a job with `--split learned`, s", "/plain/third_s")
            .beside("a split by the true costs", "/plain/true_weights_s")],
    ),
    (
        "rebalance",
        &[row(
            "`--rebalance` on 64 MPI ranks with a moving hot spot, relative to the ideal time",
            "/targets/0/seen",
        )
        .beside("an even cost without the option", "/floor")],
    ),
    (
        "commands",
        &[
            row("From sbatch to the start of the script, ms", "/start/dc_ms")
                .beside("Slurm", "/start/slurm_ms"),
            row("200 srun steps on two nodes, ms", "/steps/dc_ms").beside("Slurm", "/steps/slurm_ms"),
            row("squeue with 10,000 jobs, ms", "/squeue/dc_ms").beside("Slurm", "/squeue/slurm_ms"),
        ],
    ),
    (
        "throughput",
        &[
            row("2,000 short scripts from sbatch to their end, s", "/scripts/dc_s")
                .beside("Slurm tuned for throughput", "/scripts/slurm_s"),
            row("An array of 1,000 short tasks with a prolog and an epilog on 192 cores, s", "/array/dc_s")
                .beside("Slurm tuned for throughput", "/array/slurm_s"),
        ],
    ),
    (
        "step-cpu",
        &[
            row("CPU time of `srun true` for each of 32 nodes, ms", "/sizes/0/srun/total_ms")
                .beside("dcrun", "/sizes/0/dcrun/total_ms"),
            row("CPU time of `srun true` for each of 128 nodes, ms", "/sizes/1/srun/total_ms")
                .beside("dcrun", "/sizes/1/dcrun/total_ms"),
        ],
    ),
    (
        "fill",
        &[row("A mix of 200 jobs on unequal nodes, without start-up delays, s", "/mixes/0/dc_s")
            .beside("Slurm with `bf_interval=1`", "/mixes/0/tuned_slurm_s")],
    ),
    (
        "slurm",
        &[
            row("10,000 short tasks by dcrun inside a Slurm job, s", "/dcrun/seconds")
                .beside("Slurm's srun steps, scaled from 200", "/steps/seconds"),
            row("From dcrun inside a Slurm job of four nodes to its first rank, s", "/first/seconds")
                .beside("Slurm's `srun -N4 true`", "/srun/seconds"),
        ],
    ),
    (
        "cluster",
        &[
            row("Launches per second on a cluster of four nodes", "/cluster_per_s")
                .beside("dcrun without a cluster", "/alone_per_s"),
            row("From the loss of a node to the restart of its work, with a lease of 5 s, s", "/lost_s"),
        ],
    ),
    (
        "submit",
        &[
            row("One durable submission to the scheduler, ms", "/submit/p50_ms")
                .beside("a write and sync of the same bytes", "/floor/p50_ms"),
            row("Submissions per second, many at once by one user", "/submits_per_s"),
        ],
    ),
    (
        "order",
        &[
            row(
                "A submission during a flood of 100,000 others, 99th percentile, ms",
                "/p50_p99_max_ms/1/1/1",
            )
            .beside("an idle scheduler", "/p50_p99_max_ms/0/1/1"),
            row("Mean wait in ten simulated months, % below that of EASY backfill", "/targets/3/seen"),
        ],
    ),
    (
        "held",
        &[row("The scheduler's peak memory with 100,000 held scripts of 9 kB, MB", "/held_mb")
            .beside("the submitted records", "/submitted_mb")],
    ),
    ("sampling", &[row("Measuring the usage of 128 scripts on a node, % of one core", "/samplers_percent")]),
    (
        "decide",
        &[row(
            "The scheduler's CPU time for each of a million subtasks on 1,000 simulated nodes, µs",
            "/one job/ran/us",
        )],
    ),
    (
        "shapes",
        &[row(
            "Scheduling after a job's end on 1,000 unequal simulated nodes, 99th percentile, ms",
            "/p50_p99_max_ms/1",
        )],
    ),
    (
        "scale",
        &[
            row("Start and registration of {/nodes} dcd on one machine, s", "/registration_s"),
            row("The scheduler's peak memory with {/nodes} idle nodes, MB", "/idle_mb"),
            row(
                "An MPI job that only exchanges addresses by PMI-1, on {/nodes} nodes that share one machine, s",
                "/mpi_s",
            ),
            row("One node's CPU time for `srun true` on {/nodes} nodes, ms", "/large_step/node_ms")
                .beside("on {/few_nodes} nodes", "/small_step/node_ms"),
            row("Submitting 100,000 jobs to a full cluster of {/nodes} nodes, s", "/queue/submission_s"),
            row(
                "The scheduler's peak memory with {/nodes} nodes and 100,000 waiting jobs, MB",
                "/queue/peak_mb",
            ),
            row(
                "From the kill of a scheduler with 100,000 jobs until its {/nodes} nodes are back, s",
                "/queue/nodes_back_s",
            ),
        ],
    ),
    (
        "failover",
        &[
            row(
                "From the kill of the leading scheduler to the next accepted submission, s",
                "/takeover_s/dc_killed",
            )
            .beside("Slurm with `SlurmctldTimeout=3`", "/takeover_s/slurm_tuned"),
            row("Submissions per second by 32 clients with fail-over", "/rates/submits_per_s/failover")
                .beside("a single scheduler", "/rates/submits_per_s/single"),
            row("Launches per second with fail-over", "/rates/launches_per_s/failover")
                .beside("a single scheduler", "/rates/launches_per_s/single"),
        ],
    ),
    (
        "books",
        &[row("dcacct for one user's jobs out of a million, s", "/user/dcacct_s")
            .beside("awk on text", "/user/awk_s")],
    ),
    (
        "web",
        &[
            row("dcweb's first view of 100,000 jobs, without a browser, s", "/targets/1/seen"),
            row("Launches per second with 50 viewers of dcweb", "/watched").beside("no viewers", "/alone"),
        ],
    ),
    (
        "releases",
        &[
            row("An array of 1,000 short tasks on 8 cores, s", "/array_s/medians/0")
                .beside("dc {/array_s/release}", "/array_s/best"),
            row(
                "An array of 1,000 short tasks with a prolog and an epilog on 8 cores, s",
                "/hooks_s/medians/0",
            )
            .beside("dc {/hooks_s/release}", "/hooks_s/best"),
            row("The scheduler's peak memory with 10,000 held scripts, MB", "/memory_mb/medians/0")
                .beside("dc {/memory_mb/release}", "/memory_mb/best"),
            row("`dcqueue --json` with 10,000 jobs, ms", "/dcqueue_ms/medians/0")
                .beside("dc {/dcqueue_ms/release}", "/dcqueue_ms/best"),
            row("`dcrun -n 10000 /bin/true` from start to exit, s", "/launches_s/medians/0")
                .beside("dc {/launches_s/release}", "/launches_s/best"),
        ],
    ),
];
