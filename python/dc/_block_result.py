"""Joins the results of the workers of `map_blocks` into one object, whose fields stay in the job's files until they are read."""

from __future__ import annotations

import pickle
import zlib
from pathlib import Path
from typing import Any, Dict, Iterator, List, Tuple

from ._block_pieces import Box, Piece, PiecedArray, lazy_array
from ._block_task import ARRAY, BlockTask, as_dataset, numpy, xarray
from ._block_worker import RESULT_HEAD, BlockResult, scatter


def assemble(directory: Path, task: BlockTask, cells: Any, series_mask: Any, *, for_file: bool) -> Any:
    """The whole result, missing outside the masks as after xarray's `where`. Unless it is for a file, it is loaded."""
    source = as_dataset(task.dataset)
    results = _read_results(directory / "results")
    first = next(results)
    for result in results:
        first.compare_with(result)
        first.pieces += result.pieces
    variables: Dict[Any, Any] = {}
    for name, empty in first.empty_fields.items():
        if name not in first.unchanged:
            sizes = {dim: source.sizes[dim] for dim in task.dims if dim in empty.dims}
            pieces = [_as_piece(call[name], empty, sizes) for call in first.pieces]
            field = _join(directory, pieces, empty, sizes)
            is_set = xarray.Variable(task.dims, cells) if len(sizes) == cells.ndim else _shared_cells(directory, pieces, field, name, task)
            field = field if is_set.values.all() else _masked(field, is_set, for_file)
            variables[name] = field if for_file else field.load()
    for name, constant in first.constants.items():
        # rioxarray notes a block's own corner there.
        if constant.attrs.pop("GeoTransform", None) and name in source.variables and "GeoTransform" in source[name].attrs:
            constant.attrs["GeoTransform"] = source[name].attrs["GeoTransform"]
        variables[name] = constant
    for name, attributes in first.unchanged.items():
        variables[name] = source.variables[name].copy(deep=False)
        variables[name].attrs = attributes
    coordinates = {name: variables.pop(name) for name in first.coordinate_names}
    on_cells = {dim: source.variables[dim] for dim in task.dims if dim in source.variables}
    whole = xarray.Dataset(variables, {**on_cells, **coordinates}, first.attributes)
    if series_mask is not None:
        for name, field in list(whole.data_vars.items()):
            if all(dim in field.dims and field.get_index(dim).equals(series_mask.get_index(dim)) for dim in series_mask.dims):
                masked = _masked(field.variable, series_mask.variable, for_file)
                whole[name] = masked if for_file else masked.load()
    return whole if first.array_name is None else whole[ARRAY].rename(*first.array_name)


def _read_results(path: Path) -> Iterator[BlockResult]:
    with open(path, "rb") as file:
        while head := file.read(RESULT_HEAD.size):
            length, checksum = RESULT_HEAD.unpack(head.ljust(RESULT_HEAD.size))
            pickled = file.read(min(length, path.stat().st_size))
            if zlib.crc32(pickled) != checksum:
                raise OSError(f"{path} is damaged: remove it to compute the blocks again")
            yield pickle.loads(pickled)


def _as_piece(stored: Any, empty: Any, sizes: Dict[str, int]) -> Piece:
    if isinstance(stored, Piece):
        return stored
    box, values = scatter(stored[0], stored[1], list(sizes.values()))
    return Piece(empty.transpose(..., *sizes).dims, box, values.dtype, values)


def _join(directory: Path, pieces: List[Piece], empty: Any, sizes: Dict[str, int]) -> Any:
    for piece in pieces:
        if not piece.is_intact(directory):
            raise OSError(f"{directory / piece.file} is damaged: remove {directory} to compute the blocks again")
    dtype = numpy.result_type(*{piece.dtype for piece in pieces})
    dims = empty.dims
    shape = [sizes.get(dim, empty.sizes[dim]) for dim in dims]
    encoding = {key: value for key, value in empty.encoding.items() if key == "grid_mapping"}
    return xarray.Variable(dims, lazy_array(shape, dtype, PiecedArray(directory, dims, dtype, pieces).read), empty.attrs, encoding)


def _shared_cells(directory: Path, pieces: List[Piece], field: Any, name: Any, task: BlockTask) -> Any:
    """Where a field on one of two cut axes has values. The blocks that share one must agree on it."""
    (dim,) = set(task.dims) & set(field.dims)
    is_set = numpy.zeros(field.sizes[dim], bool)
    field.load()
    for piece in pieces:
        is_set[piece.box[piece.dims.index(dim)]] = True
        if not field.transpose(*piece.dims)[piece.box].equals(xarray.Variable(piece.dims, piece.read(directory))):
            raise ValueError(f"{name} lies on {dim} alone, and differs between blocks: keep all of {task.dims}")
    return xarray.Variable([dim], is_set)


def _masked(field: Any, is_set: Any, for_file: bool) -> Any:
    dtype, missing = _type_with_missing(field.dtype, for_file)
    is_missing = (~is_set).set_dims(dict(field.sizes)).values

    def read(box: Box) -> Any:
        values = field[box].values.astype(dtype, copy=field._in_memory)
        numpy.copyto(values, numpy.array(missing, dtype), where=is_missing[box])
        return values

    return xarray.Variable(field.dims, lazy_array(field.shape, dtype, read), field.attrs, field.encoding)


def _type_with_missing(dtype: Any, for_file: bool) -> Tuple[Any, Any]:
    """A file cannot hold NaN among booleans or texts."""
    if dtype.kind in "fc":
        return dtype, numpy.nan
    if dtype.kind in "mM":
        return dtype, "NaT"
    if dtype.kind in "iu" or dtype.kind == "b" and for_file:
        return ("f4" if dtype.itemsize <= 2 else "f8"), numpy.nan
    if dtype.kind in "SU" and for_file:
        return dtype, ""
    return object, numpy.nan
