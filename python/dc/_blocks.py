"""`map_blocks`: prepares a job with `--split dynamic` in a directory, runs it, and assembles its results."""

from __future__ import annotations

import hashlib
import importlib
import json
import os
import pickle
import shlex
import shutil
import signal
import sys
import tempfile
import threading
import zlib
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List, Mapping, NamedTuple, Optional, Sequence, Tuple, Union

from . import _block_job, _job
from ._block_worker import RESULT_HEAD, BlockResult, BlockTask, numpy, write_task, xarray
from ._keep import Digest
from ._space import spatial_dims

dcspool: Any = importlib.import_module("dcspool")
_HASHED_VALUES = 1 << 24


def map_blocks(
    function: Callable[..., Any],
    dataset: Any,
    args: Sequence[Any] = (),
    kwargs: Optional[Mapping[str, Any]] = None,
    *,
    mask: Any = None,
    workers: Optional[int] = None,
    options: Union[str, Sequence[str]] = (),
    keep: Union[None, str, os.PathLike[str]] = None,
    progress: bool = True,
) -> Any:
    """Applies `function(block, *args, **kwargs)` to blocks of a Dataset or DataArray, on all cores. See dc-python(3).

    Only blocks with cells of `mask` are computed, and the result is missing elsewhere. `options` are those of dcrun. With
    the directory `keep`, a later call computes only what this one has not.
    """
    if not isinstance(dataset, (xarray.Dataset, xarray.DataArray)):
        raise TypeError(f"map_blocks takes a Dataset or a DataArray of xarray, not {type(dataset).__name__}")
    dims, cells, series_mask = _effective_cells(dataset, mask)
    task = BlockTask(function, dataset, tuple(args), dict(kwargs or {}), dims)
    _check_files_are_in_place(task.as_dataset())
    with _temporary_directory() if keep is None else nullcontext(_kept_directory(Path(keep).absolute(), task, cells)) as directory:
        if not (directory / "results").exists():
            write_task(directory, task, cells)
            (directory / "path").write_text(json.dumps(_job.search_path()))
            words = shlex.split(options) if isinstance(options, str) else list(options)
            _block_job.run(directory, [*([] if workers is None else ["-n", str(workers)]), *words], progress, dims)
        result = _assemble(list(_read_results(directory / "results")), task)
    return result if series_mask is None else _hide_masked_steps(result, series_mask)


class _EffectiveCells(NamedTuple):
    # The axes that are cut, and the mask of the cells on them, with two axes.
    dims: Tuple[str, ...]
    cells: Any
    # The user's mask, if it also lies on an axis that stays whole.
    series_mask: Any


def _effective_cells(dataset: Any, mask: Any) -> _EffectiveCells:
    mask = dataset[mask] if isinstance(mask, str) else mask
    if isinstance(mask, xarray.DataArray):
        mask = mask.squeeze([dim for dim in mask.dims if mask.sizes[dim] == 1][:max(0, mask.ndim - 2)])
        dims, values = _aligned_mask(dataset, mask)
    else:
        widest = _widest_dims(dataset)
        dims = spatial_dims(dataset, widest)
        # An axis such as ocean_time may have nothing but its name. To leave one whole changes no result.
        dims = (tuple(dim for dim in dims if not dcspool._is_time(dataset, dim)) or dims)[-2:]
        dims = dims if mask is None or numpy.ndim(mask) == len(dims) else widest[-numpy.ndim(mask):]
        shape = tuple(dataset.sizes[dim] for dim in dims)
        values = numpy.ones(shape, bool) if mask is None else numpy.ma.filled(mask, 0)
        if values.shape != shape or len(dims) not in (1, 2):
            raise ValueError(f"a mask without labels must have the shape of the data's axes {dims}, {shape}, not {values.shape}")
    labels = {dim: dataset[dim].values for dim in dims if dim in dataset.indexes}
    selected = xarray.DataArray((values != 0) & (values == values), labels, dims)
    if not selected.any():
        raise ValueError("the mask selects no cell")
    cut = spatial_dims(dataset, dims)
    whole = [dim for dim in dims if dim not in cut]
    cells = numpy.ascontiguousarray(numpy.atleast_2d(selected.any(whole).values))
    return _EffectiveCells(cut, cells, selected if whole else None)


def _widest_dims(dataset: Any) -> Tuple[str, ...]:
    """The axes of the first field that has the most. The bounds of a coordinate are no field."""
    if isinstance(dataset, xarray.DataArray):
        return tuple(dataset.dims)
    bounds = {it.attrs.get("bounds") for it in dataset.coords.values()}
    return max((tuple(it.dims) for name, it in dataset.data_vars.items() if name not in bounds), key=len, default=())


def _hide_masked_steps(result: Any, mask: Any) -> Any:
    """Masks the variables that still have the mask's axes, with the same labels."""
    if isinstance(result, xarray.Dataset):
        return result.assign({name: _hide_masked_steps(it, mask) for name, it in result.data_vars.items()})
    if all(dim in result.dims and result.get_index(dim).equals(mask.get_index(dim)) for dim in mask.dims):
        return result.where(mask.variable)
    return result


def _aligned_mask(dataset: Any, mask: Any) -> Tuple[Tuple[str, ...], Any]:
    own, axes = dcspool._field_axes(dataset), dcspool._field_axes(mask)
    paired = dcspool._pair_axes(axes, own)
    if mask.ndim in (1, 2) and not dcspool._have_labels_in_common(axes, own):
        theirs, ours = (dcspool._FieldPoints.find(it, mask.ndim) for it in (mask, dataset))
        located = theirs and ours and theirs.locate(ours.values(), ours.dims if set(ours.dims) == set(mask.dims) else theirs.dims)
        if located:
            return tuple(ours.dims), dcspool._take(mask, [mask.dims.index(dim) for dim in located[0]], located[1]).values
    if mask.ndim not in (1, 2) or paired is None:
        raise ValueError(f"the mask must lie on one or two axes of the data, {tuple(dataset.sizes)}, not on {mask.dims}")
    found = [dcspool._align(own[at], axis, mask.ndim == 1) for at, axis in zip(paired, axes)]
    return tuple(own[at].name for at in paired), dcspool._take(mask, range(mask.ndim), found).values


class _Terminated(BaseException):
    """SIGTERM, which would end Python at once."""


def _raise_terminated(*_: Any) -> None:
    raise _Terminated


@contextmanager
def _temporary_directory() -> Iterator[Path]:
    """In the working directory if possible, because other nodes see that. SIGTERM waits for its removal."""
    directory = tempfile.mkdtemp(prefix=".dc-blocks-", dir=os.getcwd() if os.access(".", os.W_OK) else None)
    catches = threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    try:
        if catches:
            signal.signal(signal.SIGTERM, _raise_terminated)
        yield Path(directory)
    finally:
        if catches:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        shutil.rmtree(directory, ignore_errors=True)
        if sys.exc_info()[0] is _Terminated:
            signal.raise_signal(signal.SIGTERM)


def _kept_directory(directory: Path, task: BlockTask, cells: Any) -> Path:
    """Makes the directory, or checks that it is of the same call."""
    digest = _DataDigest({}).of_code([*task, getattr(task.function, "__dict__", None), cells]).hex()
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / "call"
    if not file.exists() and any(directory.iterdir()):
        raise FileExistsError(f"keep={directory} has other files: name a new directory")
    if not file.exists() or not file.read_text():
        file.write_text(digest)
    if file.read_text() != digest:
        raise ValueError(f"keep={directory} has blocks of another function, data or mask: remove it, or name another")
    return directory


class _DataDigest(Digest):
    """The pickle of an open file differs from run to run."""

    def persistent_id(self, obj: Any) -> Any:
        return _identity(obj) if isinstance(obj, (xarray.Dataset, xarray.DataArray)) else super().persistent_id(obj)


def _identity(value: Any) -> Any:
    """The names, attributes and a hash of the values, which are read in pieces."""
    if isinstance(value, xarray.DataArray):
        value = value.to_dataset(name="" if value.name is None else f"{value.name} ")

    def hashed(it: Any) -> bytes:
        digest, step = hashlib.sha256(), max(1, _HASHED_VALUES * len(it) // max(1, it.size)) if it.ndim else 1
        for piece in (it[at:at + step].values for at in range(0, len(it), step)) if it.ndim else [it.values]:
            digest.update(repr(piece.tolist()).encode() if piece.dtype.hasobject else piece.tobytes())
        return digest.digest()

    def attributes(of: Any) -> List[str]:
        return [repr((name, numpy.asarray(it).tolist())) for name, it in of.attrs.items()]

    variables = [[str(name), it.dims, it.shape, str(it.dtype), attributes(it), hashed(it)] for name, it in value.variables.items()]
    return [attributes(value), variables]


def _check_files_are_in_place(data: Any) -> None:
    """Workers open a file by its name, which may be another's by now."""
    links = set()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            links.add(os.readlink(link))
    for source in {it.encoding.get("source") for it in data.variables.values() if not it._in_memory} - {None}:
        if f"{os.path.realpath(source)} (deleted)" in links:
            raise ValueError(f"{source} was replaced or removed since it was opened: open it again, or load() the data")


def _read_results(path: Path) -> Iterator[BlockResult]:
    with open(path, "rb") as file:
        while head := file.read(RESULT_HEAD.size):
            length, checksum = RESULT_HEAD.unpack(head.ljust(RESULT_HEAD.size))
            pickled = file.read(min(length, path.stat().st_size))
            if zlib.crc32(pickled) != checksum:
                raise OSError(f"{path} is damaged: remove it to compute the blocks again")
            yield pickle.loads(pickled)


def _assemble(results: List[BlockResult], task: BlockTask) -> Any:
    """The whole result, missing outside the mask as after xarray's `where`."""
    first, source, fields = results[0], task.as_dataset(), {}
    for result in results[1:]:
        first.compare_with(result)
    for name, empty in first.empty_fields.items():
        if name in first.unchanged:
            continue
        own_dims = [dim for dim in task.dims if dim in empty.dims]
        shape = [source.sizes[dim] for dim in own_dims]
        pieces = [values[name] for result in results for values in result.pieces]
        is_set = numpy.zeros(numpy.prod(shape), bool)
        for index, _ in pieces:
            is_set[index] = True
        dtype, missing = _type_with_missing(numpy.result_type(*{it.dtype for _, it in pieces}), not is_set.all())
        whole = numpy.empty((*pieces[0][1].shape[:-1], is_set.size), dtype)
        if not is_set.all():
            whole[...] = missing
        for index, values in pieces:
            whole[..., index] = values
        dims = (*(dim for dim in empty.dims if dim not in task.dims), *own_dims)
        is_shared = len(own_dims) < len(task.dims)
        if is_shared and not all(xarray.DataArray(whole[..., at]).equals(xarray.DataArray(it)) for at, it in pieces):
            raise ValueError(f"{name} lies on {own_dims[0]} alone, and differs between blocks: keep all of {task.dims}")
        fields[name] = xarray.Variable(dims, whole.reshape(*whole.shape[:-1], *shape), empty.attrs).transpose(*empty.dims)
        fields[name].encoding.update({key: it for key, it in empty.encoding.items() if key == "grid_mapping"})
    variables: Dict[Any, Any] = {**fields, **first.constants}
    for name, attributes in first.unchanged.items():
        variables[name] = source.variables[name].copy(deep=False)
        variables[name].attrs = attributes
    coordinates = {name: variables.pop(name) for name in first.coordinate_names}
    on_cells = {dim: source.variables[dim] for dim in task.dims if dim in source.variables}
    whole = xarray.Dataset(variables, {**on_cells, **coordinates}, first.attributes)
    return whole if first.array_name is None else whole[BlockResult.ARRAY].rename(*first.array_name)


def _type_with_missing(dtype: Any, has_gaps: bool) -> Tuple[Any, Any]:
    if not has_gaps or dtype.kind in "fc":
        return dtype, numpy.nan
    if dtype.kind in "mM":
        return dtype, "NaT"
    return ("f4" if dtype.itemsize <= 2 else "f8") if dtype.kind in "iu" else object, numpy.nan
