"""Seeded random sbatch headers and srun lines for the nodes that mod.rs describes."""

import random
from dataclasses import dataclass, field

NODES = ["n2", "n3", "n4", "n5"]
GPU_NODES = ["n4", "n5"]
STEPS_PER_JOB = 4

# Long options without their dashes. A flag has an empty value.
Options = dict[str, str]


@dataclass
class Request:
    header: Options
    steps: list[Options]
    # The lines of SLURM_HOSTFILE.
    host_file: list[str] = field(default_factory=list)


def words(options: Options) -> list[str]:
    return [f"--{name}={value}" if value else f"--{name}" for name, value in options.items()]


class OptionPicker:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.options: Options = {}

    def maybe(self, chance: float, name: str, *values: object) -> bool:
        is_picked = self.rng.random() < chance
        if is_picked:
            self.options[name] = str(self.rng.choice(values or [""]))
        return is_picked


def add_gpus(pick: OptionPicker) -> None:
    model = pick.rng.choice(["", "", "", "", "a100:", "t4:"])
    counts = {"gres": [1, 2, 2, 3], "gpus": [1, 2, 3, 4, 5, 6], "gpus-per-node": [1, 2, 4], "gpus-per-task": [1, 1, 2]}
    for name in pick.rng.sample(list(counts), pick.rng.choice([1, 1, 1, 2])):
        pick.options[name] = f"{'gpu:' if name == 'gres' else ''}{model}{pick.rng.choice(counts[name])}"
    if "cpus-per-task" not in pick.options:
        pick.maybe(0.25, "cpus-per-gpu", 1, 2, 3)
    if "gpus-per-task" not in pick.options:
        pick.maybe(0.12, "ntasks-per-gpu", 1, 2)
    pick.maybe(0.08, "gres-flags", "enforce-binding", "disable-binding")


def random_header(rng: random.Random, has_gpus: bool) -> Options:
    pick = OptionPicker(rng)
    pick.maybe(0.55, "ntasks", *([1, 2, 2, 3, 4, 6] if has_gpus else [1, 2, 3, 4, 5, 7, 9, 10, 14, 20]))
    pick.maybe(0.5, "nodes", *([1, 1, 2, "1-2"] if has_gpus else [1, 2, 2, 3, 4, "1-4", "2-3"]))
    pick.maybe(0.25, "ntasks-per-node", 1, 2, 2, 3, 4)
    pick.maybe(0.35, "cpus-per-task", 1, 2, 2, 3)
    if has_gpus:
        add_gpus(pick)
    if not pick.maybe(0.3, "mem", 0, "1G", 3000, "7G", "10G") and not pick.maybe(0.3, "mem-per-cpu", 200, "1G", 2500):
        pick.maybe(0.3 * has_gpus, "mem-per-gpu", "1G", 5000)
    pick.maybe(0.15, "exclusive")
    pick.maybe(0.08, "mincpus", 2, 3, 5)
    nodes = GPU_NODES if has_gpus else NODES
    if not pick.maybe(0.1, "nodelist", rng.choice(nodes), ",".join(sorted(rng.sample(nodes, 2)))):
        pick.maybe(0.08, "exclude", *nodes)
    pick.maybe(0.08, "distribution", "cyclic", "block", "plane=2")
    pick.maybe(0.06, "hint", "nomultithread")
    pick.maybe(0.04, "spread-job")
    pick.maybe(0.04, "use-min-nodes")
    pick.maybe(0.04, "overcommit")
    pick.maybe(0.1, "array", 3)
    return pick.options


def random_step(rng: random.Random, has_gpus: bool) -> Options:
    pick = OptionPicker(rng)
    pick.maybe(0.7, "ntasks", 1, 1, 2, 2, 3, 4, 6)
    pick.maybe(0.3, "nodes", 1, 1, 2)
    pick.maybe(0.15, "ntasks-per-node", 1, 2)
    pick.maybe(0.25, "cpus-per-task", 1, 2)
    pick.maybe(0.2, rng.choice(["exact", "exclusive", "overlap"]))
    pick.maybe(0.1, "distribution", "cyclic", "block", "plane=2")
    pick.maybe(0.12, rng.choice(["mem", "mem-per-cpu"]), 100, 400, "2G")
    if has_gpus and not pick.maybe(0.15, "gres", "gpu:1", "gpu:2", "none"):
        pick.maybe(0.4, rng.choice(["gpus", "gpus-per-node", "gpus-per-task"]), 1, 1, 2)
    return pick.options


def random_request(seed: int) -> Request:
    rng = random.Random(seed)
    if rng.random() < 0.03:
        hosts = rng.choices(NODES, k=rng.randint(1, 6))
        return Request({"ntasks": str(len(hosts)), "distribution": "arbitrary"}, [{}], hosts)
    has_gpus = rng.random() < 0.5
    return Request(random_header(rng, has_gpus), [{}, *(random_step(rng, has_gpus) for _ in range(STEPS_PER_JOB - 1))])
