"""dc.map_blocks beside xarray's own computation. Run by science.rs, in an empty directory."""

import contextlib
import io
import os
import subprocess
import sys
import time
import unittest
from typing import Any

import dc
import numpy
import xarray
from xarray.testing import assert_identical

RANDOM = numpy.random.default_rng(3)
DATA = xarray.Dataset(
    {"rain": (("lon", "time", "lat"), RANDOM.integers(0, 50, (24, 8, 16)), {"units": "mm"}), "edges": ("lat", range(16))},
    {"lon": numpy.arange(24) * 15.0, "lat": numpy.arange(16) * 10.0 - 75, "time": xarray.date_range("2020", periods=8, freq="45D")},
    {"title": "rain"},
)
LAND = numpy.sin(DATA.lon / 40) * numpy.cos(DATA.lat / 30) > 0.3


def statistics(block: Any, factor: Any, *, offset: int) -> Any:
    means = (block.rain * factor + offset).groupby("time.season").mean()
    return block.assign(means=means, wettest=means.idxmax("season"), day=block.rain.idxmax("time")).sortby("lat", ascending=False)


def count_cells(block: Any) -> Any:
    """Takes a while for each cell, and notes them. Fails after the first 40 while the file `fails` exists.

    It computes that name, since a file that the code names would count as an input of kept blocks.
    """
    if os.path.exists("FAILS".lower()) and os.path.getsize("cells") > 40:
        raise KeyError("on purpose")
    with open("cells", "a") as file:
        file.write("." * block.size)
    begun = time.process_time()
    while time.process_time() < begun + 0.004 * block.size:
        pass
    return block + 1


class MapBlocks(unittest.TestCase):
    def test_result_is_xarrays_on_the_mask(self) -> None:
        DATA.to_netcdf("rain.nc")
        turned = LAND.assign_coords(lon=(LAND.lon + 180) % 360 - 180).sortby("lon").T[::-1]
        with xarray.open_dataset("rain.nc") as data:
            result = dc.map_blocks(statistics, data, [DATA.lat[::-1] * 2], {"offset": 1}, mask=turned)
        expected = statistics(DATA, DATA.lat * 2, offset=1).sortby("lat")
        assert_identical(result, expected.assign(expected.drop_vars("edges").where(LAND)))
        self.assertEqual([it for it in os.listdir() if it.startswith(".")], [])

    def test_list_of_points_and_output(self) -> None:
        points, printed = DATA.rain.isel(lat=0, drop=True), io.StringIO()
        with contextlib.redirect_stdout(printed):
            result = dc.map_blocks(lambda it: print("block") or it.max("time"), points, mask=points.lon > -1, workers=1)
        assert_identical(result, points.max("time"))
        self.assertIn("block\n", printed.getvalue())

    def test_failure_is_raised_and_kept_blocks_are_not_computed_again(self) -> None:
        field = DATA.rain.isel(time=0)
        for name in ("fails", "cells"):
            open(name, "w").close()
        with self.assertRaisesRegex(KeyError, "on purpose") as raised:
            dc.map_blocks(count_cells, field, mask=LAND, keep="kept")
        self.assertIn("in count_cells", str(raised.exception.__cause__))
        os.remove("fails")
        before = os.path.getsize("cells")
        assert_identical(dc.map_blocks(count_cells, field, mask=LAND, keep="kept"), (field + 1).where(LAND))
        computed = os.path.getsize("cells")
        self.assertLess(computed, 0.75 * LAND.size)
        assert_identical(dc.map_blocks(count_cells, field, mask=LAND, keep="kept"), (field + 1).where(LAND))
        self.assertTrue(before < computed == os.path.getsize("cells"))
        with self.assertRaisesRegex(ValueError, "another function or mask"):
            dc.map_blocks(abs, field, mask=LAND, keep="kept")

    def test_stations_are_cut_and_masked_by_their_points(self) -> None:
        points = {name: ("station", RANDOM.uniform(0, 50, 24)) for name in ("lon", "lat")}
        data = xarray.DataArray(RANDOM.random((8, 24)), {"time": DATA.time, **points}, ("time", "station"))
        assert_identical(dc.map_blocks(lambda it: it.cumsum("time"), data, workers=1), data.cumsum("time"))
        mask = data.isel(time=0, drop=True) > 0.5
        assert_identical(dc.map_blocks(lambda it: it, data, mask=mask.sortby("lon"), workers=1), data.where(mask))

    def test_cached_helper_runs_and_sigterm_leaves_nothing(self) -> None:
        script = """if True:
            import dc, functools, os, time, xarray
            @functools.lru_cache
            def caller(pid=os.getpid()): return pid
            dc.map_blocks(lambda it: os.kill(caller(), 15) or time.sleep(300), xarray.DataArray([1]), workers=1)"""
        self.assertEqual(subprocess.run([sys.executable, "-c", script]).returncode, -15)
        self.assertEqual([it for it in os.listdir() if it.startswith(".")], [])

    def test_only_results_that_depend_on_the_blocks_are_refused(self) -> None:
        assert_identical(dc.map_blocks(lambda it: it * 2, DATA, workers=1), DATA * 2)
        with self.assertRaisesRegex(ValueError, "total differs between blocks"):
            dc.map_blocks(lambda it: it.assign(total=it.rain.sum()), DATA, workers=1)


if __name__ == "__main__":
    unittest.main()
