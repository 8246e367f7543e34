"""`map_blocks`: prepares a job with `--split dynamic` in a directory, runs it, and assembles its results."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import sys
import tempfile
import threading
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Callable, Iterator, List, Mapping, Optional, Sequence, Set, Tuple, Union

from . import _block_input, _block_job, _changes, _job, _named_files
from ._block_check import refuse_difference
from ._block_mask import effective_cells
from ._block_options import BlockOptions, Halo, Periodic
from ._block_output import OutputFile
from ._block_result import assemble
from ._block_settings import write_settings
from ._block_task import LABELLED, BlockTask, as_dataset, numpy, write_task, xarray
from ._inputs import Inputs
from ._keep import Digest
from ._reads import ARGUMENTS, VARIABLE, Observer, Versions
from ._versions import is_within
from ._shared import follow_trusted

_HASHED_VALUES = 1 << 24


def map_blocks(
    function: Callable[..., Any],
    dataset: Any,
    args: Sequence[Any] = (),
    kwargs: Optional[Mapping[str, Any]] = None,
    *,
    mask: Any = None,
    halo: Halo = None,
    periodic: Periodic = None,
    out: Union[None, str, os.PathLike[str]] = None,
    workers: Optional[int] = None,
    options: Union[str, Sequence[str]] = (),
    keep: Union[None, str, os.PathLike[str]] = None,
    progress: bool = True,
) -> Any:
    """Applies `function(block, *args, **kwargs)` to blocks of a Dataset or DataArray, on all cores. See dc-python(3).

    Only blocks with cells of `mask` are computed, and the result is missing elsewhere. `options` are those of dcrun. With
    the directory `keep`, a later call computes only what this one has not. A block has `halo` cells of its neighbours, also
    across the ends of the axes `periodic`. With `out` the result goes to that NetCDF file or Zarr store instead of memory.
    """
    if not isinstance(dataset, LABELLED):
        raise TypeError(f"map_blocks takes a Dataset or a DataArray of xarray, not {type(dataset).__name__}")
    checked = BlockOptions(options, workers)
    dims, cells, series_mask = effective_cells(dataset, mask)
    widths = checked.halo_widths(halo, dataset, dims)
    periodic_dims = checked.periodic_dims(periodic, dataset, dims, widths)
    task = BlockTask(function, dataset, tuple(args), dict(kwargs or {}), dims, widths, periodic_dims, checked.is_forced(), checked.area_max())
    _check_files_are_in_place(dataset)
    output = None if out is None else OutputFile(Path(out), map(Path, [keep or ".", *_source_files(dataset, *task.args)]))
    place = _temporary_directory() if keep is None else _kept_directory(Path(os.path.abspath(keep)), task, cells)
    with _deferred_termination(), place as (directory, observer):
        task = task._replace(observer=observer)
        refuse_difference(directory, task)
        if not (directory / "results").exists():
            _compute(directory, task, cells, checked, progress)
            refuse_difference(directory, task)
        result = assemble(directory, task, cells, series_mask, for_file=output is not None)
        return result if output is None else output.write(result)


def _compute(directory: Path, task: BlockTask, cells: Any, options: BlockOptions, shows_progress: bool) -> None:
    try:
        task = _block_input.arrange(directory, task, cells, options.workers() or len(os.sched_getaffinity(0)))
        write_task(directory, task)
        write_settings(directory)
        (directory / "path").write_text(json.dumps(_job.search_path()))
        domain = _block_input.write_domain(directory, cells, task.chunk)
        _block_job.run(directory, domain, options.for_dcrun(), shows_progress, task.dims)
    finally:
        (directory / _block_input.REARRANGED_FILE).unlink(missing_ok=True)


class _Terminated(BaseException):
    """SIGTERM, which would end Python at once."""


def _raise_terminated(*_: Any) -> None:
    raise _Terminated


@contextmanager
def _temporary_directory() -> Iterator[Tuple[Path, None]]:
    """In the working directory if possible, because other nodes see that."""
    directory = tempfile.mkdtemp(prefix=".dc-blocks-", dir=os.getcwd() if os.access(".", os.W_OK) else None)
    try:
        yield Path(directory), None
    finally:
        shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def _deferred_termination() -> Iterator[None]:
    """Lets SIGTERM wait for the removal of temporary files."""
    catches = threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    try:
        if catches:
            signal.signal(signal.SIGTERM, _raise_terminated)
        yield
    finally:
        if catches:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if sys.exc_info()[0] is _Terminated:
            signal.raise_signal(signal.SIGTERM)


@contextmanager
def _kept_directory(directory: Path, task: BlockTask, cells: Any) -> Iterator[Tuple[Path, Observer]]:
    """Refuses the blocks of another computation, and drops those of other inputs. See docs/formats/keep-format.md."""
    layout = [task.halo, task.periodic] if any(task.halo) else []
    attributes = getattr(task.function, "__dict__", None)
    grid = numpy.atleast_2d(cells)
    whole = _DataDigest({})
    call = whole.of_code([task.function, task.dataset, task.args, task.kwargs, task.dims, attributes, grid, *layout]).hex()
    digest = _DataDigest({})
    function = digest.of_code([task.function, task.dims, attributes, grid, *layout]).hex()
    _changes.check_files(digest.module_files())
    decimals = hashlib.sha256(_changes.current().decimals).hexdigest()

    directory.mkdir(parents=True, exist_ok=True)
    follow_trusted(directory)
    call_file = directory / "call"
    inputs_file = directory / "inputs"
    if not call_file.exists() and any(directory.iterdir()):
        raise FileExistsError(f"keep={directory} has other files: name a new directory")
    kept_call = call_file.exists() and call_file.read_text() or call
    kept = json.loads(inputs_file.read_text()) if inputs_file.exists() else {"function": "", "record": [], "decimals": decimals}
    if kept_call != call and kept["function"] != function:
        raise ValueError(f"keep={directory} has blocks of another function or mask, or another halo: remove it, or name another")
    inputs = Inputs(str(directory), os.environ, sys.argv, whole.module_files().values())
    names = whole.named_paths() | _named_files.paths_in([task.function, task.args, task.kwargs], LABELLED)
    stored = inputs.record = {(kind, name): version for kind, name, version in kept["record"]}
    # A caller that was killed has left reports, and the variables that it had are known only as a whole.
    for read, written in _reports(directory):
        inputs.add({key: version for key, version in read.items() if key[0] != VARIABLE})
        if any(key[0] == VARIABLE and key not in stored for key in read):
            stored[VARIABLE, ""] = kept["environment"]
        if (VARIABLE, ARGUMENTS) in read:
            stored.setdefault((VARIABLE, ARGUMENTS), kept["arguments"])
        for name in names:
            if any(is_within(path, inputs.path(name)) for path in written):
                inputs.add_output(name)
    has_changed = inputs.begin(stored, names, whole.named_variables())
    if has_changed or (kept_call, kept["decimals"]) != (call, decimals):
        _drop_blocks(directory)

    def save() -> None:
        record = [[*key, version] for key, version in inputs.record.items()]
        new = directory / "inputs.new"
        variables = {"environment": inputs.version((VARIABLE, "")), "arguments": inputs.version((VARIABLE, ARGUMENTS))}
        new.write_text(json.dumps({"function": function, "record": record, "decimals": decimals, **variables}))
        new.replace(inputs_file)
        for path in directory.glob("reads-*"):
            path.unlink()

    call_file.write_text(call)
    save()
    try:
        yield directory, whole.observer(str(directory))
    finally:
        for report in _reports(directory):
            inputs.add(*report)
        inputs.look_for_outputs(is_last=True)
        save()


def _reports(directory: Path) -> Iterator[Tuple[Versions, List[str]]]:
    """What calls of the function have read and written."""
    for path in directory.glob("reads-*"):
        read, written = json.loads(path.read_text())
        yield {(kind, name): version for (kind, name), version in read}, written


def _drop_blocks(directory: Path) -> None:
    """Other files stay, since the user may have put them there."""
    for path in [directory / "results", directory / "checked", *directory.glob("values-*")]:
        path.unlink(missing_ok=True)
    if (directory / "job").exists():
        shutil.rmtree(directory / "job")


class _DataDigest(Digest):
    """The pickle of an open file differs from run to run."""

    def persistent_id(self, obj: Any) -> Any:
        return _identity(obj) if isinstance(obj, LABELLED) else super().persistent_id(obj)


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


def _source_files(*inputs: Any) -> Set[str]:
    """The files from which values are still to be read."""
    sources = set()
    for data in inputs:
        if isinstance(data, LABELLED):
            for variable in as_dataset(data).variables.values():
                if not variable._in_memory:
                    sources.add(variable.encoding.get("source") or data.encoding.get("source"))
                    sources.update(_zarr_stores(variable._data))
    return {source for source in sources if source}


def _zarr_stores(array: Any) -> Iterator[str]:
    """xarray names no source for a variable of a Zarr store, so the store is looked for behind its lazy array."""
    for name, layer in getattr(getattr(array, "dask", None), "layers", {}).items():
        if name.startswith("original-"):
            for task in layer.values():
                yield from _zarr_stores(getattr(task, "value", task))
    while hasattr(array, "array"):
        array = array.array
    store = getattr(getattr(array, "_array", None), "store", None)
    if root := getattr(store, "root", None) or getattr(store, "path", None):
        yield str(root)


def _check_files_are_in_place(data: Any) -> None:
    """Workers open a file by its name, which may be another's by now."""
    links = set()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            links.add(os.readlink(link))
    for source in _source_files(data):
        if f"{os.path.realpath(source)} (deleted)" in links:
            raise ValueError(f"{source} was replaced or removed since it was opened: open it again, or load() the data")
