"""The exchange of named arrays beside one written by hand, and a restart on other blocks beside one on the same."""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Columns, rows, halo and levels.
EXCHANGES = [(128, 64, 1, 1), (2048, 1024, 1, 1), (1024, 2048, 1, 1), (1024, 512, 2, 1), (256, 128, 3, 30)]
RESTARTS = 5


def dcrun(arguments: str, status: int) -> str:
    variables = {**os.environ, "DC_CHECKPOINT_INTERVAL": "0"}
    ended = subprocess.run(["dcrun", "--local", *arguments.split()], env=variables, capture_output=True, text=True)
    if ended.returncode != status:
        raise SystemExit(ended.stderr)
    return ended.stdout


def write_grid(columns: int, rows: int) -> None:
    Path("grid.pbm").write_bytes(f"P4 {columns} {rows}\n".encode() + b"\xff" * (columns * rows // 8))


def measure_exchanges(mpi: str) -> None:
    for columns, rows, halo, levels in EXCHANGES:
        write_grid(columns, rows)
        times = [float(word) for word in dcrun(f"-n 2 --domain grid.pbm ./arrays exchange {halo} {levels}", 0).split()]
        by_dc = statistics.median(times[0::2])
        by_hand = statistics.median(times[1::2])
        print(f"{mpi}, {columns} x {rows} x {levels}, halo {halo}: {by_dc * 1e6:.1f} us,", end=" ")
        print(f"{by_dc / by_hand:.2f} of the time by hand (target: at most 1.1)")


def restart_seconds(saving_ranks: int) -> tuple[float, float]:
    """The time of a whole resume on two ranks, and that inside the kernel."""
    job = "--oversubscribe --restarts 0 --spool job --domain grid.pbm ./arrays restart 1 16"
    dcrun(f"-n {saving_ranks} {job}", 3)
    began = time.monotonic()
    in_kernel = float(dcrun("--resume job -n 2", 3))
    whole = time.monotonic() - began
    shutil.rmtree("job")
    return whole, in_kernel


def measure_restarts() -> None:
    write_grid(2048, 1024)
    rounds = [{ranks: restart_seconds(ranks) for ranks in (2, 1, 5)} for _ in range(RESTARTS)]
    for part, name in enumerate(("the whole resume", "dc_start and dc_state")):
        same, from_one, from_five = (statistics.median(times[ranks][part] for times in rounds) for ranks in (2, 1, 5))
        print(f"268 MB on 2 ranks, {name}: {same:.3f} s from the same blocks;", end=" ")
        print(f"{from_one / same:.2f} of that from 1 block, {from_five / same:.2f} from 5 (target: at most 1.5)")


def main() -> None:
    library = Path(os.environ["DC_LIB"]).with_suffix(".a")
    include = HERE.parents[3] / "spool/capi/include"
    for mpi in ("openmpi", "mpich"):
        sources = [str(HERE / "arrays.c"), str(library)]
        subprocess.run([f"mpicc.{mpi}", "-O3", f"-I{include}", *sources, "-lm", "-o", "arrays"], check=True)
        measure_exchanges(mpi)
    measure_restarts()


main()
