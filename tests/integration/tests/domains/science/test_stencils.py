"""Halos, files, accessors and polygons of dc.map_blocks, beside xarray on the whole field.

Run by science.rs, in an empty directory. DC_MAP_CASES multiplies the number of seeds.
"""

import decimal
import importlib.util
import json
import os
import pickle
import subprocess
import sys
import tracemalloc
import unittest
import warnings
import zlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any, List
from unittest import mock

import dc
import dcspool
import numpy
import xarray
from dc import _block_options, _block_worker
from xarray.testing import assert_allclose, assert_identical

SEEDS = range(3 * int(os.environ.get("DC_MAP_CASES", 4)))


def field(rows: int = 12, columns: int = 18) -> Any:
    values = numpy.random.default_rng(1).random((3, rows, columns))
    labels = {"time": xarray.date_range("2020", periods=3), "lat": 50.0 - numpy.arange(rows), "lon": numpy.arange(columns) * 360 / columns}
    return xarray.DataArray(values, labels, name="heat")


def smooth(block: Any, width: int = 3) -> Any:
    return block.rolling(lat=width, lon=width, center=True, min_periods=1).mean()


class Case(unittest.TestCase):
    def setUp(self) -> None:
        warnings.filterwarnings("ignore", module="zarr")

    def tearDown(self) -> None:
        self.assertEqual(list(Path().glob(".dc-*")), [])


class SeededBlocks(Case):
    """The worker runs in this process, on blocks that a seed chooses. dcrun would choose them by the clock."""

    def setUp(self) -> None:
        super().setUp()
        self.random = numpy.random.default_rng(0)
        for name, stand_in in [
            ("dc._block_job.run", self.run_job),
            ("dcspool.progress", int),
            ("dc._block_worker._CallTimes.is_worth_dividing", lambda *_: False),
            ("dc._block_check._WEAK_CELL_SECONDS_MAX", numpy.inf),
        ]:
            patch = mock.patch(name, stand_in)
            patch.start()
            self.addCleanup(patch.stop)

    def run_job(self, directory: Path, domain: Path, *_: Any) -> None:
        self.domain = domain.name
        self.copied_bytes = (directory / "rearranged").stat().st_size
        cells = numpy.load(directory / "mask.npy")
        rows, columns = (sorted({0, 1, int(self.random.integers(length)), length}) for length in cells.shape)
        worker = _block_worker._Worker(directory)
        with open(directory / "values", "wb") as values, open(directory / "results", "wb") as results:
            for y0, y1 in zip(rows, rows[1:]):
                for x0, x1 in zip(columns, columns[1:]):
                    if cells[y0:y1, x0:x1].any():
                        pickled = pickle.dumps(worker.compute(dcspool.Block(x0, y0, x1, y1), values))
                        results.write(_block_worker.RESULT_HEAD.pack(len(pickled), zlib.crc32(pickled)) + pickled)

    def check_stencil(self, seed: int) -> None:
        random = self.random = numpy.random.default_rng(seed)
        data = field(*random.integers(2, 20, 2))
        data = data.isel(lat=0, drop=True) if seed % 5 == 4 else data
        data = data.transpose(*random.permutation(data.dims).tolist())
        halo = {dim: int(random.integers(4)) for dim in data.dims if dim != "time"}
        periodic = [dim for dim in halo if halo[dim] and random.random() < 0.5]
        shifts = [{dim: int(random.integers(-width, width + 1)) for dim, width in halo.items()} for _ in range(3)]
        weights = data.isel(time=0, drop=True)
        mask = weights >= weights.quantile(random.choice([0, 0.5, 0.97])).item()

        def stencil(block: Any, factors: Any) -> Any:
            block *= factors
            mean = block.rolling({dim: 2 * width + 1 for dim, width in halo.items()}, center=True, min_periods=1).mean()
            return mean + sum(block.shift(shift, fill_value=7) for shift in shifts).cumsum("time")

        wide = {dim: numpy.arange(-halo[dim], data.sizes[dim] + halo[dim]) % data.sizes[dim] for dim in periodic}
        expected = stencil(data[wide].copy(), weights[wide])[{dim: slice(halo[dim], -halo[dim]) for dim in periodic}]
        data.to_netcdf(f"{seed}.nc", encoding={"heat": {"chunksizes": [random.integers(length) + 1 for length in data.shape]}})
        out = [None, "out.nc", None, "out.zarr"][seed % 4]
        with xarray.open_dataarray(f"{seed}.nc") as stored:
            with dc.map_blocks(stencil, stored if seed % 3 else data, [weights[::-1]], mask=mask, halo=halo, periodic=periodic, out=out) as result:
                assert_allclose(result, expected.where(mask), rtol=1e-12)

    def test_stencils_equal_those_on_the_whole_field(self) -> None:
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.check_stencil(seed)

    def test_longitudes_continue_across_the_seam(self) -> None:
        data = field().to_dataset()
        result = dc.map_blocks(lambda block: block.differentiate("lon"), data, options="--halo=1 --periodic x")
        assert_allclose(result, (data.roll(lon=-1) - data.roll(lon=1)) / 40)

    def test_a_halo_that_arithmetic_drops_at_the_seam_is_refused(self) -> None:
        data = field()
        with self.assertRaisesRegex(ValueError, "seam of lon.*args="):
            dc.map_blocks(lambda block: (block * data).roll(lon=1), data, halo=1, periodic="lon")

    def test_dependence_on_the_block_is_refused_and_rounding_is_not(self) -> None:
        data = field(30, 40)
        coast = data.where((data.lat < 26) & (data.lon > 290))
        for function, given, halo in [
            (smooth, data, 0),
            (smooth, coast, 0),
            (smooth, field(3, 3), 0),
            (smooth, coast.fillna(0), 0),
            (lambda block: smooth(block, 5), data, 1),
            (lambda block: block.shift(lat=-1), data, {"lon": 1}),
            (lambda block: block - block.mean(), data, 0),
            (lambda block: block.assign_attrs(total=float(block.sum())), data, 0),
            (lambda block: block.cumsum("lon"), data[:, 0], 0),
        ]:
            with self.assertRaisesRegex(ValueError, "depend on the block.*halo=.*--force"):
                dc.map_blocks(function, given, halo=halo)
        dc.map_blocks(lambda block: block + block.mean() - block.mean() - 300, (data + 300).astype("f4"))

    def test_a_mean_on_a_slope_is_refused_in_blocks_of_three_cells(self) -> None:
        slope = xarray.DataArray(numpy.arange(16.0).reshape(4, 4), dims=("lat", "lon"))
        self.random = mock.Mock(integers=lambda _: 0)
        with mock.patch("dc._block_check._WEAK_CHECKS_MAX", 0), self.assertRaisesRegex(ValueError, "depend on the block"):
            dc.map_blocks(smooth, slope)

    def test_a_mean_on_a_slope_is_refused_in_blocks_of_one_cell(self) -> None:
        slope = xarray.DataArray(numpy.arange(49.0).reshape(7, 7), dims=("lat", "lon"))

        def single_cells(cells: Any, box: Any, *_: Any) -> Any:
            return [(slice(y, y + 1), slice(x, x + 1)) for y in range(7)[box[0]] for x in range(7)[box[1]]]

        for options in ("", "--max-area 1"):
            with mock.patch("dc._block_worker._cover", single_cells), self.assertRaisesRegex(ValueError, "depend on the block"):
                dc.map_blocks(smooth, slope, options=options)

    def test_a_small_area_does_not_hide_a_stencil(self) -> None:
        data = field()
        data = data.where((data.lat < 45) & (data.lon > 170), 0)
        for area in (1, 4, 25):
            with self.assertRaisesRegex(ValueError, "depend on the block"):
                dc.map_blocks(smooth, data, options=f"--max-area {area}")
        assert_allclose(dc.map_blocks(smooth, data, halo=1, options="--max-area 4"), smooth(data))

    def test_squeeze_sees_both_axes(self) -> None:
        data = field()[:1]
        functions: List[Any] = [xarray.DataArray.squeeze, lambda block: block.squeeze().transpose("lon", "lat"), lambda block: block.squeeze() + block[0]]
        for function in functions:
            assert_identical(dc.map_blocks(function, data), function(data))

    def test_input_is_followed_or_copied_once(self) -> None:
        data = field()
        for chunk, expected in [(None, ("mask.npy", data.nbytes)), ((1, 12, 18), ("mask.npy", data.nbytes)), ((3, 3, 3), ("mask.zarr", 0))]:
            data.to_netcdf("in.nc", encoding={"heat": {"chunksizes": chunk, "zlib": bool(chunk)}})
            with xarray.open_dataarray("in.nc") as stored:
                assert_identical(dc.map_blocks(abs, stored.rename(lat="y"), workers=1), data.rename(lat="y"))
            self.assertEqual((self.domain, self.copied_bytes), expected)

    def test_files_keep_all_types_and_survive_failures(self) -> None:
        def describe(block: Any) -> Any:
            day = block.idxmax("time")
            is_hot = block[0].drop_vars("time") > 0.5
            fields = {"day": day, "wait": day - block.time.min(), "is_hot": is_hot, "count": block.count("time"), "word": is_hot.astype(str)}
            return xarray.Dataset(fields, attrs={"title": "heat"})

        data = field()
        mask = data.min("time") > 0.1
        for out in ("types.nc", "types.zarr"):
            with dc.map_blocks(describe, data, mask=mask, out=out) as result:
                assert_identical(result.drop_vars("word"), describe(data).drop_vars("word").where(mask))
            dc.map_blocks(describe, data, out=out).close()
            with self.assertRaises((TypeError, ValueError)):
                dc.map_blocks(lambda block: block.assign_attrs(unstorable=int), data, out=out)
            with xarray.open_dataset(out) as stored:
                with self.assertRaisesRegex(ValueError, "own input"):
                    dc.map_blocks(abs, stored, out=out)
                assert_identical(stored, describe(data))

    def test_large_result_is_never_in_memory(self) -> None:
        members = xarray.DataArray(numpy.ones(500), dims="member")
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        with dc.map_blocks(lambda block: members * block, field(100, 100), out="large.nc") as result:
            self.assertLess(tracemalloc.get_traced_memory()[1], result.nbytes / 2)
            assert_allclose(result[-1], field(100, 100))

    def test_polygons_select_the_centres_in_them(self) -> None:
        data = field()
        rings = [[(-50, 40.5), (70, 40.5), (70, 47.5), (-50, 47.5)], [(10, 42.5), (30, 42.5), (20, 43.5)]]
        polygon = {"type": "Polygon", "coordinates": rings}
        Path("basin.geojson").write_text(json.dumps({"type": "FeatureCollection", "features": [{"type": "Feature", "geometry": polygon}]}))
        inside = ((data.lon > 310) | (data.lon < 70)) & (abs(data.lat - 44) < 4) & ((data.lon != 20) | (data.lat != 43))
        for mask in (polygon, [polygon, polygon], "basin.geojson"):
            assert_identical(dc.map_blocks(abs, data.T, mask=mask), data.T.where(inside))

    def test_kept_values_are_verified(self) -> None:
        dc.map_blocks(abs, field(), keep="kept")
        with self.assertRaisesRegex(ValueError, "another halo"):
            dc.map_blocks(abs, field(), keep="kept", halo=1)
        Path("kept/values").write_bytes(Path("kept/values").read_bytes()[::-1])
        with self.assertRaisesRegex(OSError, "is damaged"):
            dc.map_blocks(abs, field(), keep="kept")

    def test_what_would_be_ignored_is_refused(self) -> None:
        Path("photos.zarr/holiday").mkdir(parents=True)
        for arguments, message in [
            ({"options": "-lc1 --plan"}, "option --plan"),
            ({"options": ["--merge=grid:a.nc"]}, "give out="),
            ({"options": "--halo"}, "needs a value"),
            ({"options": "--halo 2", "halo": 1}, "contradicts"),
            ({"options": "--max-area 0"}, "from 1 on"),
            ({"halo": -1}, "from 0 on"),
            ({"halo": {"depth": 1}}, "no axis"),
            ({"periodic": "lon"}, "without a halo"),
            ({"periodic": "time", "halo": 1}, "are cut"),
            ({"out": "a.tif"}, "no known format"),
            ({"out": "none/a.nc"}, "not in a directory"),
            ({"out": "photos.zarr"}, "another kind"),
            ({"mask": {"type": "Point", "coordinates": [0, 0]}}, "give polygons"),
        ]:
            with self.assertRaisesRegex((ValueError, OSError), message):
                dc.map_blocks(abs, field(), **arguments)


class Jobs(Case):
    def test_stencil_from_daily_chunks_into_a_file(self) -> None:
        field().to_netcdf("days.nc", unlimited_dims=["time"])
        with xarray.open_dataarray("days.nc") as data, dc.map_blocks(smooth, data, options="--halo 1", out="smooth.nc", workers=1) as result:
            assert_allclose(result, smooth(data), rtol=1e-12)

    def test_no_block_exceeds_the_area(self) -> None:
        def double(block: Any) -> Any:
            assert block[0].size <= 10
            return 2 * block

        assert_identical(dc.map_blocks(double, field(), options="--max-area 10", workers=1), 2 * field())

    def test_accessors_arrive_and_blocks_know_their_place(self) -> None:
        __import__("rioxarray")

        @xarray.register_dataarray_accessor("scaled")
        class Scaled:
            def __init__(self, array: Any) -> None:
                self.twice = 2 * array

        def locate(block: Any) -> Any:
            block = block.squeeze().rio.write_transform(block.rio.transform(recalc=True))
            return block.scaled.twice + (block.rio.bounds()[0] - block.x.min())

        field()[:1].rename(lat="y", lon="x").rio.write_crs(4326).rio.write_transform().to_netcdf("tiles.nc", encoding={"heat": {"chunksizes": (1, 3, 3), "grid_mapping": "spatial_ref"}})
        with xarray.open_dataset("tiles.nc", decode_coords="all") as data:
            mask = (data.heat[0] > 0.1).reset_coords(drop=True) & (data.x > 30)
            assert_identical(dc.map_blocks(locate, data.heat, mask=mask, workers=1), locate(data.heat).where(mask.variable))

    def test_a_failed_check_holds_for_kept_blocks_until_it_is_forced(self) -> None:
        for _ in range(2):
            with self.assertRaisesRegex(ValueError, "depend on the block"):
                dc.map_blocks(smooth, field(), keep="rough", workers=1)
        self.assertEqual(dc.map_blocks(smooth, field(), keep="rough", workers=1, options="--force").shape, field().shape)

    def test_kept_blocks_follow_the_data_and_the_files_of_arguments(self) -> None:
        def scale(block: Any, factor: str, log: Path) -> Any:
            with open(log, "a") as file:
                file.write(".")
            return block * int(Path(factor).read_text())

        def run(data: Any) -> Any:
            return dc.map_blocks(scale, data, ["factor"], {"log": Path("log")}, keep="scaled", workers=1)

        Path("factor").write_text("2")
        assert_allclose(run(field()), field() * 2)
        calls = Path("log").read_text()
        assert_allclose(run(field()), field() * 2)
        self.assertEqual(Path("log").read_text(), calls)
        Path("factor").write_text("30")
        assert_allclose(run(field()), field() * 30)
        assert_allclose(run(field() + 1), (field() + 1) * 30)

    def test_kept_blocks_follow_what_the_function_reads(self) -> None:
        def scale(block: Any, number: int) -> Any:
            with open("calls", "a") as file:
                file.write(".")
            return block * int(Path(f"gain-{number}").read_text()) * int(os.environ[f"GAIN_{number}"])

        for in_file, in_variable, is_new in [(2, 1, True), (2, 1, False), (30, 1, True), (30, 5, True), (30, 5, False)]:
            if in_variable == 1 and is_new:
                Path("gain-1").write_text(str(in_file))
            Path("calls").write_text("")
            with mock.patch.dict(os.environ, GAIN_1=str(in_variable)):
                assert_allclose(dc.map_blocks(scale, field(), [1], keep="read", workers=1), field() * in_file * in_variable)
            self.assertEqual(bool(Path("calls").read_text()), is_new)

    def test_kept_blocks_of_a_killed_caller_follow_what_the_function_reads(self) -> None:
        script = """if True:
            import dc, os, pathlib, sys, xarray
            from dc import _blocks
            if sys.argv[1] == "dies":
                _blocks.assemble = lambda *_, **__: os._exit(0)
            def scale(block):
                with open("tally", "a") as file: file.write(".")
                return block * int(pathlib.Path(f"rate-{block.ndim}").read_text())
            print(dc.map_blocks(scale, xarray.DataArray([1]), keep=sys.argv[2], workers=1).item())"""

        def run(*words: str) -> str:
            return subprocess.run([sys.executable, "-c", script, *words], capture_output=True, text=True, check=True, timeout=120).stdout

        Path("rate-1").write_text("2")
        run("dies", "same")
        tally = Path("tally").read_text()
        self.assertEqual((run("lives", "same"), Path("tally").read_text()), ("2\n", tally))
        run("dies", "edited")
        Path("rate-1").write_text("30")
        self.assertEqual(run("lives", "edited"), "30\n")

    def test_settings_of_own_modules_arrive(self) -> None:
        Path("tuning.py").write_text("GAIN = 1")
        with mock.patch("sys.path", [os.getcwd(), *sys.path]), decimal.localcontext(decimal.Context(2)):
            tuning: Any = __import__("tuning")
            tuning.GAIN = 5
            assert_allclose(dc.map_blocks(lambda block: block * tuning.GAIN * decimal.getcontext().prec, field(), workers=1), field() * 10)

    def test_a_worker_imports_dask_only_for_a_function_that_uses_it(self) -> None:
        if importlib.util.find_spec("dask") is None:
            self.skipTest("needs Dask")

        def lazily(block: Any) -> Any:
            doubled = block.chunk() * 2
            assert "dask.array<" in repr(doubled.to_dataset(name="doubled"))
            return doubled

        assert_allclose(dc.map_blocks(lambda block: block * 2 + ("dask" in sys.modules), field(), workers=1), field() * 2)
        assert_allclose(dc.map_blocks(lazily, field(), workers=1), field() * 2)

    def test_the_store_of_a_variable_is_not_replaced(self) -> None:
        field().to_zarr("own.zarr", consolidated=False)
        with self.assertRaisesRegex(ValueError, "own input"):
            dc.map_blocks(abs, xarray.open_zarr("own.zarr", consolidated=False).heat, out="own.zarr")

    def test_a_projected_polygon_across_the_date_line_is_refused(self) -> None:
        polygon = {"type": "Polygon", "coordinates": [[(160, 40), (-160, 40), (-160, 50), (160, 50)]]}
        converted = SimpleNamespace(crs=SimpleNamespace(is_geographic=True), __geo_interface__=polygon)
        projected = SimpleNamespace(crs=SimpleNamespace(is_projected=True), to_crs=lambda _: converted)
        with self.assertRaisesRegex(ValueError, "date line"):
            dc.map_blocks(abs, field(), mask=projected)

    def test_dcrun_knows_the_listed_options(self) -> None:
        for option in (*_block_options._WITH_VALUE, *_block_options._FLAGS):
            value = ["1"] if option in _block_options._WITH_VALUE else []
            said = subprocess.run(["dcrun", option, *value, "--no-such-option"], capture_output=True, text=True).stderr
            self.assertRegex(said, "no-such-option|invalid value", option)


if __name__ == "__main__":
    unittest.main()
