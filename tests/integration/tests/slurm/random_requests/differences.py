"""The differences between a job under Slurm 22.05 and under dc, less the intended ones; see dc-from-slurm(7)."""

from collections import Counter
from collections.abc import Iterator

from generate import Options, Request, words
from meaning import CORES, broken, count, gpus_of, task_promises, tasks_by_node
from observe import JobResult, Variables

GPU_OPTIONS = {"gres", "gpus", "gpus-per-node", "gpus-per-task"}
GPU_VARIABLES = {"CUDA_VISIBLE_DEVICES", "SLURM_STEP_GPUS", "SLURM_JOB_GPUS", "SLURM_GPUS_ON_NODE"}
# Variables that must be set, but whose values belong to one run.
PER_RUN = {
    f"SLURM_{name}"
    for name in "JOBID JOB_ID ARRAY_JOB_ID STEP_ID STEPID SUBMIT_DIR SUBMIT_HOST CLUSTER_NAME HOSTFILE SRUN_COMM_HOST LAUNCH_NODE_IPADDR "
    "JOB_USER JOB_UID JOB_GID UMASK PRIO_PROCESS".split()
}


def variable_differences(slurm: Variables, dc: Variables, excused: set[str]) -> Iterator[str]:
    """dc may set more variables than Slurm, but for the one that hides GPUs."""
    for name in sorted({*slurm, "CUDA_VISIBLE_DEVICES"} - excused):
        if not dc.get(name) if name in PER_RUN else slurm.get(name, "") != dc.get(name, ""):
            yield f"{name} is {dc.get(name)}, and under Slurm {slurm.get(name)}"


def may_differ_in_size(header: Options, threads: int) -> bool:
    """Whether the two may hold different totals on the same nodes."""
    if {"overcommit", "cpus-per-gpu"} <= set(header):
        return True
    # Slurm holds the CPUs of a maximum of tasks that the job does not have, and of whole planes.
    has_maximum = "ntasks-per-node" in header or "ntasks-per-gpu" in header or len(GPU_OPTIONS & set(header)) > 1
    is_rounded = threads > 1 or bool({"mincpus", "cpus-per-gpu"} & set(header))
    return "plane" in header.get("distribution", "") or "ntasks" in header and has_maximum or is_rounded and bool({"ntasks", "gpus"} & set(header))


def may_be_refused(header: Options) -> bool:
    """dc keeps to --ntasks-per-gpu on each node, where Slurm puts the tasks of -n on fewer nodes."""
    return {"ntasks", "ntasks-per-gpu"} <= set(header) and bool({"gres", "gpus-per-node"} & set(header))


def is_plain_srun_refused(header: Options, job: JobResult) -> bool:
    """dc's steps overcommit only with a block distribution."""
    step = job["steps"][0]
    return "overcommit" in header and header.get("distribution", "block") != "block" and not step["tasks"] and "error" in step["message"]


def is_step_comparable(header: Options, step: Options, script: Variables) -> bool:
    # In dc a step's --ntasks-per-node replaces the job's number of tasks.
    if "ntasks-per-node" in step and "ntasks" not in step and "SLURM_NTASKS" in script:
        return False
    # A step's GPUs replace the job's; Slurm adds those of the job's variables.
    if GPU_OPTIONS & set(step) and (step.get("gres") == "none" or (GPU_OPTIONS - {"gres"} - set(step)) & set(header)):
        return False
    # Slurm applies the job's ratios of tasks and GPUs to any step.
    if {"gres", "gpus-per-node"} <= set(header) or step and ("ntasks-per-gpu" in header or len(GPU_OPTIONS & set(header)) > 1):
        return False
    # For -c Slurm counts the tasks that fit on all of the job's nodes, also if the step has fewer.
    if {"nodes", "cpus-per-task"} <= set(step) and "ntasks" not in step and "SLURM_NTASKS" not in script:
        return False
    return not ("overcommit" in header and ("exclusive" in header or {**header, **step}.get("distribution", "block") != "block"))


def step_differences(header: Options, step: Options, slurm: list[Variables], dc: list[Variables], excused: set[str]) -> Iterator[str]:
    cpus_per_task = count(step, "cpus-per-task") or 1
    is_short = any(len(own) * cpus_per_task > int(own[0]["SLURM_CPUS_ON_NODE"]) for own in tasks_by_node(slurm).values())
    if is_short and "overcommit" not in header:
        # Slurm checks only the sum of CPUs, and lets tasks share them.
        return
    if len(slurm) != len(dc):
        yield f"{len(dc)} tasks, and under Slurm {len(slurm)}"
        return
    nodes, slurm_nodes = ([task["SLURMD_NODENAME"] for task in tasks] for tasks in (dc, slurm))
    # In dc a step inherits the job's -c.
    inherits_cpus = "cpus-per-task" not in step and count(header, "cpus-per-task") > 1
    if nodes != slurm_nodes:
        may_choose = set(nodes) != set(slurm_nodes) or Counter(nodes) != Counter(slurm_nodes) and (inherits_cpus or "mem-per-cpu" in step)
        if not may_choose or len(set(nodes)) != len(set(slurm_nodes)):
            yield f"tasks on {nodes}, and under Slurm on {slurm_nodes}"
        return
    excused = excused | {f"SLURM_{name.upper().replace('-', '_')}" for name in ("gpus-per-task", "ntasks-per-node") if name in step}
    if inherits_cpus and {"exact", "exclusive"} & set(step) or "overcommit" in header:
        excused.add("SLURM_CPUS_ON_NODE")
    is_exact = bool({"exact", "exclusive", "cpus-per-task"} & set(step))
    if is_exact and any(len(own) == CORES[name] for name, own in tasks_by_node(slurm).items()):
        # Slurm gives a step all threads of a node on which it has as many tasks as there are cores.
        excused.add("SLURM_CPUS_ON_NODE")
    if len(dc) == len(tasks_by_node(dc)):
        excused.add("SLURM_DISTRIBUTION")
    is_total_divided = "gpus" in {**header, **step} and len(gpus_of(dc)) >= len(gpus_of(slurm)) and dc[0]["SLURM_JOB_NUM_NODES"] != "1"
    # Slurm binds no task to a GPU whose type is named, and gives a step no GPU that the job has not asked for.
    if is_total_divided or not gpus_of(slurm) and ("exclusive" in header or ":" in header.get("gpus-per-task", "")):
        excused |= GPU_VARIABLES
    yield from sorted({line for pair in zip(slurm, dc) for line in variable_differences(*pair, excused)})


def do_tasks_follow_gpus(header: Options, slurm: JobResult, dc: JobResult) -> bool:
    """Whether dc's tasks are on other nodes than Slurm's, because dc divides them as it divides the GPUs of --gpus."""
    if not {"ntasks", "gpus"} <= set(header) or slurm["script"]["SLURM_TASKS_PER_NODE"] == dc["script"]["SLURM_TASKS_PER_NODE"]:
        return False
    nodes = tasks_by_node(dc["steps"][0]["tasks"]).values()
    return all(len(own) >= count(header, "ntasks") * len(gpus_of(own)) // count(header, "gpus") for own in nodes)


def job_differences(request: Request, slurm: JobResult, dc: JobResult) -> Iterator[str]:
    """Compares two jobs that hold the same CPUs and memory on the same nodes."""
    header, script, excused = request.header, slurm["script"], set()
    if "ntasks" in header and script.get("SLURM_TASKS_PER_NODE") != slurm["steps"][0]["tasks"][0]["SLURM_STEP_TASKS_PER_NODE"]:
        # Slurm's variable is not what its srun does.
        excused.add("SLURM_TASKS_PER_NODE")
    if {"overcommit", "exclusive"} <= set(header):
        # dc spreads such tasks evenly, whatever the sizes of the nodes.
        excused.add("SLURM_TASKS_PER_NODE")
    if "gpus" in header and len(dc["nodes"]) > 1:
        excused |= GPU_VARIABLES
    on_first = len(tasks_by_node(slurm["steps"][0]["tasks"]).get(script["SLURMD_NODENAME"], []))
    if GPU_OPTIONS & set(header) == {"gpus-per-task"} and int(script["SLURM_GPUS_ON_NODE"]) > on_first * count(header, "gpus-per-task"):
        # Slurm holds GPUs for tasks that the job does not have.
        excused |= GPU_VARIABLES
    yield from variable_differences(script, dc["script"], excused)
    for step, theirs, ours in zip(request.steps, slurm["steps"], dc["steps"]):
        if theirs["tasks"] and not broken(task_promises(step, theirs["tasks"], True)) and is_step_comparable(header, step, script):
            for line in step_differences(header, step, theirs["tasks"], ours["tasks"], excused):
                yield f"srun {' '.join(words(step))}: {line} {ours['message'].strip()}"
