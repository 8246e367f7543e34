"""Writes the result of `map_blocks` to a NetCDF file or a Zarr store, one slab at a time."""

from __future__ import annotations

import importlib.util
import os
import tempfile
import warnings
from contextlib import closing
from pathlib import Path
from typing import Any, Dict, Iterable, Tuple

from ._block_pieces import SLAB_BYTES, slab_shape, sync, tiles, whole_box
from ._block_task import numpy, xarray
from ._shared import copy_access, follow_trusted

_PACKAGES = {".nc": "netCDF4", ".nc4": "netCDF4", ".cdf": "netCDF4", ".zarr": "zarr"}
_ZARR_CHUNK_BYTES = 4 << 20
_TIME_UNITS = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "ns": "nanoseconds"}
# xarray's name in a file for a DataArray that has none.
_UNNAMED = "__xarray_dataarray_variable__"


class OutputFile:
    """The file of `out=`. It is checked before the job, and appears under its name only when it is whole."""

    def __init__(self, path: Path, used: Iterable[Path]) -> None:
        """`used` are the files and directories that the call needs."""
        package = _PACKAGES.get(path.suffix.lower())
        if package is None:
            raise ValueError(f"out={path} has no known format: let it end in .nc or .zarr")
        if importlib.util.find_spec(package) is None:
            raise ImportError(f"out={path} needs the package {package}: install it")
        self._engine = package.lower()
        self._path = follow_trusted(path.expanduser())
        if not self._path.parent.is_dir() or not os.access(self._path.parent, os.W_OK):
            raise OSError(f"out={path} is not in a directory that you can write: make it, or name another")
        if any(self._path in (other.resolve(), *other.resolve().parents) for other in used):
            raise ValueError(f"out={path} would replace the call's own input or directory: name another")
        self._check_is_replaceable()

    def _check_is_replaceable(self) -> None:
        path = follow_trusted(self._path)
        if self._engine == "zarr":
            is_alike = path.is_dir() and (not os.listdir(path) or any((path / name).exists() for name in ("zarr.json", ".zgroup")))
        else:
            is_alike = path.is_file()
        if path.exists() and not (is_alike and os.access(path, os.W_OK)):
            raise FileExistsError(f"out={path} exists, and is write-protected or of another kind: remove it, or name another")

    def write(self, result: Any) -> Any:
        """Writes a Dataset or a DataArray, and returns it as opened from the file."""
        is_array = isinstance(result, xarray.DataArray)
        name = result.name if is_array and isinstance(result.name, str) and result.name not in result.coords else _UNNAMED
        with tempfile.TemporaryDirectory(prefix=".dc-out-", dir=self._path.parent) as directory:
            draft = Path(directory, "new")
            self._write_dataset(result.to_dataset(name=name) if is_array else result, draft)
            for path in (*draft.rglob("*"), draft):
                sync(path)
            self._put_in_place(draft)
        opened = xarray.open_dataset(self._path, engine=self._engine)
        if not is_array:
            return opened
        array = opened[name].rename(result.name)
        array.set_close(opened.close)
        return array

    def _put_in_place(self, draft: Path) -> None:
        self._check_is_replaceable()
        if self._path.exists():
            copy_access(self._path, draft)
        # A directory cannot be renamed over another.
        former = draft.with_name("former")
        try:
            if self._path.is_dir():
                self._path.rename(former)
            draft.replace(self._path)
        finally:
            if former.exists() and draft.exists():
                former.rename(self._path)
        sync(self._path.parent)

    def _write_dataset(self, dataset: Any, path: Path) -> None:
        dataset = dataset.copy()
        writer = _SlabWriter(self._engine == "zarr")
        for name, variable in dataset.variables.items():
            _reset_encoding(variable)
            if name not in dataset.xindexes and not variable._in_memory and variable.size and variable.dtype.kind in "biufcmM":
                writer.take_over(name, variable)
            else:
                variable.load()
        if self._engine == "zarr":
            store = xarray.backends.ZarrStore.open_group(str(path), mode="w", consolidate_on_close=True)
        else:
            store = xarray.backends.NetCDF4DataStore.open(str(path), mode="w")
            store.ds.set_fill_off()
        with closing(store), warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Consolidated metadata")
            dataset.dump_to_store(store, writer=writer)
        assert writer.is_done()


def _reset_encoding(variable: Any) -> None:
    """The packing, chunks and compression of the input need not suit the result or its format."""
    encoding = variable.encoding
    variable.attrs = {**{key: encoding[key] for key in ("grid_mapping", "bounds") if key in encoding}, **variable.attrs}
    variable.encoding = {key: encoding[key] for key in ("units", "calendar", "dtype") if key in encoding and "units" in encoding}


class _SlabWriter:
    """Stands in for the writer of xarray, which takes an array in parts only from Dask."""

    def __init__(self, is_zarr: bool) -> None:
        self._is_zarr = is_zarr
        self._waiting: Dict[str, Tuple[Any, Tuple[int, ...]]] = {}

    def take_over(self, name: str, variable: Any) -> None:
        """Leaves a placeholder in the variable that takes no memory, and that xarray has no reason to convert."""
        dtype = variable.dtype
        slab = slab_shape(variable.shape, [1] * variable.ndim, (_ZARR_CHUNK_BYTES if self._is_zarr else SLAB_BYTES) // dtype.itemsize)
        self._waiting[name] = (variable.copy(deep=False), slab)
        if dtype.kind in "bm":
            variable.attrs["dtype"] = str(dtype)
        if dtype.kind in "mM":
            variable.attrs["units"] = _TIME_UNITS[numpy.datetime_data(dtype)[0]]
            variable.attrs["_FillValue"] = numpy.iinfo("i8").min
        if dtype.kind == "M":
            variable.attrs["units"] += " since 1970-01-01"
            variable.attrs["calendar"] = "proleptic_gregorian"
        variable.data = numpy.broadcast_to(numpy.zeros((), f"i{dtype.itemsize}" if dtype.kind in "bmM" else dtype), variable.shape)
        variable.encoding = {"chunks": slab} if self._is_zarr else {}

    def add(self, source: Any, target: Any, region: Any = None) -> None:
        name = target.basename if self._is_zarr else target.variable_name
        if name not in self._waiting:
            target[region or ...] = source
            return
        variable, slab = self._waiting.pop(name)
        for box in tiles(whole_box(variable.shape), slab):
            target[box] = variable[box].values.astype(source.dtype, copy=False)

    def is_done(self) -> bool:
        return not self._waiting
