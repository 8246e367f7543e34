"""What a worker of `map_blocks` is to do, and the files by which it learns that."""

from __future__ import annotations

import functools
import gc
import importlib
import mmap
import pickle
import sys
import warnings
from contextlib import suppress
from pathlib import Path
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple

from ._reads import Observer

# Searching for garbage among the new modules would take a good part of a worker's start.
_was_collecting = gc.isenabled()
gc.disable()
try:
    numpy: Any = importlib.import_module("numpy")
    xarray: Any = importlib.import_module("xarray")
except ImportError as error:
    raise ImportError(f"dc.map_blocks needs the package xarray: {sys.executable} -m pip install xarray") from error
finally:
    if _was_collecting:
        gc.enable()
dcspool: Any = importlib.import_module("dcspool")

LABELLED = (xarray.Dataset, xarray.DataArray)
# The name of a DataArray as a variable.
ARRAY = "__array__"
_ALIGNMENT = 64


class BlockTask(NamedTuple):
    function: Callable[..., Any]
    dataset: Any
    args: Tuple[Any, ...]
    kwargs: Dict[str, Any]
    # The axes that are cut, which are those of the mask.
    dims: Tuple[str, ...]
    # The width of the halo on each of them.
    halo: Tuple[int, ...]
    periodic: Tuple[str, ...]
    # Whether the user insists on values that depend on the block.
    is_forced: bool = False
    # The most cells that a call may get, without its halo.
    area_max: Optional[int] = None
    # The lengths of the input's chunks on them, if blocks follow those.
    chunk: Tuple[int, ...] = ()
    # It is given if the blocks are kept.
    observer: Optional[Observer] = None

    def fields(self) -> List[Any]:
        """The variables of data and arguments that lie on all cut axes."""
        datasets = [as_dataset(data) for data in (self.dataset, *self.args) if isinstance(data, LABELLED)]
        return [field for data in datasets for field in data.variables.values() if set(self.dims) <= set(field.dims)]


def as_dataset(data: Any) -> Any:
    return data.to_dataset(name=ARRAY) if isinstance(data, xarray.DataArray) else data


def _unsendable(error: Exception) -> TypeError:
    return TypeError(f"function and data cannot be sent to workers ({error}): load() data that no file name opens")


def write_task(directory: Path, task: BlockTask) -> None:
    """Arrays in memory are written beside the pickle, so that a worker maps them and reads only its blocks."""
    buffers: List[pickle.PickleBuffer] = []
    try:
        pickled = importlib.import_module("dc._pack").dumps_by_value(task, buffers.append)
    except Exception as error:
        raise _unsendable(error) from error
    spans = []
    with open(directory / "arrays", "wb") as file:
        for buffer in buffers:
            file.write(bytes(-file.tell() % _ALIGNMENT))
            spans.append((file.tell(), file.write(buffer.raw())))
        file.write(b"\0")
    (directory / "task").write_bytes(pickle.dumps((pickled, spans, _pickled_accessors())))


def read_task(directory: Path) -> BlockTask:
    pickled, spans, accessors = pickle.loads((directory / "task").read_bytes())
    with open(directory / "arrays", "rb") as file:
        arrays = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    try:
        task: BlockTask = pickle.loads(pickled, buffers=[arrays[at:at + length] for at, length in spans])
    except AttributeError as error:
        raise _unsendable(error) from error
    _register_accessors(accessors)
    return task


def _pickled_accessors() -> Dict[Tuple[str, str], bytes]:
    """The classes behind attributes such as `.rio`. A function uses them without naming their module."""
    accessors = {}
    for owner in LABELLED:
        for name, member in vars(owner).items():
            if type(member).__module__ == xarray.register_dataset_accessor.__module__:
                # An accessor that cannot travel matters only to a function that uses it, and that one fails by its name.
                with suppress(Exception):
                    pickled = importlib.import_module("dc._pack").dumps_by_value(getattr(owner, name), None)
                    accessors[owner.__name__, name] = pickled
    return accessors


def _register_accessors(accessors: Dict[Tuple[str, str], bytes]) -> None:
    for (owner, name), pickled in accessors.items():
        if not hasattr(getattr(xarray, owner), name):
            # Its module may take a second to import, and so waits for the first use. It then registers the name again.
            warnings.filterwarnings("ignore", f"registration of accessor .* under name {name!r}")
            getattr(xarray, f"register_{owner.lower()}_accessor")(name)(functools.partial(_make_accessor, pickled))


def _make_accessor(pickled: bytes, data: Any) -> Any:
    return _accessor_class(pickled)(data)


@functools.lru_cache(maxsize=None)
def _accessor_class(pickled: bytes) -> Any:
    return pickle.loads(pickled)
