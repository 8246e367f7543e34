"""A soil water model for each cell of the land, on two cores: by dc.map_blocks, and by xarray.map_blocks on Dask.

usage: map_blocks.py MASK. MASK is the sea at 0.25 degrees, as a binary PBM.
"""

from __future__ import annotations

import importlib
import importlib.util
import re
import sys
import time
from pathlib import Path
from typing import Any, Callable

numpy: Any = importlib.import_module("numpy")
xarray: Any = importlib.import_module("xarray")
CORES, DAYS, YEARS = 2, 365, 36
CHUNKS = {"lat": 23, "lon": 45}


def runoff(rain: Any, is_computed: bool) -> float:
    water = lost = 0.0
    for fallen in rain.tolist() * (YEARS if is_computed else 0):
        water += fallen - 0.02 * water
        if water > 150.0:
            water, lost = 150.0, lost + water - 150.0
    return lost / YEARS


def model(block: Any, skips_sea: bool) -> Any:
    is_computed = block.land | (not skips_sea)
    values = xarray.apply_ufunc(runoff, block.rain, is_computed, input_core_dims=[["time"], []], vectorize=True)
    return values.to_dataset(name="runoff")


def write_input(mask: str) -> None:
    content = Path(mask).read_bytes()
    nx, ny = map(int, re.sub(rb"#.*\n", b"", content[:2000]).split()[1:3])
    land = numpy.unpackbits(numpy.frombuffer(content[-nx * ny // 8:], "u1")).reshape(ny, nx)[::4, ::4] == 0
    rain = numpy.random.default_rng(1).exponential(3.0, (DAYS, *land.shape)).astype("f4")
    coordinates = {"lat": 89.5 - numpy.arange(land.shape[0]), "lon": numpy.arange(land.shape[1]) + 0.5}
    xarray.Dataset({"rain": (("time", "lat", "lon"), rain), "land": (("lat", "lon"), land)}, coordinates).to_netcdf("rain.nc")
    print(f"{land.size:,} cells, of which {land.mean():.0%} are land")


def timed(compute: Callable[[], Any]) -> tuple[float, Any]:
    begun = time.monotonic()
    result = compute()
    return time.monotonic() - begun, result


def compare(skips_sea: bool) -> None:
    dc, data = importlib.import_module("dc"), xarray.open_dataset("rain.nc")
    own_seconds, own = timed(lambda: dc.map_blocks(model, data, [skips_sea], mask="land", workers=CORES))
    chunked = xarray.open_dataset("rain.nc", chunks=CHUNKS)
    template = chunked.land.astype("f8").to_dataset(name="runoff")
    lazy = xarray.map_blocks(model, chunked, [skips_sea], template=template)
    seconds, theirs = timed(lambda: lazy.compute(scheduler="processes", num_workers=CORES, chunksize=1))
    xarray.testing.assert_equal(own, theirs.where(data.land))
    name = "the model skips the sea itself" if skips_sea else "the model computes every cell that it gets"
    print(f"{name:44} dc {own_seconds:5.1f} s, Dask {seconds:5.1f} s: {own_seconds / seconds:.2f}, with equal results")


if __name__ == "__main__":
    if importlib.util.find_spec("dask") is None:
        print("skipped: Dask is not installed")
        sys.exit()
    write_input(sys.argv[1])
    compare(skips_sea=False)
    compare(skips_sea=True)
