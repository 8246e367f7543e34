"""Files that xarray, netCDF4 and GDAL write are domains, and they read the merged results. Run by science.rs, in an
empty directory."""

import os
import subprocess
import sys
import unittest
import warnings
from typing import Any, List, Optional

import netCDF4
import numpy
import rasterio
import xarray
from numpy.testing import assert_allclose, assert_array_equal

NY, NX = 19, 37
INDEX = numpy.arange(NY * NX).reshape(NY, NX)
LEVELS = (INDEX * 7 + INDEX // 11) % 5
SEA = LEVELS > 0
ON_SEA = numpy.where(SEA, INDEX, numpy.nan)
LAT, LON = numpy.linspace(-45, 45, NY), numpy.arange(NX) * 5 + 10
KERNEL = [sys.executable, os.path.join(os.path.dirname(__file__), "kernel.py")]
# The number of each cell, as doubles, without the time that Python takes to start.
BY_SHELL = ["sh", "-c", "dcspool indices | perl -ne 'print pack(q(d), $_)' | dcspool result --dtype f8"]


def dcrun(*words: str, status: int = 0, piped: Optional[str] = None, **variables: str) -> Any:
    given = open(piped, "rb").read() if piped else b""
    done = subprocess.run(["dcrun", *words], input=given, capture_output=True, env={**os.environ, **variables}, timeout=100)
    assert done.returncode == status, f"{words}: status {done.returncode}: {done.stderr.decode()}"
    assert b"HDF5-DIAG" not in done.stderr, words
    return done.stdout.decode(), done.stderr.decode()


def costs(domain: str, **how: Any) -> Any:
    """The cost of each cell, by tiles of one cell."""
    out = dcrun("--plan", "--split", "1x1", "--domain", domain, **how)[0]
    found = numpy.zeros((NY, NX), dtype=int)
    for row in (line.split() for line in out.splitlines()):
        if len(row) == 9 and row[0].isdigit():
            found[int(row[5]), int(row[4])] = int(row[1])
    return found


def merged(domain: str, kernel: List[str] = BY_SHELL, target: str = "out.nc", *more: str) -> Any:
    dcrun("-n", "2", "--split", "3" if "--halo" in more else "2", "--domain", domain, "--merge", f"grid:{target}", *more, "--", *kernel)
    return numpy.load(target) if target.endswith(".npy") else xarray.load_dataset("out.nc")


def refused(domain: str, *more: str, **how: Any) -> str:
    said = dcrun("--plan", "--domain", domain, *more, status=125, **how)[1]
    assert said.count("\n") == 1, said
    return said


def gdal(variable: str = "result") -> Any:
    return rasterio.open(f"NETCDF:out.nc:{variable}")


def write_tiff(values: Any, **options: Any) -> None:
    place = {"crs": "EPSG:32633", "transform": rasterio.Affine(10, 0, 5000, 0, -20, 7000)}
    bands = values.reshape(-1, NY, NX)
    with rasterio.open("a.tif", "w", "GTiff", NX, NY, len(bands), dtype=values.dtype, **{**place, **options}) as file:
        file.write(bands)


def setUpModule() -> None:
    warnings.simplefilter("ignore")
    wet = numpy.arange(4)[:, None, None] < LEVELS
    thetao = numpy.where(wet, INDEX % 9 - 2.0, numpy.nan) * [[[[1]]], [[[2]]]]
    axes = ("time", "depth", "lat", "lon")
    ocean = xarray.Dataset(
        {"thetao": (axes, thetao, {"units": "degC"}), "sea": (axes[2:], SEA.astype("i8")), "tmask": (axes[1:], wet)},
        {
            "time": numpy.array(["2020-01-01", "2020-02-01"], dtype="M8[ns]"),
            "lat": ("lat", LAT, {"units": "degrees_north"}),
            "lon": ("lon", LON, {"units": "degrees_east"}),
        },
    )
    ocean.to_netcdf("ocean.nc", encoding={"thetao": {"zlib": True, "chunksizes": (1, 2, 7, 9)}})
    ocean.drop_vars("time").to_netcdf("classic.nc", format="NETCDF3_CLASSIC")


class Domains(unittest.TestCase):
    def test_netcdf4(self) -> None:
        assert_array_equal(costs("ocean.nc"), SEA)
        assert_array_equal(costs("ocean.nc:thetao[1,2]"), LEVELS > 2)
        assert_array_equal(costs("/dev/stdin:sea", piped="ocean.nc"), SEA)
        with netCDF4.Dataset("groups.nc", "w") as file:
            file.createDimension("y", NY), file.createDimension("x", None)
            file.createVariable("label", str, ("y",))
            variable = file.createGroup("a").createGroup("b").createVariable("v", "u2", ("y", "x"))
            variable.setncattr_string("units", "m")
            variable[:] = LEVELS
        assert_array_equal(costs("weights:groups.nc:a/b/v"), LEVELS)
        assert_array_equal(merged("groups.nc").result, ON_SEA)
        self.assertIn("install it", refused("ocean.nc", DC_NETCDF_LIBRARY="/none.so"))
        open("cut.nc", "wb").write(open("ocean.nc", "rb").read()[:3000])
        self.assertIn("truncated", refused("cut.nc"))

    def test_levels_and_fractions_are_cost(self) -> None:
        for domain in ["ocean.nc:tmask", "ocean.nc:thetao[1]", "classic.nc:thetao[0]:>-99"]:
            assert_array_equal(costs(f"weights:{domain}"), LEVELS)
        self.assertIn("weights:FILE counts the levels", refused("ocean.nc:tmask"))
        assert_array_equal(merged("weights:ocean.nc:tmask").result, ON_SEA)
        for factor, scaled in [(0.25, 250), (3e-7, 300), (2e9 + 0.5, 2e8)]:
            numpy.save("a.npy", LEVELS * factor)
            assert_allclose(costs("weights:a.npy"), LEVELS * scaled, rtol=1e-6)

    def test_raw_values(self) -> None:
        (LEVELS * -1.5).astype(">f4").tofile("bathy.bin")
        assert_array_equal(merged(f"bathy.bin:{NX}x{NY},f4be:<0").result, ON_SEA)
        ((numpy.arange(4)[:, None, None] < LEVELS) * 65535).astype("<u2").tofile("a.bin")
        assert_array_equal(costs(f"weights:a.bin:{NX}x{NY}x4,u2le"), LEVELS)
        assert_array_equal(costs(f"a.bin:{NX}x{NY}x4,u2le[3]"), LEVELS > 3)
        self.assertIn("takes 5624 bytes, the file has 2812", refused(f"bathy.bin:{NX}x{NY},f8be"))
        self.assertIn("byte order", refused(f"bathy.bin:{NX}x{NY},f4"))

    def test_tiff_as_gdal_reads_it(self) -> None:
        tiles = {"tiled": True, "blockxsize": 16, "blockysize": 16}
        gaps = numpy.where(SEA & (INDEX < 16 * NX), LEVELS - 1, -9999.9)
        for values, options in [
            (gaps.astype("f4"), {"nodata": -9999.9, "compress": "deflate", "predictor": 3, "sparse_ok": True, **tiles}),
            (gaps.astype("i2"), {"nodata": -9999, "compress": "lzw", "endianness": "big", "blockysize": 4}),
            (gaps, {"nodata": -9999.9, "bigtiff": "yes"}),
        ]:
            write_tiff(values, **options)
            assert_array_equal(costs("a.tif"), ~rasterio.open("a.tif").read(1, masked=True).mask)
        write_tiff(SEA.astype("u1"), nbits=1)
        assert_array_equal(costs("/dev/stdin", piped="a.tif"), SEA)
        for interleave in ["pixel", "band"]:
            write_tiff(numpy.stack([INDEX, LEVELS * 13107 + 13107]).astype("u2"), interleave=interleave, **tiles)
            assert_array_equal(costs("weights:a.tif:[1]"), LEVELS * 13107 + 13107)
        with rasterio.open("a.tif", "r+") as file:
            file.scales, file.offsets = (0.5, 1), (-3, 0)
        assert_array_equal(costs("a.tif:[0]:<10"), INDEX < 26)
        write_tiff(LEVELS.astype("f8"))
        os.truncate("a.tif", 3000)
        self.assertIn("truncated", refused("a.tif"))

    def test_packed_values_as_netcdf4_reads_them(self) -> None:
        limits = [numpy.float32([-2.5, 40.5]), numpy.int16([10, 500]), numpy.float32([10, 500]), numpy.int32([9, 70000])]
        for limit in limits:
            with netCDF4.Dataset("packed.nc", "w", format="NETCDF3_CLASSIC") as file:
                file.createDimension("y", NY), file.createDimension("x", NX)
                variable = file.createVariable("t", "i2", ("y", "x"))
                variable[:] = INDEX
                variable.setncatts({"scale_factor": numpy.float32(0.1), "valid_range": limit})
            if limit is limits[2]:
                self.assertIn("valid_range of the packed variable t has floats", refused("packed.nc:t:valid"))
                continue
            values = netCDF4.Dataset("packed.nc")["t"][:]
            assert_array_equal(costs("packed.nc:t:valid"), ~numpy.ma.getmaskarray(values))
            assert_array_equal(costs("packed.nc:t:<=30"), (values <= 30).filled(False))


class Results(unittest.TestCase):
    def test_rasters_keep_their_place(self) -> None:
        head = f"ncols {NX}\nnrows {NY}\nxllcorner 5000\nyllcorner 7000\ncellsize 10\nNODATA_value -9999.9"
        numpy.savetxt("a.asc", numpy.where(SEA, LEVELS, numpy.float32(-9999.9)), "%.9f", header=head, comments="")
        open("a.prj", "w").write(rasterio.CRS.from_epsg(32633).to_wkt(version="WKT1_ESRI"))
        write_tiff(LEVELS.astype("u1"), crs="EPSG:4326", transform=rasterio.Affine(0.5, 0, 10, 0, -0.25, 50))
        os.rename("a.tif", "degrees.tif")
        write_tiff(LEVELS.astype("u1"))
        for name in ["a.asc", "a.tif", "degrees.tif"]:
            merged(name)
            with gdal() as result, rasterio.open(name) as source:
                assert_array_equal(result.read(1, masked=True).filled(numpy.nan), ON_SEA)
                self.assertEqual((result.transform, result.crs.to_epsg()), (source.transform, source.crs.to_epsg()))
        numpy.savetxt("a.pbm", SEA, "%d", header=f"P1 {NX} {NY}", comments="")
        merged("a.pbm")
        assert_array_equal(gdal().read(1, masked=True).filled(numpy.nan), ON_SEA)

    def test_coordinates_of_wrf_nemo_and_roms(self) -> None:
        lon, lat = numpy.meshgrid(LON * 1.0, LAT)
        for names, axes, units in [
            (("XLONG", "XLAT"), ("Time", "south_north", "west_east"), ("degree_east", "degree_north")),
            (("XLONG_M", "XLAT_M"), ("Time", "south_north", "west_east"), ("degrees longitude", "degrees latitude")),
            (("nav_lon", "nav_lat"), ("y", "x"), (None, None)),
            (("lon_rho", "lat_rho"), ("eta_rho", "xi_rho"), ("degree_east", "degree_north")),
        ]:
            steps = (lambda a: numpy.stack([a + 1, a])) if len(axes) == 3 else (lambda a: a)
            fields = {n: (axes, steps(a), {"units": u} if u else {}) for n, a, u in zip(names, (lon, lat), units)}
            file = xarray.Dataset({**fields, "sea": (axes, steps(SEA * 1))}, attrs={"MAP_PROJ": 1, "DX": 3e4})
            file.to_netcdf("a.nc", format="NETCDF3_64BIT", unlimited_dims=axes[:-2])
            result = merged("a.nc:sea[1]" if len(axes) == 3 else "a.nc:sea")
            assert_array_equal([result.result.coords[name] for name in names], [lon, lat])
            self.assertEqual((result.result.dims, result.DX), (axes[-2:], 3e4))
            self.assertIn(names[0], gdal().tags(ns="GEOLOCATION")["X_DATASET"])

    def test_names_and_units_on_the_command_line(self) -> None:
        more = ["--merge", "grid:both.nc"]
        result = merged("ocean.nc", [*KERNEL, "two_values"], "out.nc:u[m/s],v[m.s-1]", *more)
        assert_array_equal([result.u, result.v], [ON_SEA, -ON_SEA])
        with gdal("v") as v, rasterio.open("both.nc") as both:
            self.assertEqual((v.units, tuple(v.bounds), both.count), (("m.s-1",), (7.5, -47.5, 192.5, 47.5), 2))
            assert_array_equal(both.read(2, masked=True).filled(numpy.nan), -ON_SEA[::-1])

    def test_an_xarray_dataset(self) -> None:
        result, ocean = merged("ocean.nc", [*KERNEL, "dataset"]), xarray.load_dataset("ocean.nc")
        xarray.testing.assert_identical(result.thetao, ocean.thetao[:, 0])
        assert_array_equal(result.wet, numpy.where(SEA, LEVELS, numpy.nan))
        self.assertEqual((gdal("thetao").count, gdal("wet").units), (2, ("1",)))

    def test_masked_values_are_missing(self) -> None:
        expected = numpy.where((INDEX % 5 == 0) & (INDEX < NX), numpy.nan, ON_SEA)
        for kind in ["f4", "u2"]:
            more = ["--merge", "grid:out.npy", "--fill", "9999"] if kind == "u2" else []
            assert_array_equal(merged("ocean.nc", [*KERNEL, "masked", kind], "out.nc", *more).result, expected)
            assert_array_equal(gdal().read(1, masked=True).mask[::-1], numpy.isnan(expected))
        assert_array_equal(numpy.load("out.npy"), numpy.nan_to_num(expected, nan=9999))
        said = dcrun("--restarts", "0", "--domain", "ocean.nc", "--split", "1", *KERNEL, "masked", "i4", status=1)[1]
        self.assertIn("a.filled(VALUE)", said)

    def test_integers_beyond_doubles_stay_exact(self) -> None:
        large = BY_SHELL[2].replace("q(d), $_", "q(q), $_ + (1 << 60)").replace("f8", "i8")
        merged("ocean.nc", ["sh", "-c", large])
        assert_array_equal(netCDF4.Dataset("out.nc")["result"][:].compressed(), INDEX[SEA] + (1 << 60))

    def test_halos(self) -> None:
        for how, periodic in [("plain", ""), ("plain", "x"), ("named", "xy")]:
            west, north = numpy.roll(INDEX * SEA, 1, 1), numpy.roll(INDEX * SEA, 1, 0)
            west[:, 0] *= "x" in periodic
            north[0] *= "y" in periodic
            more = ["--halo", "2", *(["--periodic", periodic] if periodic else [])]
            result = merged("classic.nc:sea", [*KERNEL, "neighbours", how], "out.npy", *more)
            assert_array_equal(result, numpy.where(SEA, west + north, numpy.nan))
        rows = "set -- $DC_HALO_BLOCK; perl -e \"print pack('d', \\$_) x ($3 - $1) for $2 .. $4 - 1\""
        shell = ["sh", "-c", f"{rows} | dcspool result --dtype f8 --layout block"]
        assert_array_equal(merged("classic.nc:sea", shell, "out.npy", "--halo", "1"), ON_SEA // NX)


class Meshes(unittest.TestCase):
    """The squares of the grid, numbered at random."""

    number = numpy.random.default_rng(1).permutation(NY * NX).reshape(NY, NX)
    order = number.ravel().argsort()
    around = numpy.pad(number, 1, constant_values=-1)
    neighbours = numpy.stack([around[1:-1, :-2], around[1:-1, 2:], around[:-2, 1:-1], around[2:, 1:-1]], -1)
    neighbours = numpy.sort(neighbours.reshape(-1, 4)[order], axis=1)
    levels = LEVELS.ravel()[order]

    def write_graph(self, weights: Any = None) -> None:
        with open("graph.info", "w") as file:
            print(NY * NX, (self.neighbours >= 0).sum() // 2, *([] if weights is None else ["010"]), file=file)
            for cell, row in enumerate(self.neighbours):
                print(*([] if weights is None else [weights[cell]]), *row[row >= 0] + 1, file=file)

    def parts(self, domain: str, count: int = 16) -> Any:
        return numpy.array(dcrun("--plan=metis", "-n", str(count), "--domain", domain)[0].split(), dtype=int)

    def of_gpmetis(self, weights: Any = None) -> Any:
        self.write_graph(weights)
        subprocess.run(["gpmetis", "graph.info", "16"], check=True, stdout=subprocess.DEVNULL)
        return numpy.loadtxt("graph.info.part.16", dtype=int)

    def test_a_graph_is_split_as_by_gpmetis(self) -> None:
        for weights in [self.levels + 1, None]:
            expected = self.of_gpmetis(weights)
            assert_array_equal(self.parts("graph.info"), expected)
        assert_array_equal(numpy.sort(self.parts("graph.info", NY * NX)), INDEX.ravel())
        assert_array_equal(merged("graph.info", target="out.npy"), INDEX.ravel())
        self.assertIn("install it", refused("graph.info", "-n", "2", DC_METIS_LIBRARY="/none.so"))
        numpy.save("neighbours.npy", self.neighbours)
        sums = merged("graph.info", [*KERNEL, "neighbour_sums"], "out.npy", "--halo", "1")
        assert_array_equal(sums, self.neighbours.clip(0).sum(axis=1))

    def test_a_resume_needs_neither_metis_nor_the_mesh(self) -> None:
        self.write_graph()
        kernel = ["sh", "-c", f"test -e go -o $DC_SUBTASK = 0 && {BY_SHELL[2]}"]
        dcrun("--split", "4", "--domain", "graph.info", "--merge", "grid:out.npy", "--spool", "job", *kernel, status=1)
        os.rename("graph.info", "go")
        dcrun("--resume", "job", DC_METIS_LIBRARY="/none.so")
        assert_array_equal(numpy.load("out.npy"), INDEX.ravel())

    def test_mpas(self) -> None:
        counts, table = (self.neighbours >= 0).sum(1), self.neighbours + 1
        # What follows a cell's own neighbours does not count.
        table = numpy.array([[*row[row > 0], *[1] * (row == 0).sum()] for row in table], dtype="i4")
        of_cells = {"nEdgesOnCell": counts, "maxLevelCell": self.levels, "latCell": self.order, "lonCell": -self.order}
        fields = {name: ("nCells", values) for name, values in of_cells.items()}
        xarray.Dataset({**fields, "cellsOnCell": (("nCells", "maxEdges"), table)}).to_netcdf("mpas.nc")
        assert_array_equal(self.parts("mpas.nc"), self.of_gpmetis())
        loads = numpy.bincount(self.parts("weights:mpas.nc:maxLevelCell", 4), self.levels)
        self.assertLess(loads.max() / loads.mean(), 1.04)
        result = merged("weights:mpas.nc:maxLevelCell", [*KERNEL, "on_mesh"])
        expected = numpy.where(self.levels > 0, INDEX.ravel(), numpy.nan)
        assert_array_equal([result.h, result.t[2], result.h.latCell], [expected, 3 * expected, self.order])
        self.assertEqual(result.h.units, "m")

    def test_ugrid(self) -> None:
        node = numpy.arange((NY + 1) * (NX + 1)).reshape(NY + 1, -1)
        corners = [node[:-1, :-1], node[:-1, 1:], node[1:, 1:], node[1:, :-1], INDEX * 0 - 10]
        table = numpy.stack(corners).reshape(5, -1)[:, self.order] + 1
        names = {"face_node_connectivity": "faces", "node_coordinates": "x y", "face_dimension": "face"}
        fields = {
            "mesh": ((), 0, {"cf_role": "mesh_topology", "topology_dimension": 2, **names}),
            "faces": (("corner", "face"), table, {"start_index": 1, "_FillValue": -9}),
            **{name: ("node", node.ravel()) for name in ("x", "y", "depth")},
        }
        xarray.Dataset(fields).to_netcdf("ugrid.nc")
        assert_array_equal(self.parts("ugrid.nc"), self.of_gpmetis())
        result = merged("ugrid.nc")
        assert_array_equal(result.result, INDEX.ravel())
        assert_array_equal(result.faces.fillna(-9), table)
        self.assertEqual((result.result.location, result.faces.encoding["dtype"]), ("face", "i4"))
        result = merged("ugrid.nc:depth:>=5").result
        assert_array_equal(result, numpy.where(node >= 5, node, numpy.nan).ravel())
        self.assertEqual(result.attrs, {"mesh": "mesh", "location": "node"})


if __name__ == "__main__":
    unittest.main()
