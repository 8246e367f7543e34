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
import contextlib
import ctypes
import ctypes.util
import functools
import gc
import importlib
import io
import itertools
import json
import os
import sys
import threading
import zlib
from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Set, Tuple, Type, Union

__all__ = [
    "Block", "Grid", "Halo",
    "Error", "InvalidError", "EnvError", "IoError", "CorruptError", "MismatchError", "DomainError", "LibraryError",
    "restore", "checkpoint_due", "checkpoint", "progress", "result",
    "subtasks", "select", "subtask", "rank", "attempt", "cells", "block", "grid", "domain", "mask", "effective",
    "indices", "halo", "halo_indices", "cut",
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
# Labels are equal if they differ by less than this part of the distance between neighbours.
_LABEL_TOLERANCE = 0.05
# Points are equal if they differ by less than this part of the largest coordinate, since files round them to 32 bits.
_POINT_TOLERANCE = 3e-7
# Longitudes and latitudes that NEMO, WRF and ROMS do not declare.
_POINT_NAMES = {
    **dict.fromkeys(("nav_lon", "glamt", "XLONG", "XLONG_M", "lon_rho"), "x"),
    **dict.fromkeys(("nav_lat", "gphit", "XLAT", "XLAT_M", "lat_rho"), "y"),
}
# Words in the name of a mesh's axis that tell what it counts.
_MESH_LOCATIONS = {"face": "faces", "cell": "faces", "ele": "faces", "node": "nodes", "vert": "nodes", "edge": "edges"}
_DIRECTIONS = {
    "x": ("x", "projection_x_coordinate", "grid_longitude", "lon", "longitude", "degrees_east", "degree_east"),
    "y": ("y", "projection_y_coordinate", "grid_latitude", "lat", "latitude", "degrees_north", "degree_north"),
}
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
            ("dc_halo_indices", ctypes.c_int64, (pointer, ctypes.c_size_t)),
            ("dc_axes", ctypes.c_int64, (pointer, ctypes.c_size_t)),
            ("dc_coordinates", ctypes.c_int64, (pointer, ctypes.c_size_t)),
            ("dc_error", ctypes.c_char_p, ()),
        ):
            if not hasattr(lib, name):
                raise LibraryError(f"{place} is older than this module, and lacks {name}: set DC_LIB to a newer one")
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
    return str(_lib().dc_error(), "utf-8", "replace")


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
    _flush_output(step)
    _checked(_lib().dc_checkpoint(_count(step, "step"), table, count))


@functools.lru_cache(maxsize=1)
def _flush_output(step: int) -> None:
    """Once for each step: a restart from its checkpoint will not write the output so far again."""
    files = [sys.stdout, sys.stderr]
    if "DC_REBALANCE" in os.environ:
        # This restarts a healthy program, which is worth a search for all files. Text goes first, into their buffers.
        found = [it for it in gc.get_objects() if type(it) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)]
        files += sorted(found, key=lambda it: type(it) is not io.TextIOWrapper)
    for file in files:
        with contextlib.suppress(AttributeError, OSError, ValueError):
            file.flush()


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


def _attributes(of: Any, dropped: List[str]) -> Dict[str, Any]:
    """The attributes that still hold for the merged variable: texts and numbers. Adds the others to `dropped`."""
    kept: Dict[str, Any] = {}
    for name, value in getattr(of, "attrs", {}).items():
        if not isinstance(name, str) or name.startswith(("_", "valid_")) or name in _OF_THE_SOURCE:
            continue
        numbers = None if isinstance(value, (str, list, tuple)) else _numpy().asarray(value)
        if isinstance(value, (list, tuple)) and all(isinstance(it, (int, float)) for it in value):
            numbers = _numpy().asarray(value)
        if isinstance(value, str):
            kept[name] = value
        elif numbers is not None and numbers.dtype.kind in "biuf" and _numpy().isfinite(numbers).all():
            kept[name] = numbers.astype("f8").ravel().tolist()
        else:
            dropped.append(f"the attribute {name}")
    return kept


def _is_missing(value: Any) -> bool:
    return value is None or value != value


def _encoded(values: Any) -> Tuple[Any, Dict[str, str]]:
    """Numbers or texts for values of any kind, and the attributes that decode them. All subtasks encode alike."""
    numpy, kind = _numpy(), values.dtype.kind
    if kind in "Mm":
        numbers = numpy.ma.masked_array(values.astype(f"{kind}8[us]").view("i8"), numpy.isnat(values))
        of_dates = {"units": "microseconds since 1970-01-01", "calendar": "proleptic_gregorian"}
        return numbers, of_dates if kind == "M" else {"units": "microseconds", "dtype": str(values.dtype)}
    if kind not in "OSUT":
        return values, {}
    objects = values.astype(object).ravel().tolist()
    present = [it for it in objects if not _is_missing(it)]
    if present and hasattr(present[0], "calendar"):
        units, cftime = "seconds since 1970-01-01", importlib.import_module("cftime")
        numbers = [numpy.nan if _is_missing(it) else cftime.date2num(it, units, it.calendar) for it in objects]
        return numpy.reshape(numbers, values.shape).astype("f8"), {"units": units, "calendar": present[0].calendar}
    if not all(isinstance(it, (str, bytes)) for it in present):
        raise InvalidError(f"values of the type {type(present[0]).__name__} are neither numbers, dates nor text")
    texts = [b"" if _is_missing(it) else it if isinstance(it, bytes) else it.encode() for it in objects]
    return numpy.reshape(numpy.array(texts, dtype="S"), values.shape), {}


class _Axis(NamedTuple):
    """An axis of the domain or of a field."""

    name: str
    length: int
    direction: Optional[str] = None
    is_degrees: bool = False
    labels: Any = None
    # For the domain's numbers that are times: their units and calendar.
    time_encoding: Optional[Tuple[str, str]] = None


# What cut() has taken for the axes of the cells: the names of a field's axes.
_cut_names: List[List[str]] = []


@functools.lru_cache(maxsize=None)
def _domain_axes() -> List[_Axis]:
    """Rows and columns, or the one axis of a mesh or a row."""
    whole = grid()
    text = ctypes.create_string_buffer(_checked(_lib().dc_axes(None, 0)))
    _checked(_lib().dc_axes(text, len(text)))
    assert whole is not None
    found, lengths = json.loads(text.raw), [whole.ny, whole.nx]
    axes = [_Axis("", length) for length in lengths]
    for at, it in zip((1, 0), reversed(found)):
        labels = None if not it["labels"] or None in it["labels"] else _numpy().array(it["labels"])
        encoding = (it["units"], it["calendar"] or "standard") if " since " in it["units"] else None
        axes[at] = _Axis(it["name"], lengths[at], it["direction"], it["degrees"], labels, encoding)
    return axes[1:] if whole.ny == 1 and len(found) < 2 else axes


def _field_axes(field: Any) -> List[_Axis]:
    """The axes of an object of xarray or a variable of netCDF4; of other arrays only their lengths."""
    if _is_xarray(field):
        sizes = {str(name): length for name, length in field.sizes.items()}
        known = getattr(field, "coords", {})
        coordinates = {str(it.dims[0]): it for it in known.values() if it.ndim == 1 and it.attrs.get("cf_role", "").endswith("_id")}
        coordinates.update({name: field[name] for name in sizes if name in known})
    elif hasattr(field, "dimensions") and hasattr(field, "group"):
        sizes, variables = dict(zip(field.dimensions, field.shape)), field.group().variables
        coordinates = {name: variables[name] for name in sizes if name in variables and variables[name].ndim == 1}
    else:
        return [_Axis("", length) for length in field.shape]
    axes = []
    for name, length in sizes.items():
        of = coordinates.get(name)
        axes.append(_Axis(name, length, *_direction(name, of), None if of is None else _numpy().asarray(of[:])))
    return axes


def _direction(name: str, coordinate: Any) -> Tuple[Optional[str], bool]:
    """Whether a coordinate is x or y, and whether it is in degrees."""
    hints = [str(getattr(coordinate, key, "")).lower() for key in ("units", "standard_name", "axis")] + [name.lower()]
    way, hint = builtins.next(((way, it) for it in hints for way in "xy" if it in _DIRECTIONS[way]), (None, ""))
    return way, way is not None and hint in _DIRECTIONS[way][3:]


def _pair_axes(wanted: Sequence[_Axis], own: Sequence[_Axis]) -> Optional[List[int]]:
    """Which of a field's axes is each of the domain's, by names or else by directions; None if they do not tell."""
    names = [axis.name for axis in own]
    paired = []
    for axis in wanted:
        along = [at for at, it in enumerate(own) if axis.direction and it.direction == axis.direction]
        if not (axis.name and axis.name in names) and len(along) != 1:
            return None
        paired.append(names.index(axis.name) if axis.name and axis.name in names else along[0])
    return paired if len(set(paired)) == len(paired) else None


def _locate(wanted: _Axis, own: _Axis) -> Any:
    """The index in `own` of each label of `wanted`, or -1. Axes without labels must be equally long."""
    numpy = _numpy()
    if wanted.labels is not None and own.labels is not None:
        ours, theirs = _comparable(wanted, own), _comparable(own, wanted)
        kinds = {ours.dtype.kind, theirs.dtype.kind}
        is_longitude = any(it.direction == "x" and it.is_degrees for it in (wanted, own))
        if kinds <= set("iuf") and (is_longitude or "f" in kinds):
            if not numpy.array_equal(ours, theirs):
                return _locate_numbers(wanted, own, is_longitude)
        elif any(kinds <= set(alike) for alike in ("iu", "OSUT", "M", "m")):
            common = numpy.result_type(ours, theirs) if kinds <= set("Mm") else object
            keys, known = ([it.decode() if isinstance(it, bytes) else it for it in of.astype(common).tolist()] for of in (ours, theirs))
            index_of = {key: at for at, key in enumerate(known)}
            if keys != known:
                return numpy.array([index_of.get(key, -1) for key in keys])
    if wanted.length != own.length:
        raise InvalidError(f"{own.name} has {own.length} cells and the domain {wanted.length}, and no coordinates align them")
    return numpy.arange(own.length)


def _comparable(axis: _Axis, other: _Axis) -> Any:
    """The labels, as dates if the other axis has dates."""
    if axis.time_encoding is None or other.labels.dtype.kind not in "MO":
        return axis.labels
    decode = importlib.import_module("xarray.coding.times").decode_cf_datetime
    return decode(axis.labels, *axis.time_encoding, use_cftime=other.labels.dtype.kind == "O")


def _locate_numbers(wanted: _Axis, own: _Axis, is_longitude: bool) -> Any:
    numpy = _numpy()
    labels, order = wanted.labels.astype("f8"), numpy.argsort(own.labels, kind="stable")
    rising = own.labels[order].astype("f8")
    steps = numpy.concatenate([numpy.diff(numpy.unique(it)) for it in (labels, rising)])
    tolerance = _LABEL_TOLERANCE * steps.min() if len(steps) else 1e-6 * abs(labels).max()
    found = numpy.full(len(labels), -1)
    for turn in (0, -360, 360, -720, 720) if is_longitude else (0,):
        at = numpy.searchsorted(rising, labels + turn - tolerance).clip(max=len(rising) - 1)
        found = numpy.where((found < 0) & (abs(rising[at] - labels - turn) <= tolerance), order[at], found)
    return found


def _mismatch(wanted: _Axis, own: _Axis, advice: str) -> InvalidError:
    own_text, text = (f"{it.length} from {it.labels[0]} to {it.labels[-1]}" for it in (own, wanted))
    return InvalidError(f"the coordinates of {own.name}, {own_text}, do not match the domain's, {text}: {advice}")


def _align(wanted: _Axis, own: _Axis, is_list: bool) -> Any:
    """As _locate. A field may cover another area than the domain, but must be on its grid."""
    numpy, found = _numpy(), _locate(wanted, own)
    lacking = found < 0
    is_other_grid = lacking.all()
    if lacking.any() and own.labels.dtype.kind in "iuf" and own.length > 1 and not is_list:
        # The field has no label at all where it ends, and one nearby where it is only coarser.
        rising, labels = numpy.unique(own.labels), wanted.labels[lacking]
        if any(it.direction == "x" and it.is_degrees for it in (wanted, own)):
            labels = (labels - rising[0]) % 360 + rising[0]
        after = numpy.searchsorted(rising, labels).clip(1, len(rising) - 1)
        away = numpy.minimum(abs(labels - rising[after - 1]), abs(labels - rising[after]))
        is_other_grid |= ((away < 0.9 * numpy.median(numpy.diff(rising))) & (rising[0] < labels) & (labels < rising[-1])).any()
    if is_other_grid:
        raise _mismatch(wanted, own, "regrid the data, as interp_like() does")
    return found


def _positions(with_halo: bool) -> List[Any]:
    """This subtask's indices on each axis of the domain."""
    numpy, axes = _numpy(), _domain_axes()
    if len(axes) == 1:
        return [numpy.array(indices() + halo_indices() if with_halo else indices())]
    own = halo() if with_halo else block()
    assert own is not None
    return [numpy.arange(own.y0, own.y1) % axes[0].length, numpy.arange(own.x0, own.x1) % axes[1].length]


def _halo_ranges() -> List[Any]:
    """The rows and the columns of the halo, which go beyond the grid on a periodic axis."""
    wide = halo()
    return [_numpy().arange(wide.y0, wide.y1), _numpy().arange(wide.x0, wide.x1)]


def _whole_turns(longitudes: Any) -> Any:
    """The multiples of 360 that take the jumps out of the last axis."""
    numpy = _numpy()
    steps = numpy.diff(longitudes.astype("f8"), prepend=longitudes[..., :1])
    # Larger steps lead to or from a missing value.
    return -360 * numpy.where(abs(steps) < 720, numpy.round(steps / 360), 0).cumsum(axis=-1)


def _shifted(values: Any, offsets: Any) -> Any:
    return (values + offsets).astype(values.dtype if values.dtype.kind == "f" else "i8")


def _seam_offsets(axis: _Axis, span: Any) -> Any:
    """What continues the labels at these indices, modulo the length, beyond the grid. None if the period is not known."""
    numpy = _numpy()
    if axis.labels is None or axis.labels.dtype.kind not in "iuf" or axis.time_encoding or axis.length < 2:
        return None
    is_longitude = axis.direction == "x" and axis.is_degrees
    turns = _whole_turns(axis.labels) if is_longitude else numpy.zeros(axis.length)
    steps = numpy.diff(axis.labels + turns)
    if is_longitude and abs(steps).min() / 2 < 360 - abs(steps.sum()) < 1.5 * abs(steps).max():
        period = numpy.copysign(360, steps.sum())
    elif numpy.ptp(steps) < _LABEL_TOLERANCE * abs(steps.mean()):
        period = steps.mean() * axis.length
    else:
        return None
    return span // axis.length * period + turns[span % axis.length] - turns[span.clip(0, axis.length - 1)]


def _halo_labels(axis: _Axis, span: Any) -> Any:
    labels = axis.labels[span % axis.length]
    offsets = _seam_offsets(axis, span)
    return labels if offsets is None or not offsets.any() else _shifted(labels, offsets)


def _across_seams(part: Any, axes: Sequence[_Axis]) -> Any:
    """Continues the coordinates of a part of a field into a periodic halo. `axes` are the whole rows and columns."""
    if not hasattr(part, "coords") or len(axes) != 2:
        return part
    return _continue_coordinates(part, axes, _halo_ranges())


def _continue_coordinates(part: Any, axes: Sequence[_Axis], spans: Sequence[Any]) -> Any:
    """`spans` are the indices of the part on these whole axes, and may lie beyond them."""
    for axis, span in zip(axes, spans):
        nearest_inside = span.clip(0, axis.length - 1)
        if (span == nearest_inside).all():
            continue
        variables = dict(part.variables if hasattr(part, "data_vars") else part.coords.variables)
        label_offsets = _seam_offsets(axis, span)
        label_names = (axis.name, {**part[axis.name].encoding, **part[axis.name].attrs}.get("bounds"))
        for name, variable in variables.items():
            if axis.name not in variable.dims or variable.dtype.kind not in "iuf":
                continue
            along = variable.to_base_variable().transpose(..., axis.name)
            if name in label_names and label_offsets is not None:
                offsets = label_offsets
            elif _POINT_NAMES.get(name) == "x" or _direction(str(name), part[name]) == ("x", True):
                turns = _whole_turns(along.values)
                offsets = turns - turns[..., nearest_inside - span[0]]
            else:
                continue
            continued = along.copy(data=_shifted(along.values, offsets)).transpose(*variable.dims)
            part = part.assign_coords({name: continued}) if name in part.coords else part.assign({name: continued})
            # The field may be this very coordinate.
            if not hasattr(part, "data_vars") and part.name == name and part.variable.equals(variable):
                part = part.copy(data=continued.values)
    return part


def _as_key(positions: Any) -> Any:
    """A slice where there is one, because files are read much faster by slices."""
    first, last = int(positions[0]), int(positions[-1])
    step = 1 if last >= first else -1
    if len(positions) == abs(last - first) + 1 and (_numpy().diff(positions) == step).all():
        return slice(first, last + step if last + step >= 0 else None, step)
    return positions


def _take(field: Any, paired: Sequence[int], positions: Sequence[Any]) -> Any:
    """These positions on these axes, which become the last ones. -1 gives a missing value."""
    numpy = _numpy()
    keys = [_as_key(numpy.where(it < 0, it.max(initial=0), it)) for it in positions]
    if _is_xarray(field):
        names = [list(field.sizes)[at] for at in paired]
        part = field.isel(dict(zip(names, keys)))
        for name, found in zip(names, positions):
            if (found < 0).any():
                present = importlib.import_module("xarray").DataArray(found >= 0, dims=[name])
                has_axis = [key for key, it in getattr(part, "data_vars", {}).items() if name in it.dims]
                part = part.assign(part[has_axis].where(present)) if hasattr(part, "data_vars") else part.where(present)
        return part.transpose(..., *names)
    # numpy would pair two lists, so only the last is used at once.
    part, on_axis = field, dict(zip(paired, keys))
    lists = [at for at in paired if not isinstance(on_axis[at], slice)]
    for now in ([at for at in paired if at not in lists[1:]], lists[1:]):
        part = part[tuple(on_axis[at] if at in now else slice(None) for at in range(len(field.shape)))]
    part = numpy.moveaxis(part, paired, range(-len(paired), 0))
    lacking = functools.reduce(numpy.logical_or.outer, [it < 0 for it in positions])
    return numpy.ma.masked_where(numpy.broadcast_to(lacking, part.shape), part) if lacking.any() else part


@functools.lru_cache(maxsize=None)
def _domain_points() -> Any:
    """x + iy of each cell, on the domain's axes; None if its file lacks them."""
    numpy, axes = _numpy(), _domain_axes()
    xy = numpy.empty((2, _checked(_lib().dc_coordinates(None, 0)) // 2))
    _checked(_lib().dc_coordinates(xy.ctypes.data if xy.size else None, xy.size))
    if not xy.size and {it.direction for it in axes if it.is_degrees and it.labels is not None} == set("xy"):
        return numpy.add.outer(*(it.labels * (1 if it.direction == "x" else 1j) for it in axes))
    return (xy[0] + 1j * xy[1]).reshape([axis.length for axis in axes]) if xy.size else None


def _have_labels_in_common(wanted: Sequence[_Axis], own: Sequence[_Axis]) -> bool:
    pairs = [(axis.labels, own[at].labels) for axis, at in zip(wanted, _pair_axes(wanted, own) or ())]
    kinds = [{it.dtype.kind for it in pair} for pair in pairs if pair[0] is not None and pair[1] is not None]
    return any(not (it & set("iuf") and it & set("SUT")) for it in kinds)


class _FieldPoints:
    """The coordinates x + iy of each cell of an object of xarray."""

    def __init__(self, x: Any, y: Any, is_degrees: bool) -> None:
        self.dims, self._is_degrees = [str(dim) for dim in x.dims], is_degrees
        self._x, self._y = x.values, y.transpose(*x.dims).values

    @classmethod
    def find(cls, field: Any, axes: int) -> Optional[_FieldPoints]:
        """The first pair on so many axes. Further axes, such as WRF's time, come before those."""
        coordinates = getattr(field, "coords", {})
        found: Dict[str, List[Tuple[Any, bool]]] = {"x": [], "y": []}
        for name in [*sorted(coordinates, key=lambda it: it in field.dims), *getattr(field, "data_vars", ())]:
            variable = field[name].variable
            way, is_degrees = _direction(str(name), field[name])
            way, is_degrees = (_POINT_NAMES[name], True) if name in _POINT_NAMES else (way, is_degrees)
            if way and variable.dtype.kind in "iuf" and (is_degrees or name in coordinates and name not in field.dims):
                extra = variable.dims[:-axes] if axes > 1 else [dim for dim in variable.dims if _is_time(field, dim)]
                found[way].append((variable.isel(dict.fromkeys(extra, 0)), is_degrees))
        for (x, is_degrees), (y, _) in itertools.product(found["x"], found["y"]):
            sizes = {**y.sizes, **x.sizes}
            if len(sizes) == axes and x.ndim == y.ndim and (x.ndim == axes or is_degrees):
                return cls(x.set_dims(sizes), y.set_dims(sizes), is_degrees)
        return None

    @classmethod
    def of(cls, field: Any) -> Optional[_FieldPoints]:
        """None unless field and domain have points, and no labels that pair their axes."""
        wanted = _domain_axes()
        found = None if _have_labels_in_common(wanted, _field_axes(field)) else cls.find(field, len(wanted))
        return None if found is None or _counts_other_cells(found.dims[0]) or _domain_points() is None else found

    def values(self) -> Any:
        return self._x + 1j * self._y

    def _wrapped(self, points: Any) -> Any:
        return (points.real + 180) % 360 - 180 + 1j * points.imag if self._is_degrees else points

    def distance(self, points: Any, keys: Sequence[Any]) -> Any:
        """From `points` to the field's points at these indices."""
        return abs(self._wrapped(self._x[tuple(keys)] + 1j * self._y[tuple(keys)] - points))

    def _search(self, points: Any, tolerance: float) -> Any:
        """The flat index of each point in the field; -1 if it lacks it, and -2 if a list has it twice."""
        numpy = _numpy()
        # Along an oblique line few points coincide. The shift keeps usual longitudes away from where they wrap.
        def along(of: Any) -> Any:
            return (self._wrapped(of + 0.0137) * (0.6180339887 + 0.7861513778j)).real

        own = along(self._x + 1j * self._y).ravel()
        order = numpy.argsort(own)
        first, end = (numpy.searchsorted(own[order], along(points) + side * tolerance) for side in (-1.001, 1.001))
        found, nearest = numpy.full(len(points), -1), numpy.full(len(points), tolerance)
        # Models give all cells of left-out blocks one point.
        for nth in range(min(int((end - first).max()), 256)):
            at = order[(first + nth).clip(max=len(own) - 1)]
            away = numpy.where(first + nth < end, self.distance(points, numpy.unravel_index(at, self._x.shape)), numpy.inf)
            is_twice = (away == nearest) & (found != -1) & (len(self.dims) == 1)
            found, nearest = numpy.where(is_twice, -2, numpy.where(away < nearest, at, found)), numpy.fmin(away, nearest)
        return found

    def locate(self, points: Any, dims: Sequence[str]) -> Optional[Tuple[List[str], List[Any]]]:
        """For each axis of `points`: the field's axis, and the indices on it. None if position decides, on the axes `dims`."""
        numpy = _numpy()
        sample = numpy.ix_(*(numpy.unique(numpy.linspace(0, n - 1, 32 if points.ndim == 2 else n).astype(int)) for n in points.shape))
        known = points[sample]
        tolerance = _POINT_TOLERANCE * (360 if self._is_degrees else float(abs(known[abs(known) < 1e15]).max(initial=1)))

        def distances(names: Sequence[str], indices: Sequence[Any]) -> Any:
            keys = numpy.broadcast_arrays(*(indices[names.index(dim)][sample[names.index(dim)]] for dim in self.dims))
            return self.distance(known, keys)[(numpy.min(keys, axis=0) >= 0) & (abs(known) < 1e15)]

        sizes, away = dict(zip(self.dims, self._x.shape)), numpy.zeros(0)
        if tuple(sizes.get(dim) for dim in dims) == points.shape:
            away = distances(dims, [numpy.arange(n) for n in points.shape])
            if not (away > tolerance).any():
                return None
        if points.ndim == 1:
            steps = [numpy.nanmedian(abs(self._wrapped(known - known[len(known) // 2]))) / len(known) ** 0.5]
        else:
            steps = [numpy.nanmedian(abs(self._wrapped(numpy.diff(points, axis=at)))) for at in (0, 1) if points.shape[at] > 1]
        is_near = len(away) and numpy.nanmedian(away) <= max([tolerance, *steps]) * (1 if points.ndim == 2 else _LABEL_TOLERANCE)
        best, most = None, 0
        # The second try is for rounded coordinates, of which some may be exact.
        for within in [tolerance, _LABEL_TOLERANCE * min(steps, default=0)][:1 if is_near else 2]:
            located = self._locate_list(points, within) if points.ndim == 1 else self._locate_grid(points, sample, within)
            matches = numpy.zeros(0, bool) if located is None else distances(*located) <= within
            # Rounded points in their places may have a few exact ones.
            if is_near and 2 * matches.sum() < known.size:
                break
            if 2 * matches.sum() > len(matches) and matches.sum() > max(most, (away <= within).sum() * (points.ndim - 1)):
                best, most = located, matches.sum()
            if best is not None and (points.ndim == 1 or most == known.size):
                break
        if best is not None:
            return best
        if len(away) and not is_near:
            raise InvalidError(f"the field's points on {', '.join(self.dims)} are not the domain's: give its .values to pair cells by position")
        return None

    def _locate_list(self, points: Any, tolerance: float) -> Optional[Tuple[List[str], List[Any]]]:
        found = self._search(points, tolerance)
        if (found == -2).any():
            raise InvalidError(f"{self.dims[0]} has another order than the domain, and a point twice: give both files labels")
        # A few points in common are chance.
        return (self.dims, [found]) if 2 * (found >= 0).sum() > min(len(found), self._x.size) else None

    def _locate_grid(self, points: Any, sample: Any, tolerance: float) -> Optional[Tuple[List[str], List[Any]]]:
        """Each row is where most of some of its points are, and so is each column."""
        numpy, lines = _numpy(), [points[:, sample[1].ravel()], points[sample[0].ravel()].T]
        flat = numpy.split(self._search(numpy.concatenate([it.ravel() for it in lines]), tolerance), [lines[0].size])
        best, most = None, 0
        for order in ((0, 1), (1, 0)):
            indices, votes = [], 0
            for axis, found, of in zip(order, flat, lines):
                at = numpy.where(found < 0, -1, numpy.unravel_index(found.clip(0), self._x.shape)[axis]).reshape(of.shape)
                counts = ((at[:, :, None] == at[:, None, :]) & (at[:, None, :] >= 0)).sum(axis=2)
                indices.append(at[numpy.arange(len(at)), counts.argmax(axis=1)])
                votes += counts.max(axis=1).sum()
            if votes > most:
                best, most = (order, indices), votes
        if best is None:
            return None
        # An ocean grid repeats columns and rows at its edges, with other values. The one in line with the rest is meant.
        order, indices = best
        for at, (own, of) in enumerate(zip(indices, lines)):
            across, known = indices[1 - at][sample[1 - at].ravel()], numpy.flatnonzero(own >= 0)
            step = -1 if len(known) > 1 and numpy.median(numpy.diff(own[known])) < 0 else 1
            offsets, counts = numpy.unique(own[known] - step * known, return_counts=True)
            in_line = offsets[counts.argmax()] + step * numpy.arange(len(own)) if len(known) else own
            in_line = numpy.where((in_line >= 0) & (in_line < self._x.shape[order[at]]), in_line, own)
            keys = [[it[:, None], across][::1 if order[at] == 0 else -1] for it in (in_line, own)]
            matches, present = ((self.distance(of, it) <= tolerance).sum(axis=1) for it in keys)
            indices[at] = numpy.where((matches >= present) & (matches > 0), in_line, own)
        return [self.dims[axis] for axis in order], indices

    def locate_domain(self, dims: Sequence[str]) -> Optional[Tuple[List[str], List[Any]]]:
        """Locates all cells of the domain, once for the fields of one grid."""
        key = (*dims, *self.dims, self._x.shape, *(zlib.crc32(_numpy().ascontiguousarray(it)) for it in (self._x, self._y)))
        if key not in _located_grids:
            _located_grids[key] = self.locate(_domain_points(), dims)
        return _located_grids[key]


_located_grids: Dict[Any, Optional[Tuple[List[str], List[Any]]]] = {}


def _take_by_points(field: Any, with_halo: bool) -> Any:
    """This subtask's cells of a field on the domain, or without halo of a result; None if points do not decide."""
    points = _FieldPoints.of(field)
    if points is None:
        return None
    names, here = [str(dim) for dim in field.sizes], _positions(with_halo)
    paired = _pair_axes(_domain_axes(), _field_axes(field))
    dims = [names[at] for at in paired] if paired else [dim for dim in field.dims if dim in points.dims]
    if with_halo:
        located = points.locate_domain(dims)
    else:
        wide = _positions(with_halo=True)
        has_halo = sorted(field.sizes[dim] for dim in points.dims) == sorted(map(len, wide))
        located = points.locate(_domain_points()[_numpy().ix_(*(wide if has_halo else here))], dims)
        # On a periodic axis the halo may repeat cells.
        before = [0] if len(here) == 1 else [int(it[0]) - at for it, at in zip(here, (halo().y0, halo().x0))]
        here = [_numpy().arange(len(it)) + has_halo * at for it, at in zip(here, before)]
    if located is None:
        return None
    _remember_cut(located[0])
    part = _take(field, [names.index(dim) for dim in located[0]], [found[it] for found, it in zip(located[1], here)])
    if not with_halo:
        return part
    return _across_seams(part, [_Axis(dim, len(found)) for dim, found in zip(*located)])


def _is_time(field: Any, dim: Any) -> bool:
    return "time" in str(dim).lower() or dim in field.coords and (field[dim].dtype.kind == "M" or hasattr(field[dim].values.flat[0], "calendar"))


def _counts_other_cells(dim: Any) -> bool:
    """Whether an axis counts the nodes of a mesh, for example, and the domain its faces."""
    axes = _domain_axes()
    ours, theirs = ({to for word, to in _MESH_LOCATIONS.items() if word in str(it).lower()} for it in (axes[-1].name, dim))
    return len(axes) == 1 and bool(ours and theirs) and not ours & theirs


def _cut_by_labels(field: Any) -> Any:
    """None if the field's labels do not tell where its cells are."""
    by_points = _take_by_points(field, with_halo=True)
    if by_points is not None:
        return by_points
    wanted, own = _domain_axes(), _field_axes(field)
    paired = _pair_axes(wanted, own)
    if paired is None:
        return None
    positions = _positions(with_halo=True)
    found = [_align(axis, own[at], len(wanted) == 1)[it] for axis, at, it in zip(wanted, paired, positions)]
    part = _take(field, paired, found)
    whole_axes = []
    for axis, at, here in zip(wanted, paired, positions):
        name = own[at].name
        whole_axes.append(own[at] if axis.labels is None else axis._replace(name=name))
        if name in getattr(field, "coords", {}) and axis.labels is not None:
            # With the domain's labels, all fields that were cut align with each other.
            labels = _comparable(axis, own[at])[here]
            if not _numpy().array_equal(part[name].values, labels):
                part = part.assign_coords({name: (name, labels, part[name].attrs)})
    return _across_seams(part, whole_axes)


def _result_by_labels(field: Any) -> Any:
    """An object of xarray with the block's cells on its last axes; None if its labels do not tell where they are."""
    by_points = _take_by_points(field, with_halo=False)
    if by_points is not None:
        return by_points
    numpy, wanted, own = _numpy(), _domain_axes(), _field_axes(field)
    paired = _pair_axes(wanted, own)
    if paired is None or all(wanted[nth].labels is None or own[at].labels is None for nth, at in enumerate(paired)):
        names = [axis.name for axis in own]
        known = [it for it in _cut_names if set(it) <= set(names)] if paired is None else [[names[at] for at in paired]]
        return field.transpose(..., *known[-1]) if known else None
    found = []
    spans = _halo_ranges() if len(wanted) == 2 else _positions(with_halo=True)
    for axis, at, here, wide in zip(wanted, paired, _positions(with_halo=False), spans):
        if axis.labels is None or own[at].labels is None:
            if own[at].length not in (len(here), len(wide)):
                raise InvalidError(f"{own[at].name} has {own[at].length} cells and no coordinates, the block has {len(here)}")
        else:
            whole = axis._replace(labels=_comparable(axis, own[at]))
            continued = _halo_labels(whole, wide)
            in_order = (continued, whole.labels[wide % axis.length], whole.labels[here])
            if not any(numpy.array_equal(it, own[at].labels) for it in in_order):
                halo_axis = axis._replace(labels=_halo_labels(axis, wide), length=len(wide))
                if all((_locate(own[at], it) < 0).any() for it in (axis, halo_axis)):
                    raise _mismatch(axis, own[at], "keep the coordinates that dcspool.cut() gives")
                found.append(_locate(axis, own[at])[here])
                continue
        inner, outer = block(), halo()
        assert inner is not None
        before = inner.x0 - outer.x0 if axis is wanted[-1] else inner.y0 - outer.y0
        found.append(numpy.arange(len(here)) + (before if own[at].length > len(here) else 0))
    return _take(field, paired, found)


def _by_cell(name: str, field: Any) -> Tuple[Any, List[str]]:
    """The values with a first axis for the effective cells, and the names of their other axes."""
    numpy, own, wide = _numpy(), block(), halo()
    assert own is not None
    aligned = _result_by_labels(field) if _is_xarray(field) else None
    field = field if aligned is None else aligned
    values = numpy.asanyarray(field.values if _is_xarray(field) else field)
    dims = [str(dim) for dim in field.dims] if _is_xarray(field) else [""] * values.ndim
    if aligned is None and len(dims) > 1 and dims[-2].lower() in _DIRECTIONS["x"] and dims[-1].lower() in _DIRECTIONS["y"]:
        values = values.swapaxes(-1, -2)
    if values.shape[-2:] == (wide.height, wide.width):
        top, left = own.y0 - wide.y0, own.x0 - wide.x0
        values = values[..., top:top + own.height, left:left + own.width]
    if values.shape[-2:] == (own.height, own.width) and (aligned is None or len(_domain_axes()) == 2):
        cells = numpy.moveaxis(values.reshape(*values.shape[:-2], -1), -1, 0)
        return cells[numpy.frombuffer(mask(), dtype=bool)], dims[:-2]
    count = effective()
    fitting = [at for at, length in enumerate(values.shape) if length in (count, count + len(halo_indices()))]
    fitting = [at for at in fitting if not _counts_other_cells(dims[at])]
    if not fitting or len(dims) > 1 and (own.height > 1 or aligned is not None) and fitting[-1] != len(dims) - 1:
        raise InvalidError(
            f"{name} has the shape {values.shape}: its last axes must be the block's rows and columns, "
            f"{(own.height, own.width)}, or its {count} effective cells; dcspool.cut(a) gives that part of a whole field"
        )
    named = [at for at in fitting if aligned is None and any(word in dims[at].lower() for word in ("cell", "face", "node"))]
    at = (named or fitting)[-1]
    return numpy.moveaxis(values, at, 0)[:count], dims[:at] + dims[at + 1:]


class _Description:
    """Variables with their description, as docs/formats/spool-format.md has it."""

    def __init__(self) -> None:
        self.variables: List[Dict[str, Any]] = []
        self.axes: Dict[str, Dict[str, Any]] = {}
        self.constants: Dict[str, Dict[str, Any]] = {}
        self.dropped: List[str] = []
        self.columns: List[Any] = []
        self.cell_names: Set[str] = set()

    def add_variable(self, name: Optional[str], field: Any, stem: str, unit: Optional[str]) -> None:
        values, dims = _by_cell(name or "the result", field)
        values, attributes = _encoded(values)
        values, missing = _filled(self._still_packed(field, values, attributes))
        dims = [dim or (f"{stem}_{at + 1}" if at else stem) for at, dim in enumerate(dims)]
        self._add_axes(field, dims, values.shape[1:])
        attributes = {**_attributes(field, self.dropped), **attributes, **({} if unit is None else {"units": unit})}
        if _is_xarray(field):
            self.cell_names.update({str(dim) for dim in field.dims} - set(dims))
            kept = [key for key, it in getattr(field, "coords", {}).items() if key not in dims and self.add_constant(str(key), it)]
            attributes.update({"coordinates": " ".join(map(str, kept))} if kept else {})
        values = values.reshape(len(values), -1)
        kind = {"type": "u1", "text_bytes": values.itemsize} if values.dtype.kind == "S" else {"type": _dtype_of(memoryview(values))}
        self.variables.append({"name": name, **kind, "axes": dims, "missing": missing, "attributes": attributes})
        self.columns.append(values.view("u1"))

    def _still_packed(self, field: Any, values: Any, attributes: Dict[str, Any]) -> Any:
        """Masks the missing values of data that xarray has not decoded, and keeps the scale of integers."""
        numpy, given = _numpy(), getattr(field, "attrs", {})
        for name, neutral in (("scale_factor", 1), ("add_offset", 0)):
            if numpy.any(given.get(name, neutral) != neutral):
                if values.dtype.kind in "iu":
                    attributes[name] = [float(numpy.ravel(given[name])[0])]
                else:
                    self.dropped.append(f"the attribute {name} of floats")
        markers = [it for name in ("_FillValue", "missing_value") for it in numpy.ravel(given.get(name, []))]
        if not markers or values.dtype.kind not in "iuf":
            return values
        typed = numpy.array(markers).astype(values.dtype) if values.dtype.kind == "f" else markers
        return numpy.ma.masked_where(numpy.isin(values, typed), values)

    def _add_axes(self, of: Any, dims: Sequence[str], lengths: Sequence[int]) -> None:
        for dim, length in zip(dims, lengths):
            is_new, axis = dim not in self.axes, self.axes.setdefault(dim, {"name": dim, "length": length})
            if axis["length"] != length:
                raise InvalidError(f"the axis {dim} has two lengths")
            if is_new and dim in getattr(of, "coords", {}) and self.add_constant(dim, of.coords[dim]):
                if None not in self.constants[dim].get("values", [None]):
                    axis.update(self.constants.pop(dim))

    def add_constant(self, name: str, of: Any) -> bool:
        """Adds a variable that is the same for all cells. Of others the file has what the domain has."""
        numpy, dims = _numpy(), [str(dim) for dim in of.dims]
        has_labels = all(axis.labels is not None for axis in _domain_axes())
        if self.cell_names & set(dims) or {"crs_wkt", "spatial_ref", "grid_mapping_name"} & set(of.attrs):
            is_domains = has_labels and dims == [name] or not dims and any(axis.name for axis in _domain_axes())
            self.dropped.extend([] if is_domains else [name])
            return False
        try:
            values, attributes = _encoded(of.values)
        except InvalidError:
            self.dropped.append(name)
            return False
        if dims == [name] and (of.dtype.kind == "M" or "calendar" in attributes) and not of.isnull().any():
            # Days or hours where they do, as other programs expect of a time axis.
            encode = importlib.import_module("xarray.coding.times").encode_cf_datetime
            values, attributes["units"], attributes["calendar"] = encode(of.values)
        self._add_axes(of, dims, values.shape)
        axis = self.axes[dims[0]].get("attributes", {}) if dims else {}
        if len(dims) == 2 and dims[0] in of.coords and of.coords[dims[0]].attrs.get("bounds") == name and axis:
            axis["bounds"] = name
            if "calendar" in axis:
                encode = importlib.import_module("xarray.coding.times").encode_cf_datetime
                values, attributes["units"], attributes["calendar"] = encode(of.values, axis["units"], axis["calendar"])
        if values.dtype.kind == "S":
            content = {"texts": [it.decode(errors="replace") for it in values.ravel().tolist()]}
        else:
            content = {"values": numpy.ma.masked_invalid(values.astype("f8").ravel()).tolist()}
            self.dropped.extend([f"the infinite values of {name}"] if numpy.isinf(values).any() else [])
        attributes = {**_attributes(of, self.dropped), **attributes}
        self.constants[name] = {"name": name, "axes": dims, **content, "attributes": attributes}
        return True

    def encode(self, attributes: Dict[str, Any]) -> bytes:
        parts = {"variables": self.variables, "axes": list(self.axes.values()), "constants": list(self.constants.values())}
        text = json.dumps({"layout": "effective", **parts, "attributes": attributes, "dropped": sorted(set(self.dropped))})
        columns = _numpy().hstack(self.columns) if self.columns else b""
        return b"".join((_DESCRIBED, len(text).to_bytes(4, "little"), text.encode(), columns))


def _described(fields: Mapping[Any, Any], units: Units) -> bytes:
    named = {None if name is None else str(name): field for name, field in fields.items()}
    unknown = set(units) - set(named) if isinstance(units, Mapping) else set()
    if unknown:
        raise InvalidError(f"there are units for {', '.join(sorted(unknown))}, and no such variable")
    description, later = _Description(), {}
    for name, field in named.items():
        unit = units.get(name or "") if isinstance(units, Mapping) else units
        # Variables of xarray that lack the cells' axes are known once another has shown which those are.
        if _is_xarray(field) and len(named) > 1 and not _has_cells(field, named.values()):
            later[name or ""] = field
        else:
            description.add_variable(name, field, f"{name}_value" if len(named) > 1 else "value", unit)
    for key, field in later.items():
        description.add_constant(key, field)
    return description.encode(_attributes(fields, description.dropped))


def _has_cells(field: Any, others: Iterable[Any]) -> bool:
    """Whether a variable of xarray is a field. Where names do not tell, any with an axis is."""
    wanted = _domain_axes()

    def is_named(it: Any) -> bool:
        return _pair_axes(wanted, _field_axes(it)) is not None or any(set(names) <= set(it.dims) for names in _cut_names)

    if is_named(field) or not field.ndim:
        return bool(field.ndim)
    named = {dim for it in others if _is_xarray(it) and is_named(it) for dim in it.dims}
    may_list_cells = field.dims[-1] not in named and (field.ndim == 1 or "cell" in str(field.dims[-1]).lower())
    return not _counts_other_cells(field.dims[-1]) and (not named or may_list_cells and field.shape[-1] == effective())


def _fields(data: Any, layout: Optional[str], values_per_cell: int, units: Units) -> Optional[Mapping[Any, Any]]:
    """The variables of a result that needs a description."""
    if isinstance(data, Mapping):
        if block() is None:
            raise InvalidError("variables with names are for a job with --domain and --merge grid:FILE.nc")
        return data
    is_plain = layout is None and values_per_cell == 1
    has_no_buffer = getattr(getattr(data, "dtype", None), "kind", "") in tuple("MmOSUT")
    if (units is not None or is_plain and (_is_xarray(data) or has_no_buffer)) and os.environ.get("DC_MERGE") == "grid":
        return {getattr(data, "name", None): data}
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
    if _is_xarray(data) and layout == "block" and values_per_cell == 1 and block() is not None:
        aligned = _result_by_labels(data)
        data = data if aligned is None else aligned
    data = data.values if _is_xarray(data) else data
    if isinstance(data, getattr(sys.modules.get("numpy"), "ndarray", ())):
        if data.ndim and os.environ.get("DC_DOMAIN_SELECTION") == "dc_cost" and layout != "bytes":
            count, around = effective(), len(halo_indices())
            data = data[:count] if around and len(data) == count + around else data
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
    return int(_lib().dc_subtasks())


def select(index: int) -> None:
    """Makes the calls that follow mean one of this rank's subtasks, from 0 to subtasks() - 1; without it the first."""
    if not 0 <= index < 1 << 32:
        raise InvalidError(f"this rank has no subtask of index {index}")
    _checked(_lib().dc_select(index))


def subtask() -> int:
    """This subtask's number, from 0."""
    _environment()
    return int(_lib().dc_subtask())


def rank() -> int:
    """The rank that runs this subtask, from 0."""
    _environment()
    return int(_lib().dc_rank())


def attempt() -> int:
    """This subtask's attempt, from 1."""
    _environment()
    return int(_lib().dc_attempt())


def cells() -> int:
    """This subtask's cost in effective cells; 0 where nothing is known."""
    _environment()
    return int(_lib().dc_cells())


def _environment() -> None:
    """The exception for an environment that cannot be used, which functions that return numbers cannot report."""
    _checked(_lib().dc_grid(None, None))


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
    _domain_axes.cache_clear()
    _domain_points.cache_clear()
    _located_grids.clear()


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


def halo_indices() -> "array.array[int]":
    """The numbers of the cells of --halo around this subtask's part of a mesh, the nearest ring first."""
    out = array.array("q", bytes(8 * _checked(_lib().dc_halo_indices(None, 0))))
    _checked(_lib().dc_halo_indices(out.buffer_info()[0], len(out)))
    return out


def cut(field: Any) -> Any:
    """This subtask's part of a field on the whole domain, with its halo: of numpy, netCDF4 or xarray.

    Names and coordinates decide where the cells are, and those become the last axes. Without them rows and columns are the
    last axes, and of a mesh the effective cells and then the halo's are taken on the axis that has all cells.
    """
    wide, whole = halo(), grid()
    assert whole is not None
    if _is_xarray(field) or hasattr(field, "dimensions"):
        part = _cut_by_labels(field)
        if part is not None:
            return part
    if hasattr(field, "data_vars"):
        sizes = [whole.ny, whole.nx] if whole.ny > 1 else [whole.nx]
        fitting = [it for it in field.data_vars.values() if list(it.shape[-len(sizes):]) == sizes]
        fitting = [it for it in fitting if not _counts_other_cells(it.dims[-1])]
        if not fitting:
            raise InvalidError(f"no variable is on the domain, of {whole.ny} rows and {whole.nx} columns")
        names = fitting[0].dims[-len(sizes):]
        _remember_cut(names)
        return _cut_by_position(field, [list(field.sizes).index(name) for name in names])
    shape = tuple(field.shape)
    if shape[-2:] == (whole.ny, whole.nx) and whole.ny > 1:
        _remember_cut(getattr(field, "dims", ())[-2:])
        if _is_xarray(field):
            return _cut_by_position(field, [field.ndim - 2, field.ndim - 1])
        rows, columns = _wrapped(wide.y0, wide.y1, whole.ny), _wrapped(wide.x0, wide.x1, whole.nx)
        # numpy would pair two lists.
        if isinstance(rows, slice) or isinstance(columns, slice):
            return field[..., rows, columns]
        return field[..., rows, :][..., columns]
    if whole.ny == 1 and whole.nx in shape:
        fitting = [at for at, length in enumerate(shape) if length == whole.nx]
        if _is_xarray(field):
            fitting = [at for at in fitting if not _is_time(field, field.dims[at])] or fitting
        if len(fitting) > 1 and whole.nx > 1:
            raise InvalidError(f"several axes of the shape {shape} may be the domain's cells: index the right one with dcspool.indices()")
        at = fitting[-1]
        dims = getattr(field, "dims", getattr(field, "dimensions", ()))[at:at + 1]
        if any(map(_counts_other_cells, dims)):
            raise InvalidError(f"the field lies on {dims[0]}, and the domain on {_domain_axes()[0].name}")
        _remember_cut(dims)
        return field[(*(slice(None),) * at, (indices() + halo_indices()).tolist())]
    by_direction = _pair_axes([_Axis("", 0, "y"), _Axis("", 0, "x")], _field_axes(field))
    if by_direction is not None and [shape[at] for at in by_direction] == [whole.ny, whole.nx]:
        _remember_cut([field.dims[at] for at in by_direction] if _is_xarray(field) else ())
        return _cut_by_position(field, by_direction)
    raise InvalidError(f"a field of the shape {shape} is not on the domain, of {whole.ny} rows and {whole.nx} columns")


def _cut_by_position(field: Any, paired: Sequence[int]) -> Any:
    axes = _field_axes(field)
    part = _take(field, paired, _positions(with_halo=True)[-len(paired):])
    return _across_seams(part, [axes[at] for at in paired])


def _remember_cut(dims: Sequence[Any]) -> None:
    """Lets result() take the same axes for those of the cells."""
    names = [str(dim) for dim in dims]
    _cut_names.extend([names] if names and names not in _cut_names else [])


def _wrapped(begin: int, end: int, length: int) -> Union[slice, List[int]]:
    return slice(begin, end) if 0 <= begin and end <= length else [at % length for at in range(begin, end)]
