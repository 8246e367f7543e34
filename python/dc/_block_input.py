"""Keeps `map_blocks` from decompressing its input again for each block.

Blocks follow the input's chunks if those divide the map finely enough. Otherwise the input is copied once into tiles.
"""

from __future__ import annotations

import json
import math
import shutil
import warnings
from pathlib import Path
from typing import Any, BinaryIO, Optional, Tuple

from ._block_pieces import SLAB_BYTES, Box, Piece, PiecedArray, bounding_box, lazy_array, relative, slab_shape, tiles, whole_box
from ._block_task import ARRAY, LABELLED, BlockTask, as_dataset, numpy, xarray

REARRANGED_FILE = "rearranged"
# dcrun cuts along chunks if each worker has so many.
_CHUNKS_PER_WORKER = 16
# With so many chunks along each axis, blocks of any shape share few of them.
_FINE_CHUNKS_PER_AXIS = 64
_TILE_BYTES = 512 << 10
# Where Dask's chunks cross those of the file, a box that holds both may be the whole variable.
_CROSSED_CHUNK_BYTES_MAX = 256 << 20


def arrange(directory: Path, task: BlockTask, cells: Any, workers: int) -> BlockTask:
    """Returns the task with the chunk to follow, and with copies in place of the variables that do not fit it."""
    task = task._replace(chunk=_followed_chunk(task, cells, workers))
    with open(directory / REARRANGED_FILE, "wb") as file:
        dataset, *args = (_with_copies(data, task, cells, file) for data in (task.dataset, *task.args))
    return task._replace(dataset=dataset, args=tuple(args))


def write_domain(directory: Path, cells: Any, chunk: Tuple[int, ...]) -> Path:
    """Writes the mask, and returns the domain for dcrun. That is a Zarr array if its chunks are to be followed."""
    grid = numpy.atleast_2d(cells)
    plain = directory / "mask.npy"
    store = directory / "mask.zarr"
    numpy.save(plain, grid)
    # A job resumes only with the domain that it began with.
    if chunk and not (directory / "job").exists():
        height, width = (1, *chunk)[-2:]
        store.mkdir(exist_ok=True)
        for stale in sorted(store.iterdir()):
            stale.unlink()
        for rows, columns in tiles(whole_box(grid.shape), (height, width)):
            tile = grid[rows, columns]
            if not tile.all():
                padded = numpy.pad(tile, [(0, height - tile.shape[0]), (0, width - tile.shape[1])])
                (store / f"{rows.start // height}.{columns.start // width}").write_bytes(padded.tobytes())
        layout = {"shape": grid.shape, "chunks": [height, width], "dtype": "|b1", "fill_value": True, "order": "C"}
        (store / ".zarray").write_text(json.dumps({"zarr_format": 2, "compressor": None, "filters": None, **layout}))
    return store if (store / ".zarray").exists() else plain


def _chunk_shape(field: Any, dims: Tuple[str, ...]) -> Optional[Tuple[int, ...]]:
    """The box of values that is read in order to get one; None if any box is read at its own cost."""
    if field._in_memory or isinstance(field, xarray.IndexVariable) or not field.size or field.dtype.hasobject:
        return None
    stored = field.encoding.get("preferred_chunks") or {}
    if not stored and not field.chunks:
        # libnetcdf reads far around each short row of a block, so small maps that follow each other act as chunks.
        one_map = tuple(length if dim in dims else 1 for dim, length in field.sizes.items())
        is_small = math.prod(one_map) * field.dtype.itemsize <= SLAB_BYTES
        return one_map if is_small and field.dims[-1] in dims else None
    # An axis that was renamed has its length under the former name.
    renamed = [length for dim, length in stored.items() if dim not in field.dims]
    lengths = []
    for dim in reversed(field.dims):
        length = stored.get(dim) or (renamed.pop() if renamed else 1)
        lengths.append(min(field.sizes[dim], max(int(numpy.max(length)), *field.chunksizes.get(dim, [1]))))
    if field.chunks and math.prod(lengths) * field.dtype.itemsize > _CROSSED_CHUNK_BYTES_MAX:
        return tuple(map(max, field.chunks))
    return tuple(reversed(lengths))


def _coarse_chunk(field: Any, dims: Tuple[str, ...]) -> Tuple[int, ...]:
    """The lengths of a field's chunks on the cut axes; none if blocks need not mind them."""
    shape = _chunk_shape(field, dims) if set(dims) <= set(field.dims) else None
    if shape is None:
        return ()
    chunk = tuple(shape[field.get_axis_num(dim)] for dim in dims)
    is_fine = all(length == 1 or length * _FINE_CHUNKS_PER_AXIS <= field.sizes[dim] for dim, length in zip(dims, chunk))
    return () if is_fine else chunk


def _followed_chunk(task: BlockTask, cells: Any, workers: int) -> Tuple[int, ...]:
    chunked = [field for field in task.fields() if _coarse_chunk(field, task.dims)]
    # A halo reaches into the chunks on all sides, and dcrun takes a single row for a list, which has no chunks.
    if not chunked or any(task.halo) or 1 in numpy.atleast_2d(cells).shape:
        return ()
    largest = max(chunked, key=lambda field: int(field.size))
    # A selection from a file may begin within a chunk.
    if not set(cells.shape) <= set(largest.encoding.get("original_shape", cells.shape)):
        return ()
    chunk = _coarse_chunk(largest, task.dims)
    count = sum(bool(cells[tile].any()) for tile in tiles(whole_box(cells.shape), chunk))
    return chunk if count >= _CHUNKS_PER_WORKER * workers else ()


def _with_copies(data: Any, task: BlockTask, cells: Any, file: BinaryIO) -> Any:
    if not isinstance(data, LABELLED):
        return data
    dataset = as_dataset(data).copy()
    for field in dataset.variables.values():
        if _coarse_chunk(field, task.dims) not in ((), task.chunk):
            box = _needed_box(field, task, cells) if data is task.dataset else whole_box(field.shape)
            # The results need room too.
            if 2 * field[box].nbytes < shutil.disk_usage(file.name).free:
                field.data = _copy_into_tiles(field, box, task.dims, file)
            else:
                warnings.warn("map_blocks has no room to rearrange its input, and reads it many times: give keep= on a larger disk")
    return dataset[ARRAY].rename(data.name) if isinstance(data, xarray.DataArray) else dataset


def _needed_box(field: Any, task: BlockTask, cells: Any) -> Box:
    """Holds every window that `Windows` makes for the effective cells."""
    box = list(whole_box(field.shape))
    for dim, halo, span in zip(task.dims, task.halo, bounding_box(cells, whole_box(cells.shape))):
        if dim not in task.periodic:
            margin = 2 * halo + 1
            box[field.get_axis_num(dim)] = slice(max(0, span.start - margin), min(field.sizes[dim], span.stop + margin))
    return tuple(box)


def _copy_into_tiles(field: Any, box: Box, dims: Tuple[str, ...], file: BinaryIO) -> Any:
    chunk = _chunk_shape(field, dims)
    assert chunk is not None
    slab = slab_shape(field.shape, chunk, SLAB_BYTES // field.dtype.itemsize)
    cell_bytes = field.dtype.itemsize * math.prod(length for dim, length in zip(field.dims, slab) if dim not in dims)
    side = math.ceil((_TILE_BYTES / cell_bytes) ** (1 / len(dims)))
    tile_shape = [side if dim in dims else length for dim, length in zip(field.dims, slab)]
    pieces = []
    for part in tiles(box, slab):
        values = field[part].values
        for tile in tiles(part, tile_shape):
            pieces.append(Piece.write(file, field.dims, tile, values[relative(tile, part)], with_checksum=False))
    dtype = pieces[0].dtype
    return lazy_array(field.shape, dtype, PiecedArray(Path(file.name).parent, field.dims, dtype, pieces).read)
