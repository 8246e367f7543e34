"""A kernel that computes as long as its block costs, on two cores: by dcrun, and on equal tiles by xargs and Dask.

usage: computing.py MAPS compare MASK. MAPS is as for bench/mpi/shaped.c.
"""

from __future__ import annotations

import importlib
import importlib.util
import itertools
import mmap
import subprocess
import sys
import time
from typing import Sequence

ITERATIONS = 600_000_000
TILES_ACROSS = (4, 16)


def read_sums(maps: str) -> tuple[int, Sequence[float]]:
    with open(maps, "rb") as file:
        data = memoryview(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
    return data[:8].cast("Q")[0], data[16:].cast("d")


def compute(maps: str, block: Sequence[int]) -> int:
    (row, sums), (x0, y0, x1, y1) = read_sums(maps), block
    cost = sums[y1 * row + x1] - sums[y1 * row + x0] - sums[y0 * row + x1] + sums[y0 * row + x0]
    state = 1
    for _ in itertools.repeat(None, int(ITERATIONS * cost / sums[-1])):
        state = state * 5 & 63
    return state


def equal_tiles(maps: str, across: int) -> list[list[int]]:
    row, sums = read_sums(maps)
    nx, ny = row - 1, len(sums) // row - 1
    corners = itertools.product(range(across), repeat=2)
    return [[x * nx // across, y * ny // across, (x + 1) * nx // across, (y + 1) * ny // across] for y, x in corners]


def timed(name: str, command: list[str], text: str = "") -> None:
    begun = time.monotonic()
    subprocess.run(command, input=text, text=True, check=True)
    print(f"{name:32} {time.monotonic() - begun:6.2f} s", flush=True)


def compare(maps: str, mask: str) -> None:
    kernel, start = [sys.executable, __file__, maps], ["dcrun", "-q", "--local", "-n", "2", "--domain", mask]
    timed("dcrun", [*start, *kernel, "stay"])
    timed("dcrun --split dynamic", [*start, "--split", "dynamic", *kernel, "stay"])
    for across in TILES_ACROSS:
        lines = "".join(" ".join(map(str, tile)) + "\n" for tile in equal_tiles(maps, across))
        timed(f"xargs -P 2, {across**2} tiles", ["xargs", "-P", "2", "-L", "1", *kernel, "tile"], lines)
        if importlib.util.find_spec("dask"):
            timed(f"Dask, {across**2} tiles", [*kernel, "dask", str(across)])
        else:
            print("skipped: Dask is not installed")


def main(maps: str, way: str, *words: str) -> None:
    if way == "compare":
        compare(maps, *words)
    elif way == "tile":
        compute(maps, [int(word) for word in words])
    elif way == "dask":
        dask = importlib.import_module("dask")
        tasks = [dask.delayed(compute)(maps, tile) for tile in equal_tiles(maps, int(words[0]))]
        dask.compute(*tasks, scheduler="processes", num_workers=2, chunksize=1)
    else:
        dcspool = importlib.import_module("dcspool")
        while dcspool.next():
            compute(maps, dcspool.block())


if __name__ == "__main__":
    main(*sys.argv[1:])
