"""A Zarr store is the same domain as the NetCDF file of the same data. Run by science.rs, in an empty directory."""

import subprocess
import unittest
import warnings
from pathlib import Path
from typing import Any

import numpy
import xarray

VALUES = numpy.random.default_rng(1).integers(1, 9, (2, 7, 10)).astype("f4")
VALUES[:, :3, :4] = VALUES[1, 5] = numpy.nan
DATA = xarray.Dataset(
    {
        "heat": (("time", "lat", "lon"), VALUES, {"actual_range": [numpy.nan, 9], "note": 'a "NaN"'}, {"_FillValue": -9.5}),
        "packed": (("lat", "lon"), VALUES[1], {}, {"dtype": "i2", "scale_factor": 0.5, "_FillValue": -1}),
        "sea": (("lat", "lon"), VALUES[0] > 4),
        "rain": (("station", "time"), VALUES[1, :, :2]),
    },
    {"time": xarray.date_range("2020", periods=2), "lat": numpy.arange(7.0), "lon": numpy.arange(10.0), "station": list("abcdefü"), "height": 2.0},
)
KERNEL = ["sh", "-c", "dcspool indices | perl -ne 'print chr' | dcspool result --dtype u1"]


def dcrun(domain: str, *words: str) -> Any:
    return subprocess.run(["dcrun", "-n", "1", "--split", "2", "--domain", domain, *words], capture_output=True, text=True)


class Stores(unittest.TestCase):
    def setUp(self) -> None:
        warnings.simplefilter("ignore")

    def merged(self, domain: str) -> Any:
        done = dcrun(domain, "--merge", "grid:out.nc", "--fill", "255", *KERNEL)
        self.assertEqual(done.returncode, 0, done.stderr)
        return xarray.load_dataset("out.nc")

    def test_cells_and_coordinates_are_those_of_netcdf(self) -> None:
        DATA.to_netcdf("data.nc")
        expected = {selection: self.merged(f"data.nc:{selection}") for selection in ("heat[1]", "packed:>3", "sea", "rain")}
        for version, labels in [(2, str), (3, str), (3, object)]:
            data = DATA.assign_coords(station=DATA.station.astype(labels)).copy()
            data.heat.encoding["chunks"] = (2, 3, 4)
            data.sea.encoding["chunks"] = (3, 4)
            data.to_zarr("data.zarr", mode="w", zarr_format=version)
            for selection, result in expected.items():
                with self.subTest(version=version, selection=selection):
                    xarray.testing.assert_equal(self.merged(f"data.zarr:{selection}"), result)

    def test_default_fill_values_of_netcdf_are_numbers(self) -> None:
        image = xarray.DataArray(numpy.array([[65535, 7], [0, 65535]], "u2"), dims=("y", "x"), name="v")
        image.to_zarr("image.zarr", zarr_format=3)
        self.assertEqual(sum(map(int, dcrun("image.zarr:v:>0", "printenv", "DC_CELLS").stdout.split())), 3)

    def test_resume_notices_a_changed_chunk(self) -> None:
        DATA.sea.to_zarr("sea.zarr")
        self.assertEqual(dcrun("sea.zarr", "--spool", "job", "test", "-e", "go").returncode, 1)
        Path("go").touch()
        for sea, status in [(~DATA.sea, 125), (DATA.sea, 0)]:
            sea.to_zarr("sea.zarr", mode="r+")
            self.assertEqual(subprocess.run(["dcrun", "--resume", "job"], capture_output=True).returncode, status)

    def test_unreadable_stores_get_one_line(self) -> None:
        for version, file in [(2, "0.0"), (2, ".zarray"), (3, "c/0/0"), (3, "zarr.json")]:
            DATA.sea.to_zarr("bad.zarr", mode="w", zarr_format=version)
            path = Path("bad.zarr/sea", file)
            path.write_bytes(path.read_bytes()[:-5])
            self.assertRegex(dcrun("bad.zarr", "--plan").stderr, r"\Adcrun: .*sea: .*copy the store again\n\Z")
        DATA.sea.to_zarr("shards.zarr", encoding={"sea": {"chunks": (2, 2), "shards": (4, 4)}})
        self.assertRegex(dcrun("shards.zarr", "--plan").stderr, "sharding_indexed.*to_zarr")


if __name__ == "__main__":
    unittest.main()
