"""The kernels of test_science.py; the first argument names one."""

import sys

import dcspool
import numpy

EVERY_CELL = numpy.arange(dcspool.grid().nx * dcspool.grid().ny).reshape(dcspool.grid().ny, -1)


def two_values() -> None:
    own = numpy.asarray(dcspool.indices(), dtype="f4")
    dcspool.result(numpy.stack([own, -own], axis=-1), values_per_cell=2)


def masked() -> None:
    """A slice in the other byte order, of which every fifth cell of the first row is masked."""
    values = numpy.ma.masked_where((EVERY_CELL % 5 == 0) & (EVERY_CELL < dcspool.grid().nx), EVERY_CELL)
    dcspool.result(dcspool.cut(values.astype(">" + sys.argv[2])))


def neighbours() -> None:
    """The sum of the effective cells' indices to the west and the north; what is computed in the halo is wrong."""
    wide = dcspool.halo()
    own = dcspool.cut(EVERY_CELL) * numpy.reshape(wide.mask(), (wide.height, wide.width))
    sums = numpy.zeros(own.shape)
    sums[:, 1:] += own[:, :-1]
    sums[1:] += own[:-1]
    dcspool.result({"sums": sums} if sys.argv[2] == "named" else sums)


def dataset() -> None:
    import xarray

    own = dcspool.cut(xarray.open_dataset("ocean.nc").thetao)
    dcspool.result(xarray.Dataset({"thetao": own[:, 0], "wet": own[0].count("depth").assign_attrs(units="1")}))


def on_mesh() -> None:
    cells = EVERY_CELL[0].astype("f8")
    dcspool.result({"h": dcspool.cut(cells), "t": dcspool.cut(cells[:, None] * [1, 2, 3])}, units={"h": "m"})


def unchanged() -> None:
    """Returns each block of a file, with its axes turned and reversed."""
    import rioxarray
    import xarray

    name = sys.argv[2]
    data = rioxarray.open_rasterio(name).rename("v") if name.endswith(".tif") else xarray.open_dataset(name)
    while dcspool.next():
        own = dcspool.cut(data)
        reversed_axes = {dim: slice(None, None, -1) for dim in own.dims if dim in sys.argv[3:]}
        dcspool.result(own.isel(reversed_axes).transpose(*list(own.dims)[::-1]) if sys.argv[3:] else own)


def neighbour_sums() -> None:
    """On a mesh: the sum of each cell's neighbours' numbers, from its part and its halo alone."""
    table, known = numpy.load("neighbours.npy"), numpy.zeros(EVERY_CELL.size + 1)
    own = dcspool.cut(EVERY_CELL[0])
    known[own] = own
    dcspool.result(known[table[own]].sum(axis=1))


def running_sums() -> None:
    import xarray

    while dcspool.next():
        dcspool.result(dcspool.cut(xarray.open_dataset("data.nc")).cumsum("day"))


def slopes() -> None:
    """The central differences by a coordinate along x, and the same in the opposite order."""
    import xarray

    while dcspool.next():
        own = dcspool.cut(xarray.open_dataset("data.nc"))
        if "lon" in own.coords:
            assert dcspool.cut(xarray.open_dataset("data.nc").lon).equals(own.lon)
        slope = own.v.copy(data=numpy.gradient(own.v, axis=-1) / numpy.gradient(own[sys.argv[2]], axis=-1))
        dcspool.result({"slope": slope, "turned": slope[:, ::-1]})


globals()[sys.argv[1]]()
