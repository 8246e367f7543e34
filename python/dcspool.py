"""The kernel's side of dc for Python: restore, checkpoint, progress, result.

A kernel is a program that dcrun starts once for each subtask. With these calls it resumes from its last checkpoint
after a failure, shows its progress, and hands over its result:

    import array, dcspool

    field = array.array("d", bytes(8 * dcspool.effective()))
    step = dcspool.restore({1: field}) or 0
    while step < STEPS:
        compute(field)
        step += 1
        if dcspool.checkpoint_due():
            dcspool.checkpoint(step, {1: field})
        dcspool.progress(dcspool.cells() * step // STEPS)
    dcspool.result(field)

This one file needs Python 3.8 or later, nothing else but dc's shared library, and no building. The library is looked for
in $DC_LIB (the file, or its directory), beside this file, two directories above it, and then where the system looks.
Without dcrun a kernel is subtask 0 of a spool of its own in $DC_SPOOL or ./dc-spool.

Whatever has the buffer interface can be kept and handed over: array.array, bytearray, memoryview, ctypes arrays, numpy
arrays. None of it is copied, but for what is read-only. A result may also be a slice, a masked array, an xarray
object, or arrays by their names. See dcspool-python(3), and dcspool(3) for the details.
"""

from __future__ import annotations

import array
import builtins
import ctypes
import ctypes.util
import importlib
import itertools
import json
import os
import sys
import threading
from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Set, Tuple, Type, Union

__all__ = [
    "Block", "Grid", "Halo",
    "Error", "InvalidError", "EnvError", "IoError", "CorruptError", "MismatchError", "DomainError", "LibraryError",
    "restore", "checkpoint_due", "checkpoint", "progress", "result",
    "subtasks", "select", "subtask", "rank", "attempt", "cells", "block", "grid", "domain", "mask", "effective",
    "indices", "halo", "cut",
]


class Error(Exception):
    """What went wrong, in the library's words. `code` is the number that C has for it."""

    code = 0


class InvalidError(Error, ValueError):
    """An argument is wrong: an unknown type, counts that do not fit."""

    code = -1


class EnvError(Error):
    """The environment, or the spool, cannot be used."""

    code = -2


class IoError(Error, OSError):
    """A file could not be read or written: a full disk, an input/output error."""

    code = -3


class CorruptError(Error):
    """A checkpoint is torn, damaged or of another job. Never a reason to start from the beginning."""

    code = -4


class MismatchError(Error):
    """A checkpoint does not hold these regions."""

    code = -5


class DomainError(Error):
    """There is no domain, or it cannot be read, or it is not the job's."""

    code = -6


class LibraryError(Error, ImportError):
    """The library is not there, or has a fault of its own."""

    code = -7


_KINDS: Tuple[Type[Error], ...] = (
    InvalidError, EnvError, IoError, CorruptError, MismatchError, DomainError, LibraryError,
)
_ERRORS = {kind.code: kind for kind in _KINDS}


class Block(NamedTuple):
    """Columns x0 <= x < x1, rows y0 <= y < y1."""

    x0: int
    y0: int
    x1: int
    y1: int

    @property
    def width(self) -> int:
        """Columns."""
        return self.x1 - self.x0

    @property
    def height(self) -> int:
        """Rows."""
        return self.y1 - self.y0


class Halo(Block):
    """A block with the cells around it. On a periodic axis it may reach beyond the grid."""

    def mask(self) -> bytearray:
        """One byte for each of its cells, row by row: 1 where it is effective, else 0."""
        out = bytearray(self.width * self.height)
        keep: List[Any] = []
        _checked(_lib().dc_halo(None, _address(memoryview(out), keep), len(out)))
        return out


class Grid(NamedTuple):
    """Columns and rows."""

    nx: int
    ny: int


Regions = Union[Mapping[int, Any], Iterable[Tuple[int, Any]]]
Units = Union[None, str, Mapping[str, str]]

_DTYPES = {"u1": 1, "i1": 2, "u2": 3, "i2": 4, "u4": 5, "i4": 6, "u8": 7, "i8": 8, "f4": 9, "f8": 10}
_LAYOUTS = {"effective": 1, "block": 2, "bytes": 3}
_DESCRIBED = b"\x89dcVAR\x1a\n"
# Attributes that describe the file that a variable was read from, or one block of it.
_OF_THE_SOURCE = (
    "scale_factor", "add_offset", "missing_value", "actual_range", "coordinates", "grid_mapping", "bounds",
    "cell_measures", "ancillary_variables",
)
_NAMES = ("libdcspool.so.0", "libdcspool.so")


class _Region(ctypes.Structure):
    _fields_ = [("id", ctypes.c_uint32), ("data", ctypes.c_void_p), ("bytes", ctypes.c_uint64)]


_loaded: Optional[ctypes.CDLL] = None
_loading = threading.Lock()
_libc = ctypes.CDLL(None)


def _places() -> Iterable[str]:
    """Paths where the library may be, in search order."""
    given = os.environ.get("DC_LIB")
    if given:
        if os.path.isdir(given):
            yield from (os.path.join(given, name) for name in _NAMES)
        else:
            yield given
        return
    here = os.path.dirname(os.path.abspath(__file__))
    for directory in (here, os.path.dirname(os.path.dirname(here))):
        yield from (os.path.join(directory, name) for name in _NAMES)
    found = ctypes.util.find_library("dcspool")
    if found:
        yield found
    yield _NAMES[0]


def _load() -> ctypes.CDLL:
    tried = []
    for place in _places():
        if os.path.isabs(place) and not os.path.exists(place):
            continue
        try:
            lib = ctypes.CDLL(place)
        except OSError as error:
            tried.append(str(error))
            continue
        u32p, pointer = ctypes.POINTER(ctypes.c_uint32), ctypes.c_void_p
        regions = (ctypes.POINTER(_Region), ctypes.c_size_t)
        for name, returned, arguments in (
            ("dc_restore", ctypes.c_int, (*regions, ctypes.POINTER(ctypes.c_uint64))),
            ("dc_checkpoint_due", ctypes.c_int, ()),
            ("dc_checkpoint", ctypes.c_int, (ctypes.c_uint64, *regions)),
            ("dc_progress", ctypes.c_int, (ctypes.c_uint64,)),
            ("dc_result", ctypes.c_int, (ctypes.c_int, ctypes.c_uint32, ctypes.c_int, pointer, ctypes.c_uint64)),
            (
                "dc_result_array",
                ctypes.c_int,
                (ctypes.c_int, ctypes.c_uint32, ctypes.c_int, pointer, ctypes.POINTER(ctypes.c_uint64), ctypes.c_size_t),
            ),
            ("dc_next", ctypes.c_int, ()),
            ("dc_subtasks", ctypes.c_uint32, ()),
            ("dc_select", ctypes.c_int, (ctypes.c_uint32,)),
            ("dc_subtask", ctypes.c_uint32, ()),
            ("dc_rank", ctypes.c_uint32, ()),
            ("dc_attempt", ctypes.c_uint32, ()),
            ("dc_cells", ctypes.c_uint64, ()),
            ("dc_block", ctypes.c_int, (u32p,)),
            ("dc_grid", ctypes.c_int, (u32p, u32p)),
            ("dc_domain", ctypes.c_int, (ctypes.c_char_p,)),
            ("dc_mask", ctypes.c_int64, (pointer, ctypes.c_size_t)),
            ("dc_indices", ctypes.c_int64, (pointer, ctypes.c_size_t)),
            ("dc_halo", ctypes.c_int, (pointer, pointer, ctypes.c_size_t)),
            ("dc_error", ctypes.c_char_p, ()),
        ):
            function = getattr(lib, name)
            function.restype, function.argtypes = returned, list(arguments)
        return lib
    why = f" ({'; '.join(tried)})" if tried else ""
    raise LibraryError(f"libdcspool.so.0 is not found{why}: set DC_LIB to it or to its directory")


def _lib() -> ctypes.CDLL:
    global _loaded
    if _loaded is None:
        with _loading:
            if _loaded is None:
                _loaded = _load()
    return _loaded


def _said() -> str:
    return _lib().dc_error().decode("utf-8", "replace")


def _checked(status: int) -> int:
    """What a call returned, or the exception for it."""
    if status >= 0:
        return status
    raise _ERRORS.get(status, Error)(_said())


def _view(data: Any) -> memoryview:
    try:
        view = memoryview(data)
    except TypeError:
        raise InvalidError(f"{type(data).__name__} is not a buffer: give an array, bytes or a numpy array") from None
    if not view.c_contiguous:
        raise InvalidError("the values are not contiguous in memory: give numpy.ascontiguousarray(a)")
    return view


def _address(view: memoryview, keep: List[Any]) -> int:
    """Where the bytes of a view are. What must live as long as the address goes to `keep`."""
    if view.nbytes == 0:
        return 0
    if view.readonly:
        # The address of a read-only buffer is not to be had: bytes are taken as they are, others copied.
        data = view.obj if isinstance(view.obj, bytes) and len(view.obj) == view.nbytes else view.tobytes()
        held: Any = ctypes.c_char_p(data)
        keep.append((held, data))
        return ctypes.cast(held, ctypes.c_void_p).value or 0
    # Arrays of no axis, such as numpy scalars have, are bytes too.
    flat = view.cast("B") if view.ndim and view.format != "B" else view
    held = (ctypes.c_char * view.nbytes).from_buffer(flat)
    keep.append((held, view))
    return ctypes.addressof(held)


def _regions(regions: Regions, writable: bool, keep: List[Any]) -> Tuple[Any, int]:
    pairs = list(regions.items() if isinstance(regions, Mapping) else regions)
    all_of = (_Region * len(pairs))()
    for place, (number, data) in zip(all_of, pairs):
        if not isinstance(number, int) or not 0 <= number < 1 << 32:
            raise InvalidError(f"{number!r} is not a region number: it must be from 0 to 4294967295")
        view = _view(data)
        if writable and view.readonly:
            raise InvalidError(f"region {number} cannot be written: it is read-only")
        place.id, place.bytes = number, view.nbytes
        place.data = _address(view, keep) or None
    return all_of, len(pairs)


def _count(value: int, what: str) -> int:
    number = int(value)
    if not 0 <= number < 1 << 64:
        raise InvalidError(f"{what} {number} is not from 0 to 18446744073709551615")
    return number


def restore(regions: Regions) -> Optional[int]:
    """Fills the regions, {id: buffer}, from the checkpoint to resume from. Returns its step, or None where there is none.

    Ids and lengths must be exactly those that were written; else MismatchError, and nothing is changed.
    """
    keep: List[Any] = []
    table, count = _regions(regions, True, keep)
    step = ctypes.c_uint64(0)
    return step.value if _checked(_lib().dc_restore(table, count, ctypes.byref(step))) == 1 else None


def checkpoint_due() -> bool:
    """Whether a checkpoint is due. Cheap enough for every step."""
    return _checked(_lib().dc_checkpoint_due()) == 1


def checkpoint(step: int, regions: Regions) -> None:
    """Writes a checkpoint of the regions, {id: buffer}; it is safely on disk on return.

    After an exception nothing of it is left, the checkpoints before it stay, and the program may continue.
    """
    keep: List[Any] = []
    table, count = _regions(regions, False, keep)
    _checked(_lib().dc_checkpoint(_count(step, "step"), table, count))


def progress(cells: int) -> None:
    """Reports how many of the subtask's cells are done."""
    _checked(_lib().dc_progress(_count(cells, "progress")))


def _dtype_of(view: memoryview) -> str:
    code = view.format.lstrip("@=<") if view.itemsize > 1 else view.format.lstrip("@=<>!|")
    kind = "f" if code in ("f", "d") else "u" if code in tuple("?BHILQNc") else "i" if code in tuple("bhilqn") else ""
    name = f"{kind}{view.itemsize}"
    if name not in _DTYPES:
        raise InvalidError(f"values of the format {view.format!r} are none of {' '.join(_DTYPES)}, little-endian")
    return name


def _is_xarray(data: Any) -> bool:
    return hasattr(data, "dims") and hasattr(data, "attrs")


def _numpy() -> Any:
    try:
        return importlib.import_module("numpy")
    except ImportError:
        raise InvalidError("variables with names or units need numpy") from None


def _filled(values: Any) -> Tuple[Any, Optional[int]]:
    """A numpy array without a mask, in the machine's byte order; and the integer that stands for masked values."""
    numpy = _numpy()
    missing = None
    if values.dtype.kind == "b":
        values = values.astype("u1")
    if numpy.ma.is_masked(values) and values.dtype.kind in "iu":
        limits = numpy.iinfo(values.dtype)
        taken = set(numpy.unique(values.compressed()).tolist())
        missing = builtins.next((n for n in range(int(limits.max), int(limits.min) - 1, -1) if n not in taken), None)
        if missing is None:
            raise InvalidError(f"every value of type {values.dtype} is in use, so none can mark masked cells: use astype()")
        values = values.filled(values.dtype.type(missing))
    elif numpy.ma.is_masked(values) and values.dtype.kind == "f":
        values = values.filled(numpy.nan)
    return numpy.ascontiguousarray(values, dtype=values.dtype.newbyteorder("=")), missing


def _attributes(of: Any) -> Dict[str, Any]:
    """The attributes that still hold for the merged variable: texts and numbers."""
    kept: Dict[str, Any] = {}
    for name, value in getattr(of, "attrs", {}).items():
        if not isinstance(name, str) or name.startswith(("_", "valid_")) or name in _OF_THE_SOURCE:
            continue
        if isinstance(value, str):
            kept[name] = value
        elif isinstance(value, (int, float)) or getattr(getattr(value, "dtype", None), "kind", "") in tuple("iuf"):
            numbers = _numpy().asarray(value, dtype="f8").ravel()
            if _numpy().isfinite(numbers).all():
                kept[name] = numbers.tolist()
    return kept


def _axis(of: Any, name: str, length: int) -> Dict[str, Any]:
    """An axis besides those of the cells, with the coordinates that an xarray object has for it."""
    axis = {"name": name, "length": length}
    if not _is_xarray(of) or name not in getattr(of, "coords", {}):
        return axis
    values, attributes = of.coords[name].values, _attributes(of.coords[name])
    if values.dtype.kind == "M" or hasattr(values.flat[0], "calendar"):
        encode = importlib.import_module("xarray.coding.times").encode_cf_datetime
        values, attributes["units"], attributes["calendar"] = encode(values)
    elif values.dtype.kind == "m":
        values, attributes["units"] = values / _numpy().timedelta64(1, "s"), "seconds"
    if values.dtype.kind not in "iuf" or not _numpy().isfinite(values).all():
        return axis
    return {**axis, "values": values.astype("f8").tolist(), "attributes": attributes}


def _by_cell(name: str, values: Any, dims: List[str]) -> Tuple[Any, List[str], str]:
    """The values with one first axis for the cells, the names of their other axes, and the layout of the cells."""
    numpy, own, wide = _numpy(), block(), halo()
    assert own is not None
    if len(dims) > 1 and dims[-2].lower() in ("x", "lon", "longitude") and dims[-1].lower() in ("y", "lat", "latitude"):
        values = values.swapaxes(-1, -2)
    if values.shape[-2:] == (wide.height, wide.width):
        top, left = own.y0 - wide.y0, own.x0 - wide.x0
        values = values[..., top:top + own.height, left:left + own.width]
    if values.shape[-2:] == (own.height, own.width):
        return numpy.moveaxis(values.reshape(*values.shape[:-2], -1), -1, 0), dims[:-2], "block"
    count = effective()
    fitting = [at for at, length in enumerate(values.shape) if length == count]
    if not fitting or len(dims) > 1 and own.height > 1 and fitting[-1] != len(dims) - 1:
        raise InvalidError(
            f"{name} has the shape {values.shape}: its last axes must be the block's rows and columns, "
            f"{(own.height, own.width)}, or its {count} effective cells; dcspool.cut(a) gives that part of a whole field"
        )
    named = [at for at in fitting if any(word in dims[at].lower() for word in ("cell", "face", "node"))]
    at = (named or fitting)[-1]
    return numpy.moveaxis(values, at, 0), dims[:at] + dims[at + 1:], "effective"


def _described(fields: Mapping[Optional[str], Any], units: Units) -> bytes:
    """Variables with their description, as docs/formats/spool-format.md has it."""
    numpy = _numpy()
    unknown = set(units) - set(fields) if isinstance(units, Mapping) else set()
    if unknown:
        raise InvalidError(f"there are units for {', '.join(sorted(unknown))}, and no such variable")
    variables, columns = [], []
    axes: Dict[str, Dict[str, Any]] = {}
    for name, field in fields.items():
        values, missing = _filled(numpy.asanyarray(field.values if _is_xarray(field) else field))
        dims = [str(dim) for dim in field.dims] if _is_xarray(field) else [""] * values.ndim
        values, dims, layout = _by_cell(name or "the result", values, dims)
        if layout == "block":
            values = values[numpy.frombuffer(mask(), dtype=bool)]
        stem = f"{name}_value" if len(fields) > 1 else "value"
        dims = [dim or (f"{stem}_{at + 1}" if at else stem) for at, dim in enumerate(dims)]
        for dim, length in zip(dims, values.shape[1:]):
            if axes.setdefault(dim, _axis(field, dim, length))["length"] != length:
                raise InvalidError(f"the axis {dim} has two lengths")
        values = numpy.ascontiguousarray(values).reshape(len(values), -1)
        attributes = _attributes(field)
        unit = units.get(name or "") if isinstance(units, Mapping) else units
        attributes.update({} if unit is None else {"units": unit})
        kind = _dtype_of(memoryview(values))
        variables.append({"name": name, "type": kind, "axes": dims, "missing": missing, "attributes": attributes})
        columns.append(values.view("u1"))
    text = json.dumps({"layout": "effective", "variables": variables, "axes": list(axes.values())}).encode()
    return b"".join((_DESCRIBED, len(text).to_bytes(4, "little"), text, numpy.hstack(columns) if columns else b""))


def _fields(data: Any, layout: Optional[str], values_per_cell: int, units: Units) -> Optional[Mapping[Optional[str], Any]]:
    """The variables of a result that needs a description."""
    if isinstance(data, Mapping):
        if block() is None:
            raise InvalidError("variables with names are for a job with --domain and --merge grid:FILE.nc")
        # A scalar of xarray's, such as a reference system, is no field.
        return {str(name): field for name, field in data.items() if not _is_xarray(field) or field.ndim}
    says_more = units is not None or _is_xarray(data) and layout is None and values_per_cell == 1
    if says_more and os.environ.get("DC_MERGE") == "grid":
        name = getattr(data, "name", None)
        return {None if name is None else str(name): data}
    return None


def _masked_integers(values: Any, layout: Optional[str], values_per_cell: int) -> bytes:
    """Masked integers need a description, which says what is missing."""
    own = block()
    if own is None or os.environ.get("DC_MERGE") != "grid":
        raise InvalidError("integers have no NaN for masked values: give a.filled(VALUE), or a.astype(float)")
    if layout == "block" and values.size == own.height * own.width * values_per_cell and values.ndim == 1:
        values = values.reshape(own.height, own.width, values_per_cell)
    elif values_per_cell > 1 and values.ndim == 1 and values.size % values_per_cell == 0:
        values = values.reshape(-1, values_per_cell)
    elif values_per_cell == 1:
        values = values[..., None]
    if values.shape[-1] != values_per_cell:
        raise InvalidError(f"the last axis of the shape {values.shape} is not that of {values_per_cell} values a cell")
    return _described({None: _numpy().moveaxis(values, -1, 0) if values_per_cell > 1 else values[..., 0]}, None)


def result(
    data: Any, dtype: Optional[str] = None, layout: Optional[str] = None, values_per_cell: int = 1, units: Units = None
) -> None:
    """Hands over the result; it is safely on disk on return, and counts when the subtask then succeeds.

    `data` is a buffer, whose type gives that of the values, or a sequence of numbers with `dtype` ("f8"). bytes without
    a `dtype` are just that (layout "bytes"); else the layout is "effective", or "block" for every cell of the block.

    In a job that merges into a grid an array of two axes has the block's shape, (rows, columns), or (rows, columns, values)
    with `values_per_cell`, and holds every cell. Masked values are missing in the grid. A dict of arrays or an xarray
    object gives variables with their names; their further axes come first, and `units` is a text or a dict of texts.
    """
    fields = _fields(data, layout, values_per_cell, units)
    if fields is not None:
        if dtype is not None or layout is not None or values_per_cell != 1:
            raise InvalidError("variables with names or units have their own types and shapes: give no other argument")
        return result(_described(fields, units))
    data = data.values if _is_xarray(data) else data
    if isinstance(data, getattr(sys.modules.get("numpy"), "ndarray", ())):
        filled, missing = _filled(data)
        if missing is not None:
            return result(_masked_integers(data, layout, values_per_cell))
        data = filled
    elif isinstance(data, memoryview) and not data.c_contiguous:
        shaped: Any = (data.format, data.shape)
        data = memoryview(data.tobytes()).cast(*shaped)
    if dtype is not None and dtype not in _DTYPES:
        raise InvalidError(f"there is no type {dtype!r}: one of {' '.join(_DTYPES)}")
    if isinstance(data, (list, tuple, range)):
        if dtype is None:
            raise InvalidError("numbers need their type: dtype='f8' for example")
        codes = {f"{'f' if c in 'fd' else 'u' if c in 'BHIQ' else 'i'}{array.array(c).itemsize}": c for c in "bBhHiIqQfd"}
        try:
            data = array.array(codes[dtype], data)
        except (OverflowError, TypeError) as error:
            raise InvalidError(f"the numbers are not all of type {dtype}: {error}") from None
    view = _view(data)
    is_bytes = isinstance(data, (bytes, bytearray))
    if dtype is None:
        dtype = "u1" if is_bytes else _dtype_of(view)
        layout = layout or ("bytes" if is_bytes else None)
    elif not is_bytes and view.format != "B" and _dtype_of(view) != dtype:
        raise InvalidError(f"the values are of type {_dtype_of(view)}, not {dtype}")
    layout = layout or "effective"
    if layout not in _LAYOUTS:
        raise InvalidError(f"there is no layout {layout!r}: one of {' '.join(_LAYOUTS)}")
    size = int(dtype[1])
    if view.nbytes % size:
        raise InvalidError(f"{view.nbytes} bytes are not a whole number of {dtype} values")
    if not 0 <= values_per_cell < 1 << 32:
        raise InvalidError(f"values_per_cell {values_per_cell} is not from 1 to 4294967295")
    keep: List[Any] = []
    address = _address(view, keep)
    has_axes = view.ndim > 1 and view.itemsize == size
    lengths: Tuple[int, ...] = (view.shape or ()) if has_axes else (view.nbytes // size,)
    shape = (ctypes.c_uint64 * len(lengths))(*lengths)
    kind, order = _DTYPES[dtype], _LAYOUTS[layout]
    _checked(_lib().dc_result_array(kind, values_per_cell, order, address or None, shape, len(lengths)))


def next() -> bool:  # Not in __all__: it would hide the built-in function.
    """Takes a subtask, so that a kernel loads once: `while dcspool.next(): ...`. False if this process gets no more.

    The first call returns the subtask that the process was started for. Each further call says that the current one has
    succeeded; an uncaught exception fails it. After True all calls, os.environ, sys.stdout and sys.stderr are the new subtask's.
    """
    _environment()
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        if stream is not None and not getattr(stream, "closed", False):
            stream.flush()
    before = _variables()
    if not _lib().dc_next():
        return False
    after = _variables()
    for entry in before - after:
        os.environb.pop(entry.partition(b"=")[0], None)
    for entry in after - before:
        name, _, value = entry.partition(b"=")
        os.environb[name] = value
    return True


def _variables() -> Set[bytes]:
    """C's environment, whose changes os.environ does not follow."""
    entries: Any = ctypes.POINTER(ctypes.c_char_p).in_dll(_libc, "environ")
    return set(itertools.takewhile(bool, entries)) if entries else set()


def subtasks() -> int:
    """How many subtasks this rank has: one, but several in an MPI job with more subtasks than ranks."""
    _environment()
    return _lib().dc_subtasks()


def select(index: int) -> None:
    """Makes the calls that follow mean one of this rank's subtasks, from 0 to subtasks() - 1; without it the first."""
    if not 0 <= index < 1 << 32:
        raise InvalidError(f"this rank has no subtask of index {index}")
    _checked(_lib().dc_select(index))


def subtask() -> int:
    """This subtask's number, from 0."""
    _environment()
    return _lib().dc_subtask()


def rank() -> int:
    """The rank that runs this subtask, from 0."""
    _environment()
    return _lib().dc_rank()


def attempt() -> int:
    """This subtask's attempt, from 1."""
    _environment()
    return _lib().dc_attempt()


def cells() -> int:
    """This subtask's cost in effective cells; 0 where nothing is known."""
    _environment()
    return _lib().dc_cells()


def _environment() -> None:
    """The exception for an environment that cannot be used, which functions that return numbers cannot report."""
    _checked(_lib().dc_checkpoint_due())


def block() -> Optional[Block]:
    """This subtask's block of the grid, or None where the job has no domain."""
    corners = (ctypes.c_uint32 * 4)()
    return Block(*corners) if _checked(_lib().dc_block(corners)) == 1 else None


def grid() -> Optional[Grid]:
    """Columns and rows of the whole grid, or None where the job has no domain."""
    nx, ny = ctypes.c_uint32(), ctypes.c_uint32()
    return Grid(nx.value, ny.value) if _checked(_lib().dc_grid(nx, ny)) == 1 else None


def domain(path: Union[str, "os.PathLike[str]"]) -> None:
    """For a run by hand: takes this file as the domain, with the whole grid as the block."""
    encoded = os.fsencode(path)
    if b"\0" in encoded:
        raise InvalidError("the path contains a NUL byte")
    _checked(_lib().dc_domain(encoded))


def mask(out: Any = None) -> Any:
    """One byte for each cell of the block, row by row: 1 where it is effective, else 0. Fills `out`, or a bytearray."""
    if out is None:
        own = block()
        if own is None:
            effective()  # Says why there is none.
            return bytearray()
        out = bytearray(own.width * own.height)
    view = _view(out)
    if view.readonly:
        raise InvalidError("the mask cannot be filled: it is read-only")
    keep: List[Any] = []
    address = _address(view, keep)
    _checked(_lib().dc_mask(address or None, view.nbytes))
    return out


def effective() -> int:
    """How many cells of the block are effective: the entries of a result."""
    return _checked(_lib().dc_mask(None, 0))


def indices() -> "array.array[int]":
    """The place of each effective cell in the whole domain, from 0: y * nx + x in a grid, its number in a mesh."""
    out = array.array("q", bytes(8 * effective()))
    _checked(_lib().dc_indices(out.buffer_info()[0], len(out)))
    return out


def halo() -> Halo:
    """This subtask's block with the cells of --halo around it; without that option the block."""
    corners = (ctypes.c_int64 * 4)()
    _checked(_lib().dc_halo(corners, None, 0))
    return Halo(*corners)


def cut(field: Any) -> Any:
    """This subtask's part of a field on the whole domain, with its halo: of numpy, netCDF4 or xarray.

    Of a grid rows and columns are the last axes. Of a mesh the effective cells are taken on the axis that has all cells.
    """
    wide, whole, shape = halo(), grid(), tuple(field.shape)
    assert whole is not None
    if shape[-2:] == (whole.ny, whole.nx) and whole.ny > 1:
        rows, columns = _wrapped(wide.y0, wide.y1, whole.ny), _wrapped(wide.x0, wide.x1, whole.nx)
        # numpy would pair two lists.
        if isinstance(rows, slice) or isinstance(columns, slice):
            return field[..., rows, columns]
        return field[..., rows, :][..., columns]
    if whole.ny == 1 and whole.nx in shape:
        before = (slice(None),) * (len(shape) - 1 - shape[::-1].index(whole.nx))
        return field[(*before, indices().tolist())]
    raise InvalidError(f"a field of the shape {shape} is not on the domain, of {whole.ny} rows and {whole.nx} columns")


def _wrapped(begin: int, end: int, length: int) -> Union[slice, List[int]]:
    return slice(begin, end) if 0 <= begin and end <= length else [at % length for at in range(begin, end)]
