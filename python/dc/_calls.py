"""A call on its way to a worker, and the interface that an executor has to the caller's loop or to a task's scope."""

from __future__ import annotations

import abc
import pickle
import weakref
from concurrent.futures import CancelledError, Future, InvalidStateError
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Any, Callable, Dict, List, Mapping, Optional, Sequence, Set, Tuple

from . import _future, _pack, _unpack
from ._frames import CALL, OUTCOME, PIECE, VALUE
from ._pack import Blob, Packed

if TYPE_CHECKING:
    from ._context import Context
    from ._scopes import CallScope

# What a call does to an actor.
CREATE, METHOD, STOP = "create", "method", "stop"
# A call fails when its worker has died so often.
DEATHS = 3


class WorkerDied(BrokenProcessPool):
    """A call was running each time that a worker died, three times. The executor stays usable."""


WorkerDied.__module__ = "dc"


class ActorCallerDied(WorkerDied):
    """The call has called an actor, which another attempt would do again."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker: its traceback there."""


def unpack_error(data: bytes) -> BaseException:
    packed, summary, text, node = pickle.loads(data)
    try:
        error: BaseException = _unpack.unpack(packed)
    except BaseException as reason:
        error = RuntimeError(f"{summary} (the exception itself could not be unpickled: {reason})")
    if text:
        error.__cause__ = RemoteTraceback(f'on {node}\n"""\n{text}"""')
    if text and isinstance(error, ModuleNotFoundError) and " (on " not in str(error):
        error.msg = f"{error.msg} (on {node})"
        error.args = (error.msg,)
    return error


def error_of(future: Future[Any]) -> Optional[BaseException]:
    """For a future that is done."""
    return CancelledError() if future.cancelled() else future.exception()


class Call:
    # These are for the caller's loop. What every call needs is set in `__init__`, since Python reads a class's defaults slowly.
    deadline = 0.0
    deaths_max = DEATHS
    # How often its node was lost, or its rank was stopped.
    losses = 0
    # The call that has submitted this one.
    parent: Optional[Call] = None
    # Of the present attempt, once that has submitted a call.
    scope: Optional[CallScope] = None
    # How many calls below this one are unfinished, and whether any has been for an actor.
    descendants = 0
    has_called_actor = False
    # Ctrl-C has ended a wait since this call was submitted, so later calls do not wait for it.
    is_interrupted = False

    def __init__(self, name: str, context: Optional[Context] = None) -> None:
        self.future = _future.Future()
        # Calls of one name are expected to take the same time.
        self.name = name
        self.context = context
        # These are empty while futures among the arguments are not done.
        self.data = b""
        self.blobs: Tuple[Blob, ...] = ()
        self.cost = 0.0
        self.time_limit: Optional[float] = None
        # The actor's id, and CREATE, METHOD or STOP.
        self.actor: Optional[Tuple[str, str]] = None
        self.begun = False
        self.weight = 0
        self.deaths = 0
        # This counts the calls above this one.
        self.depth = 0

    def begin(self) -> bool:
        """False if the call has ended. Otherwise `Future.cancel` can no longer end it."""
        if self.begun:
            return not self.future.done()
        self.begun = True
        return self.future.set_running_or_notify_cancel()

    def is_creation(self) -> bool:
        return self.actor is not None and self.actor[1] == CREATE

    def is_waiting(self) -> bool:
        """Whether this running call leaves its core to others."""
        return self.is_interrupted or self.scope is not None and self.scope.children > 0

    def is_abandoned(self) -> bool:
        """Whether nobody waits for this call, which is not answered."""
        return self.future.done()

    def finish(self, answer: bytes, large: Optional[IO[bytes]] = None) -> None:
        try:
            if answer[0] != VALUE and large is None:
                return self.fail(unpack_error(answer[OUTCOME.size :]))
            value = _unpack.unpack(answer[OUTCOME.size :]) if large is None else pickle.load(large)
        except BaseException as error:
            return self.fail(error)
        self.future.finish(value)

    def fail(self, error: BaseException) -> None:
        if self.begin():
            with suppress(InvalidStateError):
                self.future.set_exception(error)

    def cancel(self) -> bool:
        """False if the call has started."""
        return not self.begun and self.future.cancel() and not self.begin()

    def abort(self) -> None:
        """Cancels the call even if it has started."""
        self.future.abort()


class Backend(abc.ABC):
    """Takes calls. Futures are completed, and `soon` is served, by one thread."""

    # Names the executor in pickles.
    token: str
    # How many workers there are, and functions that are called when that number has grown.
    workers: int
    growing: Set[Callable[[], None]]
    # By the numbers of running chunks: functions that are called when a worker cuts one short. None in a task.
    cuts: Optional[Dict[int, Callable[[int], None]]] = None
    # Whether workers are replaced after a number of calls.
    counts_calls: bool
    # The variables with which workers start.
    environment: Mapping[str, str]
    arguments: List[str]

    def context(self) -> Optional[Context]:
        """For a call that is submitted at this moment. None in a task, whose own context is passed on."""
        return None

    @abc.abstractmethod
    def initializer(self) -> Any:
        """The function and arguments that workers have started with."""

    @abc.abstractmethod
    def sent_globals(self) -> List[str]:
        """The names of those that workers may have from earlier calls."""

    @abc.abstractmethod
    def abort(self, future: _future.Future) -> bool:
        """Cancels a call, and kills its worker if it runs. False if it has finished."""

    @abc.abstractmethod
    def pack(self, value: Any, futures: Optional[List[Future[Any]]] = None, limit: int = PIECE) -> Packed: ...

    @abc.abstractmethod
    def pack_function(self, function: Any) -> Packed: ...

    @abc.abstractmethod
    def soon(self, work: Any, new: bool = False) -> None:
        """Starts a call, or runs a function. `new` work is refused after a shutdown.

        A sequel of earlier work is taken until the backend has ended, and dropped after that.
        """

    @abc.abstractmethod
    def hold(self, change: int) -> None:
        """Counts work that a shutdown waits for and that is no call. Only from `soon`."""

    def defer(self, futures: Sequence[Future[Any]], then: Callable[[], None]) -> None:
        """Runs `then` when the futures are done. Only from `soon`."""
        missing = len(futures)

        def one_less() -> None:
            nonlocal missing
            missing -= 1
            if missing == 0:
                then()
                self.hold(-1)

        self.hold(1)
        for future in futures:
            # Through `soon`, so that a long chain of failures is a loop and no recursion.
            future.add_done_callback(lambda _: self.soon(one_less))

    def submit(self, call: Call, function: Packed, args: Sequence[Any], kwargs: Dict[str, Any], new: bool = True) -> None:
        """An error in packing goes to the call's future, or is raised for an actor's constructor."""
        head = CALL.pack(len(function[0])) + function[0]
        data = _pack.plain_arguments(args, kwargs)
        if data is not None:
            call.data = head + data
            if function[1]:
                call.blobs = function[1]
            self.soon(call, new)
            return
        futures: List[Future[Any]] = []
        try:
            data, blobs = self.pack((args, kwargs), futures)
        except Exception as error:
            if call.is_creation():
                raise
            self.refuse(call, error, new)
            return
        call.blobs = function[1] + blobs
        if futures:
            self.soon(_Deferred(self, call, head, data, futures).wait, new)
        else:
            call.data = head + data
            self.soon(call, new)

    def refuse(self, call: Call, error: BaseException, new: bool = True) -> None:
        self.soon(lambda: call.fail(error), new)

    @abc.abstractmethod
    def reserve(self, call: Call) -> None:
        """Learns of a call whose arguments are not there yet, so that an actor keeps its place. Only from `soon`."""

    @abc.abstractmethod
    def resume(self, call: Call, error: Optional[BaseException]) -> None:
        """Starts or fails a reserved call. Only from `soon`."""


class _Deferred:
    """A call with futures among its arguments."""

    def __init__(self, backend: Backend, call: Call, head: bytes, data: bytes, futures: List[Future[Any]]) -> None:
        self.backend, self.call, self.head, self.data, self.futures = backend, call, head, data, futures

    def wait(self) -> None:
        self.backend.reserve(self.call)
        self.backend.defer(self.futures, self.resume)

    def resume(self) -> None:
        error = next((error for error in map(error_of, self.futures) if error is not None), None)
        if error is None:
            try:
                data, blobs = self.backend.pack(self)
                self.call.data = self.head + data
                self.call.blobs += blobs
            except Exception as failure:
                error = failure
        self.backend.resume(self.call, error)

    def __reduce__(self) -> Any:
        return _unpack.with_results, (self.data, [future.result() for future in self.futures])


# The executors that this process has made, by their tokens.
hubs: weakref.WeakValueDictionary[str, Backend] = weakref.WeakValueDictionary()
