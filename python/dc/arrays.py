"""The named arrays of an MPI kernel, with mpi4py and numpy. dcarrays(3) says what each call does."""

from __future__ import annotations

import ctypes
import functools
import importlib
import os
import struct
import sys
import traceback
from typing import Any, Callable

import dcspool

_PERIODIC_FLAGS = {"": 0, "x": 1, "y": 2, "xy": 3}
_SEVERAL_BLOCKS_FLAG = 4
_MESSAGE = struct.Struct("Piiii")
_START = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int, ctypes.c_void_p)
_WAIT = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.c_void_p)
_COMBINE = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int)

_library = dcspool._lib()
_library.dc_state.restype = ctypes.c_uint64
# The library has pointers into these objects, by subtask and name.
_named: dict[tuple[int | None, str], Any] = {}


class _LentFunctions(ctypes.Structure):
    _fields_ = (("rank", ctypes.c_int), ("size", ctypes.c_int), ("start", _START), ("wait", _WAIT), ("combine", _COMBINE))


def _exit_on_error(function: Callable[..., None]) -> Callable[..., None]:
    """ctypes would drop an exception, and the kernel would go on without its messages."""

    def guarded(*arguments: int) -> None:
        try:
            function(*arguments)
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    return guarded


class _Messenger:
    """Sends the library's messages on a communicator of their own."""

    def __init__(self, comm: Any) -> None:
        self._mpi: Any = importlib.import_module("mpi4py.MPI")
        self._comm = comm.Dup()
        self._requests: dict[int, list[Any]] = {}
        self._calls = functools.lru_cache(maxsize=64)(self._decode)

    def _buffer(self, address: int, length: int) -> tuple[Any, Any]:
        return (ctypes.c_char * length).from_address(address), self._mpi.BYTE

    def _decode(self, messages: bytes) -> list[tuple[Any, Any, int]]:
        calls = []
        for address, length, rank, is_send, _ in _MESSAGE.iter_unpack(messages):
            calls.append((self._comm.Isend if is_send else self._comm.Irecv, self._buffer(address, length), rank))
        return calls

    def start(self, messages: int, count: int, requests: int) -> None:
        calls = self._calls(ctypes.string_at(messages, count * _MESSAGE.size))
        self._requests[requests] = [call(buffer, rank) for call, buffer, rank in calls]

    def wait(self, _count: int, requests: int) -> None:
        self._mpi.Request.Waitall(self._requests.pop(requests))

    def combine(self, address: int, length: int) -> None:
        self._comm.Allreduce(self._mpi.IN_PLACE, self._buffer(address, length), self._mpi.BOR)


def _abort_after_exceptions() -> None:
    """A rank with an exception would wait in MPI_Finalize, and the others for its halos."""
    earlier = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, trace: Any) -> None:
        importlib.import_module("mpi4py.run").set_abort_status(1)
        earlier(kind, error, trace)

    sys.excepthook = hook


def start(comm: Any, halo: int, periodic: str = "", several_blocks: bool = False) -> None:
    """Gives this rank its block, with a halo of so many cells."""
    if periodic not in _PERIODIC_FLAGS:
        raise dcspool.InvalidError(f"periodic={periodic!r}: give 'x', 'y' or 'xy'")
    _abort_after_exceptions()
    messenger = _Messenger(comm)
    lent = _LentFunctions(
        comm.rank,
        comm.size,
        _START(_exit_on_error(messenger.start)),
        _WAIT(_exit_on_error(messenger.wait)),
        _COMBINE(_exit_on_error(messenger.combine)),
    )
    _named[None, ""] = lent
    flags = _PERIODIC_FLAGS[periodic] | (_SEVERAL_BLOCKS_FLAG if several_blocks else 0)
    sys.stdout.flush()
    _library.dc_start_with(ctypes.byref(lent), ctypes.c_int(halo), flags)


def shape() -> tuple[int, int]:
    """The rows and columns of the block with its halo. A mesh has one row."""
    lengths = (ctypes.c_uint64 * 2)()
    _library.dc_array_shape(lengths)
    return lengths[0], lengths[1]


def mask() -> Any:
    """An array of that shape, which is true where a cell is effective."""
    effective = dcspool._numpy().zeros(shape(), bool)
    _library.dc_array_mask(_pointer("the mask", effective), ctypes.c_uint64(effective.size))
    return effective


def _pointer(name: str, values: Any) -> ctypes.c_void_p:
    # A subclass may have more state than its values, as a masked array has.
    is_plain = type(values) is dcspool._numpy().ndarray and not values.dtype.hasobject
    if not (is_plain and values.flags.c_contiguous and values.flags.writeable):
        raise dcspool.InvalidError(f"{name} must be a writable numpy array in C order, as numpy.array makes it")
    return ctypes.c_void_p(values.ctypes.data)


def array(name: str, values: Any, values_per_cell: int = 1) -> None:
    """Names values[level, row, column, value]. Axes of length 1 may be absent."""
    pointer = _pointer(name, values)
    wanted = [length for length in (*shape(), values_per_cell) if length != 1]
    found = [length for length in values.shape if length != 1]
    if found[len(found) - len(wanted) :] != wanted:
        raise dcspool.InvalidError(f"{name} has the shape {values.shape}: give one that ends with {tuple(wanted)}")
    dtype = dcspool._DTYPES.get(values.dtype.str.lstrip("<|").replace("b1", "u1"))
    if dtype is None:
        raise dcspool.InvalidError(f"{name} has the type {values.dtype}: give a view of integers or floats")
    _library.dc_array(name.encode(), dtype, ctypes.c_uint32(values_per_cell), pointer, ctypes.c_uint64(values.size))
    _named[dcspool.subtask(), name] = values


def scalar(name: str, value: Any) -> None:
    """Names a numpy array of any shape that is the same in all ranks."""
    _library.dc_scalar(name.encode(), _pointer(name, value), ctypes.c_uint64(value.nbytes))
    _named[None, name] = value


def exchange(names: str) -> None:
    """Fills the halos of these arrays."""
    _library.dc_exchange(names.encode())


def exchange_begin(names: str) -> None:
    """Begins to fill the halos of these arrays."""
    _library.dc_exchange_begin(names.encode())


def exchange_end() -> None:
    """Completes the exchanges that have begun."""
    _library.dc_exchange_end()


def state(names: str) -> int:
    """Declares these arrays and scalars to be the whole state, and restores them. Returns its step, or 0."""
    sys.stdout.flush()
    return int(_library.dc_state(names.encode()))


def _step_number(number: int) -> ctypes.c_uint64:
    return ctypes.c_uint64(dcspool._count(number, "step"))


def snapshot(names: str, number: int) -> None:
    """Adds these arrays to the time axis of the result, at this step."""
    _library.dc_snapshot(names.encode(), _step_number(number))


def step(number: int, last: int) -> None:
    """Ends a step, and writes a checkpoint when one is due."""
    # A restart does not repeat what was printed before its checkpoint.
    sys.stdout.flush()
    _library.dc_step(_step_number(number), _step_number(last))


def finish(names: str = "") -> None:
    """Delivers the snapshots and these arrays as the result, and saves the state for --save-state."""
    sys.stdout.flush()
    _library.dc_finish(names.encode())
