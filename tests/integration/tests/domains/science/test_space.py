"""Series and profiles stay whole, and coordinates continue across a periodic seam. Run by science.rs, in an empty directory."""

import os
import subprocess
import unittest
import warnings
from typing import Any, Dict, List, Tuple

import dc
import numpy
import xarray
from dc._block_mask import effective_cells
from numpy.testing import assert_allclose, assert_array_equal
from test_science import BY_SHELL, KERNEL, dcrun, refused

DAYS = ("day", numpy.arange(6.0), {"units": "days since 2000-01-01"})
# Station 1 is dry, 2 has no value, and 3 begins late.
RAIN = xarray.DataArray(numpy.random.default_rng(1).integers(1, 9, (6, 6)) * 1.0, {"day": DAYS}, ("station", "day"), "rain")
RAIN[1] = 0
RAIN[2] = RAIN[3, :4] = numpy.nan


def setUpModule() -> None:
    warnings.simplefilter("ignore")


def station_costs(domain: str) -> Dict[int, int]:
    printed = dcrun("--split", "6", "--domain", domain, "sh", "-c", "echo $(dcspool indices) $DC_CELLS")[0]
    return {int(station): int(cost) for station, cost in map(str.split, printed.splitlines())}


class Stations(unittest.TestCase):
    def test_sums_run_over_all_days(self) -> None:
        for stored, form in [(RAIN, "NETCDF4"), (RAIN.T, "NETCDF3_CLASSIC")]:
            stored.to_netcdf("data.nc", format=form, unlimited_dims=stored.dims[:1])
            said = dcrun("-n", "1", "--split", "3", "--domain", "data.nc", "--merge", "grid:out.nc", *KERNEL, "running_sums")[1]
            self.assertIn("cut along station; day stays whole", said)
            expected = xarray.load_dataarray("data.nc").cumsum("day").where(RAIN.count("day") > 0)
            xarray.testing.assert_equal(xarray.load_dataset("out.nc").rain, expected.transpose("day", "station"))

    def test_masks_and_weights_count_every_value(self) -> None:
        for dims in [("depth", "station", "day"), ("station", "day", "depth"), ("day", "depth", "station")]:
            RAIN.expand_dims(depth=[1, 2]).transpose(*dims).to_netcdf("a.nc", format="NETCDF3_64BIT", unlimited_dims=dims[:1])
            self.assertEqual(station_costs("weights:a.nc:rain:>0"), {0: 12, 3: 4, 4: 12, 5: 12})
        self.assertEqual(station_costs("a.nc:rain[3]"), {0: 1, 1: 1, 4: 1, 5: 1})
        RAIN[:2].to_netcdf("a.nc")
        self.assertEqual(station_costs("a.nc"), {0: 1, 1: 1})

    def test_a_mesh_keeps_its_neighbours(self) -> None:
        ring = (numpy.arange(6)[:, None] + [1, 5]) % 6 + 1
        RAIN.to_dataset().assign(cellsOnCell=(("station", "edge"), ring)).to_netcdf("a.nc")
        said = dcrun("--split", "2", "--halo", "1", "--domain", "a.nc:rain", "--merge", "grid:out.nc", *BY_SHELL)[1]
        self.assertIn("of its 6 edges", said)
        assert_array_equal(xarray.load_dataset("out.nc").result, [0, 1, numpy.nan, 3, 4, 5])

    def test_refusals_name_the_axes(self) -> None:
        RAIN.to_netcdf("a.nc")
        self.assertIn("day stays whole", refused("a.nc", "--split", "2x2"))
        self.assertIn("would be cut along day", refused("/dev/stdin:rain[0]", piped="a.nc"))

    def test_kernel_of_a_stored_job_reads_its_grid(self) -> None:
        RAIN.to_netcdf("a.nc")
        job = {"DC_DOMAIN": "a.nc", "DC_DOMAIN_SELECTION": "rain", "DC_DOMAIN_KIND": "mask", "DC_GRID": "6 6", "DC_BLOCK": "3 2 6 4"}
        self.assertEqual(subprocess.check_output(["dcspool", "indices"], env={**os.environ, **job}).split(), [b"22", b"23"])


class MapBlocks(unittest.TestCase):
    def test_any_declaration_keeps_an_axis_whole(self) -> None:
        marks = [{"axis": "T"}, {"standard_name": "time"}, {"positive": "down"}, {"units": "hPa"}, {"standard_name": "realization"}]
        declarations: List[Dict[str, Any]] = [
            *({"day": ("day", range(6), mark)} for mark in marks),
            {"day": DAYS},
            {"day": numpy.arange(6).astype("m8[s]")},
            {"day": xarray.date_range("2000", periods=6, calendar="noleap")},
            {"date": ("day", xarray.date_range("2000", periods=6))},
            {"name": ("station", range(6), {"cf_role": "profile_id"})},
            {"day": DAYS, "lon": (RAIN.dims, RAIN.values), "lat": (RAIN.dims, RAIN.values)},
        ]
        for coordinates in declarations:
            data = xarray.DataArray(RAIN.values, coordinates, RAIN.dims)
            for stored in (data, data.T):
                for mask in (None, stored > 0, stored.values > 0, numpy.ones(6)):
                    self.assertEqual(effective_cells(stored, mask).dims, ("station",), coordinates)

    def test_mask_along_time_hides_values_and_cuts_no_series(self) -> None:
        result = dc.map_blocks(lambda it: it.cumsum("day"), RAIN, mask=RAIN.T > 2, workers=1)
        xarray.testing.assert_identical(result, RAIN.cumsum("day").where(RAIN > 2))
        with self.assertRaisesRegex(ValueError, "not along .'day'"):
            dc.map_blocks(lambda it: it, RAIN[0])


class Seams(unittest.TestCase):
    def test_coordinates_continue_into_the_halo(self) -> None:
        globe = numpy.arange(12) * 30.0
        numpy.save("all.npy", numpy.ones((4, 12), bool))
        cases: List[Tuple[str, str, Dict[str, Any], float]] = [
            ("data.nc:v", "1", {"x": ("x", globe.astype("f4"), {"units": "degrees_east"})}, 30),
            ("all.npy", "3x4", {"x": ("x", 170 - globe, {"units": "degrees_east"})}, -30),
            ("data.nc:v", "3x2", {"x": numpy.arange(12, dtype="u2") * 500}, 500),
            ("data.nc:v", "3x4", {"lon": (("y", "x"), globe + numpy.arange(4)[:, None]), "lat": (("y", "x"), numpy.indices((4, 12))[0])}, 30),
        ]
        for domain, split, coordinates, step in cases:
            with self.subTest(domain=domain, split=split):
                data = xarray.DataArray(numpy.arange(1.0, 49).reshape(4, 12), coordinates, ("y", "x"), "v")
                data.to_netcdf("data.nc")
                words = ["-n", "1", "--split", split, "--halo", "2", "--periodic", "x", "--domain", domain, "--merge", "grid:out.nc"]
                said = dcrun(*words, *KERNEL, "slopes", next(iter(coordinates)))[1]
                self.assertEqual("cut along y and x" in said, domain != "all.npy")
                result = xarray.load_dataset("out.nc")
                assert_allclose(result.slope, (data.roll(x=-1) - data.roll(x=1)) / (2 * step))
                if domain != "all.npy":
                    assert_array_equal(result.turned, result.slope)


if __name__ == "__main__":
    unittest.main()
