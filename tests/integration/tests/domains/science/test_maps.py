"""A kernel returns its input, and xarray, rioxarray and GDAL find the result identical. Run by science.rs, in an empty
directory; DC_MAP_CASES is the number of seeds."""

import os
import unittest
import warnings
from typing import Any, Dict, List

import netCDF4
import numpy
import rasterio
import rasterio.control
import rioxarray
import xarray
from numpy.testing import assert_allclose, assert_array_equal
from test_science import BY_SHELL, INDEX, KERNEL, LEVELS, NX, NY, ON_SEA, SEA, costs, dcrun, write_tiff

SEEDS = range(int(os.environ.get("DC_MAP_CASES", 4)))
TYPES = ["u1", "i1", "i2", "u2", "i4", "u4", "i8", "f4", "f8"]
SYSTEMS = [
    "EPSG:32633", "+proj=sinu +R=6371007.181 +units=m", "EPSG:4326", "+proj=lcc +lat_1=33 +lat_2=45 +lon_0=-97 +ellps=GRS80",
    "EPSG:3413", "ESRI:54009", "+proj=longlat +ellps=intl",
]
NO_GDAL = {"DC_GDAL_LIBRARY": "/none.so"}


def setUpModule() -> None:
    warnings.simplefilter("ignore")


def return_input(domain: str, data: str, *targets: str, turned: Any = (), more: Any = (), **how: Any) -> str:
    merges = [word for target in targets for word in ("--merge", f"grid:{target}")]
    words = ["-n", "1", "--split", "5", "--restarts", "0", "--domain", domain, *merges, *more]
    return dcrun(*words, "--", *KERNEL, "unchanged", data, *turned, **how)[1]


def arranged(data: Any, random: Any) -> Any:
    """The same map with its axes in any order and direction, and longitudes from 0 or from -180."""
    if random.integers(2):
        data = data.assign_coords(lon=("lon", (data.lon.values + 180) % 360 - 180, data.lon.attrs)).sortby("lon")
    data = data.isel({dim: slice(None, None, random.choice([1, -1])) for dim in ("lat", "lon")})
    return data.transpose(*random.permutation(list(data.dims)).tolist())


def random_dataset(random: Any) -> Any:
    ny, nx = random.choice([4, 12, 18], 2)
    seasons, dates = numpy.array(["DJF", "MAM", "Früh"]), numpy.array(["1999-01-31T06", "2031-02-01"], dtype="M8[ns]")
    fields = {
        "v": (("time", "lat", "lon"), random.integers(0, 100, (2, ny, nx)).astype(random.choice(TYPES)), {"units": "K"}),
        "w": (("season", "lat", "lon"), random.normal(size=(3, ny, nx))),
        "wettest": (("lat", "lon"), random.choice(numpy.array(["a", "bb", "längst"]), (ny, nx), p=[0.9, 0.08, 0.02])),
        "onset": (("lat", "lon"), random.choice(dates, (ny, nx))),
        "days": ("time", [31.0, 28.0]),
    }
    coordinates = {
        "lat": ("lat", numpy.linspace(-61.3, 70.1, ny), {"units": "degrees_north"}),
        "lon": ("lon", numpy.arange(nx) * 360 / nx + 0.1, {"units": "degrees_east"}),
        "time": dates, "season": seasons, "height": random.random(), "month": ("time", ["Jan", "Feb"]),
    }
    return xarray.Dataset(fields, coordinates, {"title": "a test"})


class Labels(unittest.TestCase):
    def test_any_arrangement_of_mask_and_data(self) -> None:
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.check_arrangement(numpy.random.default_rng(seed))

    def check_arrangement(self, random: Any) -> None:
        data = random_dataset(random)
        mask = arranged(data.w[0].drop_vars(["season", "height"]) > -0.5, random).astype("i1").rename("mask")
        precision = {dim: {"dtype": random.choice(["f4", "f8"])} for dim in mask.dims}
        mask.to_netcdf("mask.nc", format=random.choice(["NETCDF4", "NETCDF3_CLASSIC"]), encoding=precision)
        stored = arranged(data, random)
        stored.to_netcdf("data.nc", encoding={"w": {"zlib": True, "chunksizes": [random.integers(1, n + 1) for n in stored.w.shape]}})
        halo = ["--halo", "1", "--periodic", "xy"] if random.integers(2) else []
        said = return_input("mask.nc:mask", "data.nc", "out.nc", turned=["lat", "lon"][:random.integers(3)], more=halo)
        self.assertNotIn("lacks", said)
        mask, result = xarray.load_dataarray("mask.nc"), xarray.load_dataset("out.nc")
        expected = data.sel(lat=mask.lat, lon=mask.lon % 360, method="nearest").assign_coords(mask.coords)
        for name in ["v", "w", "onset", "wettest"]:
            masked = expected[name].where(mask == 1, *[""] * (name == "wettest"))
            xarray.testing.assert_identical(result[name].transpose(*masked.dims), masked.rename(name).assign_attrs(data[name].attrs))
        xarray.testing.assert_identical(result.days, data.days)
        self.assertEqual(result.title, "a test")
        dcrun("--split", "2", "--domain", "mask.nc", "--merge", "grid:out.tif", *BY_SHELL)
        image, numbers = rioxarray.open_rasterio("out.tif")[0], mask.copy(data=numpy.arange(mask.size).reshape(mask.shape))
        numbers = numbers.where(mask == 1).sortby("lon").sortby("lat", ascending=False).transpose("lat", "lon")
        assert_array_equal(image, numbers)
        assert_allclose([*image.x, *image.y], [*numbers.lon, *numbers.lat], atol=1e-3)
        self.assertEqual(image.rio.crs, "EPSG:4326")

    def test_data_may_cover_less_but_not_be_on_another_grid(self) -> None:
        data = random_dataset(numpy.random.default_rng(5)).w
        (data[0] * 0 + 1).to_netcdf("mask.nc")
        data[:, 1:-1, 2:].to_netcdf("data.nc")
        return_input("mask.nc", "data.nc", "out.nc")
        assert_array_equal(xarray.load_dataset("out.nc").w, data[:, 1:-1, 2:].reindex_like(data))
        for other in [data[:, ::2], data.assign_coords(lat=data.lat + 1)]:
            other.to_netcdf("data.nc")
            self.assertIn("the coordinates of lat", return_input("mask.nc", "data.nc", "out.nc", status=1))

    def test_lists_of_cells(self) -> None:
        for labels in [numpy.arange(40) * 3 + (1 << 60), xarray.date_range("2001", periods=40), numpy.array([f"gauge {at}" for at in range(40)])]:
            coordinates = {"land": labels, "lat": ("land", numpy.arange(40.0), {"units": "degrees_north"})}
            data = xarray.DataArray(numpy.arange(80.0).reshape(40, 2), coordinates, ("land", "depth"), "v")
            (data[:, 0] % 3).rename("active").to_netcdf("mask.nc")
            data.isel(land=numpy.random.default_rng(1).permutation(40)).to_netcdf("data.nc")
            return_input("mask.nc", "data.nc", "out.nc", turned=["land"], DC_METIS_LIBRARY="/none.so")
            xarray.testing.assert_identical(xarray.load_dataset("out.nc").v, data.where(data[:, 0] % 3 > 0).T)

    def test_cells_without_labels_are_paired_by_their_points(self) -> None:
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.check_points(numpy.random.default_rng(seed), is_list=seed % 4 == 3)

    def check_points(self, random: Any, is_list: bool) -> None:
        dims, shape = (["station"], (90,)) if is_list else (["j", "i"], tuple(random.choice([9, 40], 2)))
        row, column = random.uniform(0, 40, (2, 90)) if is_list else numpy.indices(shape)
        lon, lat = (column * 7 + row + 100.0) % 360, row * 2 + numpy.sin(column) - 40
        points = {"nav_lon": (dims, lon, {"units": "degrees_east"}), "nav_lat": (dims, lat, {"units": "degrees_north"})}
        data = xarray.DataArray(random.random(shape), points, dims, "v")
        (data > 0.2).astype("i1").rename("mask").to_netcdf("mask.nc", encoding={name: {"dtype": "f4"} for name in points})
        orders = [random.permutation(90)] if is_list else [numpy.roll(numpy.arange(n)[::random.choice([1, -1])], random.integers(2)) for n in shape]
        stored = data.isel(dict(zip(dims, orders))).transpose(*random.permutation(dims).tolist())
        stored = stored.assign_coords(nav_lon=stored.nav_lon.copy(data=(stored.nav_lon + 180) % 360 - 180))
        stored.to_netcdf("data.nc")
        halo = ["--halo", "1", "--periodic", "xy"] if random.integers(2) and not is_list else []
        return_input("mask.nc:mask", "data.nc", "out.nc", turned=dims[:random.integers(3)], more=halo)
        assert_array_equal(xarray.load_dataset("out.nc").v, data.where(data > 0.2))

    def test_points_are_found_however_they_are_stored(self) -> None:
        row, column = numpy.indices((12, 26))
        lon, lat = 73.0 + (column - 1) * 15, row * 7.0 - 40
        values = numpy.where((column % 25 == 0), 0, row * 26.0 + column)
        # The first and the last column repeat others, as in ORCA.
        whole = xarray.Dataset({"v": (("y", "x"), values)}, {"nav_lon": (("y", "x"), lon % 360), "nav_lat": (("y", "x"), lat)})
        inner = whole.isel(x=slice(1, -1))
        inner.to_netcdf("mask.nc")
        turned = whole.isel(y=slice(None, None, -1))
        regular = xarray.DataArray(inner.v.values, {"lat": lat[:, 0], "lon": lon[0, 1:-1]}, name="v")[::-1]
        rounded = turned.assign_coords(nav_lat=turned.nav_lat + 0.04)
        for stored in [turned.reset_coords(), turned.isel(x=slice(None, None, -1)), regular, rounded]:
            stored.to_netcdf("data.nc")
            return_input("mask.nc:v:valid", "data.nc", "out.nc")
            assert_array_equal(xarray.load_dataset("out.nc").v, inner.v)

    def test_stations_are_paired_by_their_names(self) -> None:
        names = {"name": ("station", [f"S{at}" for at in range(30)], {"cf_role": "timeseries_id"})}
        data = xarray.DataArray(numpy.arange(1.0, 31), names, "station", "v")
        data.to_netcdf("mask.nc")
        data.sortby("name").to_netcdf("data.nc")
        return_input("mask.nc:v", "data.nc", "out.nc", turned=["station"])
        assert_array_equal(xarray.load_dataset("out.nc").v, data)

    def test_models_refuse_a_grid_that_begins_in_the_north(self) -> None:
        sea = xarray.DataArray(SEA * 1, {"lat": numpy.arange(NY), "lon": numpy.arange(NX)}, name="sea")
        for stored, plan in [(sea[::-1], "mitgcm"), (sea.T, "mom")]:
            stored.to_netcdf("a.nc")
            self.assertIn("from south to north", dcrun(f"--plan={plan}", "-n", "2", "--domain", "a.nc", status=125)[1])

    def test_staggered_points_stay_in_place(self) -> None:
        row, column = numpy.indices((NY, NX))
        data = xarray.DataArray(INDEX + 1.0, {"lon": (("j", "i"), column + row / 9), "lat": (("j", "i"), row + 0.0)}, ("j", "i"), "v")
        data.to_netcdf("mask.nc")
        data.assign_coords(lon=data.lon + 0.5).to_netcdf("data.nc")
        return_input("mask.nc:v", "data.nc", "out.nc")
        assert_array_equal(xarray.load_dataset("out.nc").v, data)
        data.assign_coords(lon=data.lon + 70.25).to_netcdf("data.nc")
        self.assertIn("are not the domain's: give its .values", return_input("mask.nc:v", "data.nc", "far.nc", status=1))

    def test_nodes_are_not_taken_for_as_many_faces(self) -> None:
        xarray.Dataset({"active": ("n_face", [1, 1, 1, 1, 1, 1])}).to_netcdf("mask.nc")
        xarray.Dataset({"depth": ("n_node", numpy.arange(6.0))}).to_netcdf("data.nc")
        self.assertIn("no variable is on the domain", return_input("mask.nc", "data.nc", "out.nc", status=1))


class Georeferences(unittest.TestCase):
    def test_any_system_and_placement(self) -> None:
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.check_raster(seed, numpy.random.default_rng(seed))

    def check_raster(self, seed: int, random: Any) -> None:
        points = [rasterio.control.GroundControlPoint(row, col, 10 + col / 9, 50 - row / 7, 3) for row, col in [(0, 0), (9, 1), (2, 30)]]
        placements: List[Dict[str, Any]] = [
            {"transform": rasterio.Affine(0.3, 0, 10, 0, -0.2, 50)},
            {"transform": rasterio.Affine(0.3, 0.1, 10, 0.05, -0.2, 50)},
            {"transform": None, "gcps": points},
            {"transform": rasterio.Affine(0.3, 0, 10, 0, 0.2, 50)},
        ]
        values = random.integers(0, 100, (2, NY, NX)).astype(random.choice(TYPES))
        tiles = {"tiled": True, "blockxsize": 16, "blockysize": 16} if random.integers(2) else {}
        write_tiff(values, crs=SYSTEMS[seed % len(SYSTEMS)], **placements[seed % len(placements)], **tiles)
        with rasterio.Env(GDAL_TIFF_INTERNAL_MASK=bool(random.integers(2))), rasterio.open("a.tif", "r+") as file:
            file.write_mask(SEA)
            file.update_tags(AREA_OR_POINT=random.choice(["Area", "Point"]))
        return_input("a.tif:[0]", "a.tif", "out.nc", "out.tif")
        with rasterio.open("a.tif") as source, rasterio.open("out.tif") as result:
            self.assertEqual((result.crs, result.transform, result.dtypes), (source.crs, source.transform, source.dtypes))
            self.assertEqual(*([[(it.row, it.col, it.x, it.y, it.z) for it in of.gcps[0]], of.gcps[1]] for of in (result, source)))
            assert_array_equal(*(it.read(masked=True).astype("f8").filled(numpy.nan) for it in (result, source)))
            as_netcdf = xarray.load_dataset("out.nc").v
            assert_array_equal(as_netcdf, numpy.where(SEA, values, numpy.nan))
            self.assertEqual(as_netcdf.rio.crs, source.crs or source.gcps[1])
            if source.gcps[0]:
                self.assertEqual(*([(it.row, it.col, it.x, it.y) for it in of] for of in (as_netcdf.rio.get_gcps(), source.gcps[0])))
            else:
                assert_allclose(as_netcdf.rio.transform(), source.transform, atol=1e-9)
                self.check_same_place("NETCDF:out.nc:v", source)
                dcrun("--split", "2", "--domain", "out.nc:v[0]:valid", "--merge", "grid:again.tif", *BY_SHELL)
                self.check_same_place("again.tif", source)
        for name in ["a.tif", "a.tif.msk", "a.tif.aux.xml"]:
            os.path.exists(name) and os.remove(name)

    def check_same_place(self, name: str, source: Any) -> None:
        """The effective cells lie at the same points, in whatever order the rows are."""
        with rasterio.open(name) as result:
            self.assertEqual(result.crs, source.crs)
            points = [numpy.transpose(it.xy(*numpy.nonzero(it.read_masks(1)))).round(6).tolist() for it in (result, source)]
            self.assertEqual(*map(sorted, points))

    def test_masks_as_gdal_reads_them(self) -> None:
        gray, alpha = (INDEX % 3).astype("u1"), (SEA * 200).astype("u1")
        for values, options in [
            (numpy.stack([gray, alpha]), {"alpha": "yes"}),
            (numpy.stack([gray, gray, gray, alpha]).astype("u2"), {"photometric": "rgb", "alpha": "yes", "interleave": "band"}),
            (numpy.stack([gray, alpha]), {"alpha": "yes", "nodata": 2}),
            (numpy.stack([gray * 99] * 3), {"photometric": "ycbcr", "compress": "jpeg", "nodata": 99}),
            ((INDEX // NX < 16).astype("u1"), {"nodata": 0, "sparse_ok": True, "tiled": True, "blockxsize": 16, "blockysize": 16}),
            (LEVELS.astype("u2"), {"nbits": 12, "nodata": 3}),
        ]:
            write_tiff(values, **options)
            is_rare = "nbits" in options or "compress" in options
            assert_array_equal(costs("a.tif:[0]:valid", **({} if is_rare else NO_GDAL)), rasterio.open("a.tif").read_masks(1) > 0)
        self.assertIn("needs libgdal", dcrun("--plan", "--domain", "a.tif", status=125, **NO_GDAL)[1])

    def test_packed_values_stay_packed(self) -> None:
        write_tiff((LEVELS * 100 - 100).astype("i2"), nodata=0)
        with rasterio.open("a.tif", "r+") as file:
            file.scales, file.offsets = (0.25,), (3,)
        numpy.save("all.npy", INDEX >= 0)
        return_input("all.npy", "a.tif", "out.nc", "out.tif")
        expected = rioxarray.open_rasterio("a.tif", mask_and_scale=True)
        assert_array_equal(rioxarray.open_rasterio("out.tif", mask_and_scale=True), expected)
        assert_array_equal(xarray.load_dataset("out.nc").v, expected)

    def test_what_is_left_out_is_named(self) -> None:
        def merge(domain: str, target: str, **how: Any) -> str:
            return dcrun("--split", "2", "--domain", domain, "--merge", f"grid:{target}", *BY_SHELL, **how)[1]

        write_tiff(LEVELS.astype("u1"), crs=SYSTEMS[1])
        said = merge("a.tif", "out.nc", **NO_GDAL)
        self.assertIn("lacks the reference system", said)
        self.assertIn(f"value 0 are left out, and {SEA.sum()} of {SEA.size}", said)
        self.assertNotIn("lacks", merge("a.tif", "out.tif", **NO_GDAL))
        self.assertEqual(rasterio.open("out.tif").crs, rasterio.open("a.tif").crs)
        write_tiff(LEVELS.astype("u1"))
        self.assertNotIn("lacks", merge("a.tif", "out.nc", **NO_GDAL))
        self.assertEqual(xarray.load_dataset("out.nc").result.rio.crs, "EPSG:32633")
        xarray.DataArray(SEA * 1, {"lat": numpy.arange(NY) ** 2, "lon": range(NX)}, name="sea").to_netcdf("a.nc")
        self.assertIn("not evenly spaced", merge("a.nc", "out.tif"))
        assert_array_equal(rasterio.open("out.tif").read(1), ON_SEA)

    def test_compound_system_keeps_its_heights(self) -> None:
        sea = xarray.DataArray(SEA * 1, {"y": numpy.arange(NY) * -5.0, "x": numpy.arange(NX) * 5.0}, name="sea")
        sea.rio.write_crs("EPSG:7415").to_netcdf("a.nc")
        dcrun("--split", "2", "--domain", "a.nc:sea", "--merge", "grid:out.tif", *BY_SHELL)
        self.assertEqual(rasterio.open("out.tif").crs, "EPSG:7415")

    def test_grid_mapping_of_one_element(self) -> None:
        with netCDF4.Dataset("a.nc", "w") as file:
            for name, length in [("y", NY), ("x", NX), ("crs", 1)]:
                file.createVariable(name, "f8", (file.createDimension(name, length),))[:] = numpy.arange(length) * 1000
            file["crs"].setncatts({"grid_mapping_name": "mercator", "longitude_of_projection_origin": 9.0, "standard_parallel": 0.0, "earth_radius": 6371e3})
            file.createVariable("sea", "i1", ("y", "x"))[:] = SEA
            file["sea"].grid_mapping = "crs"
        dcrun("--split", "2", "--domain", "a.nc", "--merge", "grid:out.nc", "--merge", "grid:out.tif", *BY_SHELL)
        systems = [rasterio.open(name).crs for name in ("NETCDF:a.nc:sea", "NETCDF:out.nc:result", "out.tif")]
        self.assertEqual([it.to_dict()["lon_0"] for it in systems], [9] * 3)


if __name__ == "__main__":
    unittest.main()
