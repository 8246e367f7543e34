"""What sbatch(1) and srun(1) of Slurm promise for a request, whichever nodes a scheduler chooses."""

from collections.abc import Iterator

from generate import Options
from observe import JobResult, Variables

CORES = {"n2": 4, "n3": 6, "n4": 8, "n5": 4}
MEMORY_MIB = {"n2": 4096, "n3": 12288, "n4": 16384, "n5": 8192}
NODE_OF_GPU_TYPE = {"a100": "n4", "t4": "n5"}

# A promise in words, and whether it is kept.
Promises = Iterator[tuple[str, bool]]


def count(options: Options, name: str) -> int:
    """An option's number, or its size in MiB; 0 if it is not given."""
    text = options.get(name, "0").rpartition(":")[2].replace("none", "0")
    return int(text[:-1]) * 1024 if text.endswith("G") else int(text)


def gpus_of(tasks: list[Variables]) -> set[tuple[str, str]]:
    return {(task["SLURMD_NODENAME"], gpu) for task in tasks for gpu in task.get("CUDA_VISIBLE_DEVICES", "").split(",") if gpu}


def bound_cpus(task: Variables) -> set[int]:
    ranges = [part.split("-") for part in task["DC_CPUS"].split(",")]
    return {cpu for ends in ranges for cpu in range(int(ends[0]), int(ends[-1]) + 1)}


def tasks_by_node(tasks: list[Variables]) -> dict[str, list[Variables]]:
    nodes: dict[str, list[Variables]] = {}
    for task in tasks:
        nodes.setdefault(task["SLURMD_NODENAME"], []).append(task)
    return nodes


def task_promises(options: Options, tasks: list[Variables], overcommits: bool) -> Promises:
    nodes, per_task = tasks_by_node(tasks), count(options, "gpus-per-task")
    yield "number of tasks", count(options, "ntasks") in (0, len(tasks))
    if "nodes" in options:
        ends = [int(end) for end in options["nodes"].split("-")]
        yield "number of nodes", min(ends[0], len(tasks)) <= len(nodes) <= ends[-1]
    if per_task:
        yield "GPUs of each task", all(len(gpus_of([task])) == per_task for task in tasks)
        yield "no GPU for two tasks", len(gpus_of(tasks)) == per_task * len(tasks)
    for own in nodes.values():
        yield "tasks on a node", len(own) <= (count(options, "ntasks-per-node") or len(own))
        if "DC_CPUS" in own[0] and not overcommits:
            cpus = [bound_cpus(task) for task in own]
            yield "CPUs of each task", all(len(its) >= count(options, "cpus-per-task") for its in cpus)
            yield "no CPU for two tasks", len(set().union(*cpus)) == sum(map(len, cpus))
    # Tasks that are bound to GPUs need not see all of them.
    if not per_task and "SLURM_NTASKS_PER_GPU" not in tasks[0] and "SLURM_GPUS_PER_TASK" not in tasks[0]:
        per_node = count(options, "gres") or count(options, "gpus-per-node")
        yield "GPUs on each node", all(len(gpus_of(own)) >= per_node for own in nodes.values())
        yield "GPUs in all", len(gpus_of(tasks)) >= count(options, "gpus")


def job_promises(header: Options, job: JobResult, threads: int) -> Promises:
    tasks, names = job["steps"][0]["tasks"], set(job["nodes"])
    yield "a plain srun runs on all nodes", set(tasks_by_node(tasks)) == names
    if not tasks:
        return
    yield from task_promises(header, tasks, "overcommit" in header)
    if not {"ntasks", "ntasks-per-node", "ntasks-per-gpu", "gpus-per-task"} & set(header):
        yield "one task on each node, and no SLURM_NTASKS", len(tasks) == len(names) and "SLURM_NTASKS" not in job["script"]
    if "ntasks-per-node" in header and not {"ntasks", "ntasks-per-gpu"} & set(header) and not {"gpus", "gpus-per-task"} <= set(header):
        yield "as many tasks on each node", len(tasks) == len(names) * count(header, "ntasks-per-node")
    if "ntasks-per-gpu" in header:
        lone_tasks = [own[0] for own in tasks_by_node(tasks).values() if len(own) == 1]
        yield "one GPU for a task that is alone on its node", all(len(gpus_of([task])) == 1 for task in lone_tasks)
    yield "SLURM_NTASKS", job["script"].get("SLURM_NTASKS") in (None, str(len(tasks)))
    yield "squeue's totals", job["listed"] == f"{sum(cpus for cpus, _ in job['nodes'].values())} {len(names)}"
    if "nodelist" in header:
        listed = set(header["nodelist"].split(","))
        yield "listed nodes", listed <= names or names < listed
    yield "excluded nodes", header.get("exclude") not in names
    for model, node in NODE_OF_GPU_TYPE.items():
        yield "type of GPU", names == {node} or not any(f"{model}:" in value for value in header.values())
    for name, own in tasks_by_node(tasks).items():
        (cpus, memory), gpus = job["nodes"].get(name, [0, 0]), len(gpus_of(own))
        of_tasks = (1 if "overcommit" in header else len(own)) * (count(header, "cpus-per-task") or 1)
        yield "CPUs on a node", cpus >= max(of_tasks, count(header, "mincpus"), gpus * count(header, "cpus-per-gpu"))
        if "DC_CPUS" in own[0] and not {"overcommit", "hint"} & set(header):
            yield "tasks divide all CPUs", all(len(bound_cpus(task)) >= cpus // len(own) for task in own)
        yield "whole nodes", "exclusive" not in header or cpus == CORES[name] * threads
        of_gpus = gpus * count(header, "mem-per-gpu")
        if "exclusive" in header:
            # A whole node may have more GPUs than the job has asked for.
            of_gpus = min(of_gpus, MEMORY_MIB[name])
        least = max(count(header, "mem"), of_tasks * count(header, "mem-per-cpu"), of_gpus)
        yield "memory on a node", (MEMORY_MIB[name] if header.get("mem") == "0" else least) <= memory <= MEMORY_MIB[name]


def broken(promises: Promises) -> list[str]:
    return sorted({what for what, is_kept in promises if not is_kept})
