"""The caller's loop: one thread that talks to dcrun, holds all state, and completes the futures."""

from __future__ import annotations

import atexit
import functools
import os
import select
import signal
import struct
import sys
import threading
import time
from collections import deque
from concurrent.futures import CancelledError, Future
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Deque, Dict, List, Optional, Sequence, Set

from . import _changes, _frames, _future, _job, _logs, _memmaps, _proxies, _unpack
from ._actors import Actors
from ._blobs import Blobs
from ._calls import DEATHS, Backend, Call, hubs, unpack_error
from ._context import Context
from ._dispatcher import Dispatcher
from ._elastic import RankLimit
from ._frames import CALL, GONE, NOTE, PIECE, RANKS, STARTED
from ._globals import Dependencies, Globals
from ._large import LargeResults
from ._output import TaskOutput
from ._pack import Packed
from ._scopes import Scopes
from ._settings import ModuleSettings
from ._workers import Workers

# Time limits and other timers are looked at this often, in seconds; and without work twenty times as seldom.
_TICK = 0.05
# An executor without workers says so after this many seconds, unless dcrun has said why.
_PATIENCE = 10

_running: Set[Hub] = set()
_is_exiting = False


class Hub(Backend):
    def __init__(
        self,
        workers: Optional[int],
        options: Sequence[str],
        initializer: Any,
        initargs: Sequence[Any],
        calls_max: Optional[int],
        idle_seconds: float,
    ) -> None:
        self.token = os.urandom(8).hex()
        self.workers = 0
        self.growing = set()
        self.cuts: Dict[int, Callable[[int], None]] = {}
        self.counts_calls = calls_max is not None

        # Shared with other threads. The lock is reentrant because finalizers take it.
        self._lock = threading.RLock()
        self._inbox: Deque[Any] = deque()
        self._is_woken = False
        self._is_closed = False
        self._broken: Optional[BaseException] = None
        self._has_size = threading.Event()
        # It is None while there is no loop. Packing the initializer may already release blobs.
        self._waker: Optional[int] = None

        self._outbox = _frames.Outbox()
        self._blobs = Blobs(self._outbox.tell, self.soon)
        self._output = TaskOutput(lambda error: self._break(BrokenProcessPool(f"cannot write the output of a task: {error}"), error))
        self._globals = Globals(self._blobs.store)
        self._settings = ModuleSettings(self._globals)
        self._initializer = Call("initializer", self._settings.add_to(_changes.watch(_on_interrupt)))
        if initializer is not None:
            function = self._globals.pack(initializer, shares=False)
            arguments = self._globals.pack((tuple(initargs), {}), shares=False)
            self._initializer.data = CALL.pack(len(function[0])) + function[0] + arguments[0]
            self._initializer.blobs = function[1] + arguments[1]

        self._workers = Workers(self._outbox, self._output.warn)
        large = LargeResults(self._outbox.tell)
        self._dispatcher = Dispatcher(self._workers, large, calls_max)
        self._actors = Actors(self._workers, large, self._blobs.find)
        self._scopes = Scopes(self._workers, self._blobs, self._start)
        self._limit = RankLimit(self._workers, idle_seconds)
        self._objects = _proxies.ObjectServer(lambda worker, *reply: self.soon(lambda: self._outbox.tell(worker, "reply", *reply)))
        self._gone_handlers = (self._blobs.on_gone, large.on_gone, self._output.on_gone, self._objects.on_gone)
        self._reserved: Set[Call] = set()
        self._held = 0
        self._is_cancelling = False
        self._terminate_at: Optional[float] = None
        self._give_up_at = 0.0
        self._complain_at: Optional[float] = time.monotonic() + _PATIENCE
        self._reader = _frames.Reader()
        files = _memmaps.FileServer(self._outbox.tell)
        self._notes: Dict[str, Callable[..., None]] = {
            name[3:]: getattr(part, name)
            for part in (self._blobs, self._scopes, self._actors, self._dispatcher, large, files, self._objects, self._output, self)
            for name in dir(type(part))
            if name.startswith("on_") and name != "on_gone"
        }

        self.environment = dict(os.environ)
        self.arguments = list(sys.argv)
        self._process = _job.start(workers, options)
        self._wakeups, self._waker = os.pipe()
        self._thread = threading.Thread(target=self._run, name="dc executor", daemon=True)
        hubs[self.token] = self
        _running.add(self)
        self._thread.start()

    # For any thread.

    def pack(self, value: Any, futures: Optional[List[Future[Any]]] = None, limit: int = PIECE) -> Packed:
        return self._globals.pack(value, futures, limit)

    def pack_function(self, function: Any) -> Packed:
        return self._globals.pack_function(function)

    def watch(self, names: List[str]) -> Dict[str, Dependencies]:
        return self._globals.watch(names)

    def context(self) -> Context:
        return self._settings.add_to(_changes.current())

    def initializer(self) -> Any:
        parts = _frames.split_call(self._initializer.data) if self._initializer.data else ()
        return [_unpack.without_definitions(part, lambda key: self._blobs.find([key])[0].data) for part in parts]

    def sent_globals(self) -> List[str]:
        return self._globals.names()

    def takes_calls(self) -> bool:
        return not self._is_closed and self._broken is None

    def expected_workers(self) -> int:
        self._has_size.wait()
        return max(self._workers.expected_ranks, 1)

    def abort(self, future: _future.Future) -> bool:
        is_aborted = future.abort()
        self.soon(self._workers.look_for_abandoned_calls)
        return is_aborted

    def interrupt(self, cell: Optional[int] = None) -> None:
        """After Ctrl-C. The calls of a notebook's cell are cancelled; without a cell all make way for later ones."""
        self.soon(self._dispatcher.interrupt if cell is None else functools.partial(self._abort_cell, cell))

    def soon(self, work: Any, new: bool = False) -> None:
        with self._lock:
            if new and (self._is_closed or self._broken):
                self._refuse()
            if self._waker is None:
                if isinstance(work, Call):
                    work.fail(self._broken or RuntimeError("the executor has been shut down"))
                return
            self._inbox.append(work)
            if not self._is_woken:
                self._is_woken = True
                os.write(self._waker, b"\0")

    def _refuse(self) -> None:
        if self._broken is not None:
            raise BrokenProcessPool(*self._broken.args) from self._broken.__cause__
        raise RuntimeError(f"cannot schedule new futures after {'interpreter ' if _is_exiting else ''}shutdown")

    def close(self, cancel: bool = False) -> None:
        with self._lock:
            self._is_closed = True
            self.soon(self._cancel if cancel else lambda: None)

    def stop(self, kills: bool = False) -> None:
        """Cancels pending calls, and ends running ones: by SIGTERM, or if it `kills` by SIGKILL."""
        self.close(cancel=True)
        self.soon(self._kill if kills else lambda: self._break(BrokenProcessPool("the executor was interrupted")))

    def join(self) -> None:
        if threading.current_thread() is self._thread:
            return
        try:
            self._thread.join()
        except KeyboardInterrupt:
            self.stop() if self._broken is None else self._process.send_signal(signal.SIGINT)
            raise

    def disown(self) -> None:
        """In a forked child, whose copy of the pipe would keep dcrun from seeing the end of its input."""
        self._lock = threading.RLock()
        self._broken = BrokenProcessPool("an executor cannot be used after a fork: make a new one")
        self._waker = None
        if self._process.stdin is not None:
            self._process.stdin.close()

    # The loop.

    def _run(self) -> None:
        try:
            self._loop()
        except BaseException as error:
            self._break(BrokenProcessPool(f"the executor's thread failed: {error!r}"), error)
        finally:
            for stream in (self._process.stdin, self._process.stdout, self._process.stderr):
                if stream is not None:
                    stream.close()
            status = self._process.wait()
            if status != 0 or not self._is_closed or self._is_busy():
                how = f"by signal {-status}" if status < 0 else f"with status {status}"
                words = self._output.last_words.strip().splitlines()[-3:]
                self._break(BrokenProcessPool("\n".join([f"dcrun has ended {how}", *words])))
            self._finish()

    def _finish(self) -> None:
        while True:
            self._take_inbox()
            with self._lock:
                if not self._inbox and self._waker is not None:
                    os.close(self._waker)
                    self._waker = None
                    break
        os.close(self._wakeups)
        self._globals.clear()
        self._blobs.clear()
        self._objects.close()
        self._has_size.set()
        _running.discard(self)

    def _loop(self) -> None:
        stdin, stdout, stderr = self._process.stdin, self._process.stdout, self._process.stderr
        assert stdin is not None and stdout is not None and stderr is not None
        reading = {stdout.fileno(): self._read_frames, stderr.fileno(): self._output.show_errors}
        unsent, tick_at = self._outbox.data, 0.0
        while reading:
            now = self._workers.now = time.monotonic()
            self._take_inbox()
            if now >= tick_at:
                self._tick(now)
                tick_at = now + _TICK
            if self._broken is None:
                self._workers.kill_for_abandoned_calls()
                self._actors.place()
                self._dispatcher.dispatch()
            if unsent and not stdin.closed:
                try:
                    del unsent[: os.write(stdin.fileno(), unsent)]
                except BlockingIOError:
                    pass
                except BrokenPipeError:
                    stdin.close()
            is_busy = self._is_busy()
            if self._is_closed and not unsent and not self._inbox and not is_busy:
                stdin.close()
            poll = select.poll()
            for file in (*reading, self._wakeups):
                poll.register(file, select.POLLIN)
            if unsent and not stdin.closed:
                poll.register(stdin, select.POLLOUT)
            for file, _ in poll.poll(_TICK * (1000 if is_busy or self._is_closed else 20_000)):
                if file == self._wakeups:
                    os.read(file, 16)
                    self._is_woken = False
                elif file in reading:
                    data = os.read(file, 1 << 16)
                    if data:
                        reading[file](data)
                    else:
                        del reading[file]

    def _tick(self, now: float) -> None:
        if self._terminate_at is not None and now > self._terminate_at:
            self._terminate_at = None
            self._process.terminate()
        if self._is_closed_down() and not self._workers.by_number:
            # The job cannot end if its scheduler is gone, and has nothing to lose.
            self._give_up_at = self._give_up_at or now + _PATIENCE
            if now > self._give_up_at:
                self._output.warn("the job has not ended, and is left: is its scheduler running?")
                self._process.kill()
        if self._broken is not None or self._is_closed_down():
            return
        self._workers.tick()
        self._dispatcher.tick()
        self._limit.tick(self._dispatcher.waiting_count(), self._actors.count(), bool(self.growing))
        failure = self._workers.initializer_failure()
        if failure is not None:
            self._break(BrokenProcessPool(f"the initializer failed: {failure!r}"), failure)
        if self._complain_at is not None and now > self._complain_at and self._is_busy():
            self._complain_at = None
            if not self._workers.ranks and not self._output.last_words:
                self._output.warn(f"no worker has started in {_PATIENCE} s: another executor or job step may hold the cores")

    def _is_busy(self) -> bool:
        if self._broken is not None:
            return self._held > 0
        return self._dispatcher.is_busy() or self._actors.is_busy() or self._scopes.is_busy() or self._held > 0

    def _take_inbox(self) -> None:
        for _ in range(len(self._inbox)):
            work = self._inbox.popleft()
            if not isinstance(work, Call):
                work()
            elif work.actor is None and not self._is_cancelling and self._broken is None:
                self._dispatcher.add(work)
            else:
                self._start(work)

    def _start(self, call: Call) -> None:
        if self._is_cancelling and call.cancel():
            return
        if self._broken is not None:
            call.fail(self._broken)
        elif call.actor is not None:
            self._actors.add(call)
        else:
            self._dispatcher.add(call)

    def hold(self, change: int) -> None:
        self._held += change

    def reserve(self, call: Call) -> None:
        if call.actor is None:
            self._reserved.add(call)
        else:
            self._start(call)

    def resume(self, call: Call, error: Optional[BaseException]) -> None:
        if call.actor is not None:
            self._actors.resume(call, error)
        elif call in self._reserved:
            self._reserved.remove(call)
            if error is None:
                self._start(call)
            elif isinstance(error, CancelledError):
                call.cancel()
            else:
                call.fail(error)

    def _cancel(self) -> None:
        self._is_cancelling = True
        self._dispatcher.cancel()
        self._actors.cancel()
        while self._reserved:
            self._reserved.pop().cancel()

    def _abort_cell(self, cell: int) -> None:
        for call in (*self._dispatcher.calls(), *self._actors.calls(), *self._reserved):
            if call.context is not None and call.context.cell == cell and not call.is_creation():
                call.abort()
        self._workers.look_for_abandoned_calls()
        self._dispatcher.interrupt()

    def _kill(self) -> None:
        for worker in self._workers.by_number.values():
            self._workers.kill(worker)
        # dcrun passes the signals on before it stops the job.
        self._terminate_at = time.monotonic() + 1
        self._break(BrokenProcessPool("the executor's workers were killed"))

    def _break(self, error: BaseException, cause: Optional[BaseException] = None) -> None:
        if self._broken is not None:
            return
        error.__cause__ = cause
        with self._lock:
            self._broken = error
        if self._terminate_at is None:
            self._process.terminate()
        reserved, self._reserved = self._reserved, set()
        for call in (*self._dispatcher.calls(), *self._actors.calls(), *reserved):
            call.fail(error)

    def _is_closed_down(self) -> bool:
        return self._process.stdin is None or self._process.stdin.closed

    # Frames from dcrun.

    def _read_frames(self, data: bytes) -> None:
        self._workers.now = time.monotonic()
        for kind, number, body in self._reader.frames(data):
            if kind == NOTE:
                note = self._reader.note(number, body)
                if note is not None and (note[0] in ("print", "log") or self._broken is None and number in self._workers.by_number):
                    self._notes[note[0]](number, *note[1:])
            elif self._broken is not None:
                continue
            elif kind == STARTED:
                rank, is_extra = struct.unpack_from("<I?", body)
                self._workers.add(number, (body[6:].decode(errors="replace"), rank), is_extra)
            elif kind == GONE:
                self._on_gone(number, body.decode(errors="replace"))
            elif kind == RANKS:
                self._limit.begin(number, int.from_bytes(body, "little"))
                self._has_size.set()

    def _on_gone(self, number: int, why: str) -> None:
        worker = self._workers.remove(number, why)
        if worker.failed_starts >= DEATHS and not self._is_closed_down():
            return self._break(BrokenProcessPool(f"a worker died {DEATHS} times in the initializer: {why}"))
        self.workers = self._workers.ready_count()
        self._reader.forget(number)
        for handler in self._gone_handlers:
            handler(number)
        self._scopes.on_gone(worker)
        (self._dispatcher.on_gone if worker.actor is None else self._actors.on_gone)(worker, why)

    # Notes of workers.

    def on_hello(self, number: int, request: int, greeting: bytes) -> None:
        worker = self._workers.by_number[number]
        worker.reloads = _changes.reloads()
        self._outbox.send(NOTE, number, greeting)
        package = getattr(sys.modules["__main__"], "__package__", None)
        facts = self.token, worker.rank.node, self._workers.expected_ranks, self.counts_calls, self.arguments, package
        context: Any = self._initializer.context
        self._outbox.tell(number, "reply", request, (*facts, context._replace(path=_job.search_path()), self._initializer.data))

    def on_ready(self, number: int) -> None:
        self._workers.set_ready(self._workers.by_number[number])
        self.workers = self._workers.ready_count()
        for grow in list(self.growing):
            grow()

    def on_broken(self, number: int, error: bytes) -> None:
        cause = unpack_error(error)
        if isinstance(cause, ModuleNotFoundError):
            self._workers.set_unusable(self._workers.by_number[number], cause)
        else:
            self._break(BrokenProcessPool(f"the initializer failed: {cause!r}"), cause)

    def on_log(self, number: int, *record: Any) -> None:
        _logs.handle(*record)

    def on_cut(self, worker: int, number: int, kept: int) -> None:
        cut = self.cuts.get(number)
        if cut is not None:
            cut(kept)


def _on_interrupt(cell: Optional[int] = None) -> None:
    for hub in list(_running):
        hub.interrupt(cell)


@atexit.register
def _at_exit() -> None:
    """Waits for submitted calls, as other executors do; but not after Ctrl-C has ended a script."""
    global _is_exiting
    _is_exiting = True
    is_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)
    running = list(_running)
    for hub in running:
        if is_interrupted:
            hub.stop()
        hub.close()
    for hub in running:
        hub.join()


def _after_fork() -> None:
    while _running:
        _running.pop().disown()


_future.interrupt_handlers.append(_on_interrupt)
os.register_at_fork(after_in_child=_after_fork)
