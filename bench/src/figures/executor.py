"""Measures dc's Executor and its peers, with two workers each. Prints lines of: case, peer, seconds, CPU seconds.

usage: executor.py ROUNDS TASKS [CASE ...]. Each measurement is a process of its own, and the peers take turns. The times
of submit and map are those of one task, on workers that are warm; that of numpy is a whole run of 200 tasks. CPU time is
that of all processes.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import importlib
import importlib.util
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List

WORKERS = 2
CASES = {"submit": ["dc", "pool", "dask", "ray"], "map": ["dc", "Pool"], "numpy": ["dc", "pool"]}
NEEDS = {"dask": "distributed", "ray": "ray", "numpy": "numpy"}
# Slower peers get fewer tasks.
FEWER = {"pool": 5, "ray": 20, "dask": 100}
# These engines open ports, and look for a cloud's services: they get a network that has only the loopback.
OWN_NETWORK = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]

Run = Callable[[Callable[[int], int], int], List[int]]


def trivial(x: int) -> int:
    return x + 1


def with_numpy(x: int) -> int:
    return int(importlib.import_module("numpy").add(x, 1))


def submits(pool: Any, **keywords: Any) -> Run:
    return lambda task, count: [call.result() for call in [pool.submit(task, x, **keywords) for x in range(count)]]


@contextlib.contextmanager
def started(case: str, peer: str) -> Iterator[Run]:
    if peer == "dc":
        with importlib.import_module("dc").Executor(WORKERS, options="--local") as dc:
            yield (lambda task, count: list(dc.map(task, range(count)))) if case == "map" else submits(dc)
    elif peer == "pool":
        with concurrent.futures.ProcessPoolExecutor(WORKERS) as pool:
            yield submits(pool)
    elif peer == "Pool":
        with multiprocessing.Pool(WORKERS) as chunked:
            yield lambda task, count: chunked.map(task, range(count), chunksize=5000)
    elif peer == "dask":
        client = importlib.import_module("distributed").Client
        with client(n_workers=WORKERS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None) as dask:
            yield lambda task, count: dask.gather([dask.submit(task, x, pure=False) for x in range(count)])
    else:
        os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
        ray = importlib.import_module("ray")
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as os.environ["HOME"]:
            with ray.init("local", num_cpus=WORKERS, include_dashboard=False, _temp_dir=os.environ["HOME"]):
                remote = ray.remote(trivial)
                yield lambda _, count: ray.get([remote.remote(x) for x in range(count)])


def cpu_seconds() -> float:
    """Of this process and its descendants, living or waited for."""
    parents: Dict[int, int] = {}
    ticks: Dict[int, int] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            pid = int(path.parent.name)
            parents[pid], ticks[pid] = int(fields[1]), sum(map(int, fields[11:15]))
    family = [os.getpid()]
    for member in family:
        family.extend(pid for pid, parent in parents.items() if parent == member)
    return sum(ticks[pid] for pid in family) / os.sysconf("SC_CLK_TCK")


def measure(case: str, peer: str, tasks: int) -> None:
    @contextlib.contextmanager
    def timed(count: int) -> Iterator[None]:
        cpu, began = cpu_seconds(), time.perf_counter()
        yield
        print(case, peer, (time.perf_counter() - began) / count, (cpu_seconds() - cpu) / count, flush=True)

    if case == "numpy":
        count = 200
        with timed(1), started(case, peer) as run:
            results = run(with_numpy, count)
    else:
        count = tasks * 50 if case == "map" else tasks // FEWER.get(peer, 1)
        with started(case, peer) as run:
            run(trivial, count // 10)
            with timed(count):
                results = run(trivial, count)
    if results != list(range(1, count + 1)):
        sys.exit(f"{peer} gave wrong results")


def main(rounds: str, tasks: str, *words: str) -> None:
    if rounds == "one":
        measure(words[0], words[1], int(tasks))
        return
    for _ in range(int(rounds)):
        for case in words or CASES:
            for peer in CASES[case]:
                if all(importlib.util.find_spec(NEEDS[name]) for name in (case, peer) if name in NEEDS):
                    apart = OWN_NETWORK if peer in ("dask", "ray") else []
                    subprocess.run([*apart, sys.executable, __file__, "one", tasks, case, peer], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
