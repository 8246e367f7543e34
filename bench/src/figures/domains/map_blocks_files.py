"""CPU time and memory of dc.map_blocks and of Dask on a compressed file with a chunk for each day, on two cores.

usage: map_blocks_files.py [DAYS]. Each figure is of a whole script, with its imports and its workers.
"""

from __future__ import annotations

import importlib.util
import os
import sys

WRITE = """
import netCDF4, numpy
with netCDF4.Dataset("days.nc", "w") as file:
    for name, length in ("time", None), ("lat", 360), ("lon", 720):
        file.createDimension(name, length)
    heat = file.createVariable("heat", "f4", ("time", "lat", "lon"), zlib=True, complevel=1)
    for day in range({days}):
        heat[day] = numpy.random.default_rng(day).normal(280, 5, (360, 720))
"""
PRELUDE = """
import xarray
def peak(block): return block.max("time")
def anomaly(block): return block - block.mean("time")
"""
OWN = "import dc; dc.map_blocks({}, xarray.open_dataarray('days.nc'), workers=2, progress=False, out='dc.nc')"
DASK = "heat = xarray.open_dataarray('days.nc', chunks={{}}).chunk(time=-1, lat=90, lon=90); heat.map_blocks({0}, template={0}(heat))"
SCRIPTS = {
    "maximum, dc": OWN.format("peak"),
    "maximum, map_blocks on Dask's threads": DASK.format("peak") + ".compute().to_netcdf('dask.nc')",
    "maximum, Dask's own reduction": "peak(xarray.open_dataarray('days.nc', chunks={})).to_netcdf('dask.nc')",
    "anomaly, dc": OWN.format("anomaly"),
    "anomaly, map_blocks on Dask's threads": DASK.format("anomaly") + ".drop_encoding().to_netcdf('dask.nc')",
}


def measure(name: str, script: str) -> None:
    child = os.posix_spawn(sys.executable, [sys.executable, "-c", script], {**os.environ, "DASK_NUM_WORKERS": "2"})
    _, status, usage = os.wait4(child, 0)
    if status:
        sys.exit(f"{name} has failed")
    print(f"{name:42} {usage.ru_utime + usage.ru_stime:5.1f} s of CPU, {usage.ru_maxrss >> 10:5} MiB in the largest process", flush=True)


if __name__ == "__main__":
    if importlib.util.find_spec("dask") is None:
        print("skipped: Dask is not installed")
        sys.exit()
    measure("writing the input", WRITE.format(days=int(sys.argv[1]) if sys.argv[1:] else 365))
    for title, code in SCRIPTS.items():
        measure(title, PRELUDE + code)
