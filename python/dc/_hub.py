"""The caller's loop: one thread that talks to dcrun, holds all state, and completes the futures."""

from __future__ import annotations

import atexit
import codecs
import os
import select
import sys
import threading
from collections import Counter, deque
from concurrent.futures import CancelledError, Future
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Deque, Dict, List, Optional, Sequence, Set, Tuple

from . import _frames, _job, _pack
from ._actors import DEATHS, Actors
from ._backlog import Backlog
from ._blobs import Blobs
from ._calls import Backend, Call, WorkerDied, hubs, unpack_error
from ._frames import ANSWER, CALL, FAILED, GONE, LARGE, NOTE, OPEN, OUTCOME, PIECE, RETURNED
from ._pack import Packed
from ._scopes import Scopes

_running: Set[Hub] = set()
_is_exiting = False


class Hub(Backend):
    def __init__(self, workers: Optional[int], options: Sequence[str], initializer: Any, initargs: Sequence[Any]) -> None:
        self.token = os.urandom(8).hex()
        self.workers = 0
        self.growing = set()
        self.cuts: Dict[int, Callable[[int], None]] = {}
        self._blobs = Blobs(self._tell, self.soon)
        self._functions = _pack.Functions(self._blobs.store)
        self._initializer = Call("initializer")
        if initializer is not None:
            function, arguments = self.pack(initializer), self.pack((tuple(initargs), {}))
            self._initializer.data = CALL.pack(len(function[0])) + function[0] + arguments[0]
            self._initializer.blobs = function[1] + arguments[1]

        # Shared with other threads. The lock is reentrant because finalizers take it.
        self._lock = threading.RLock()
        self._inbox: Deque[Any] = deque()
        self._is_woken = False
        self._is_closed = False
        self._broken: Optional[BaseException] = None
        self._path = list(sys.path)

        self._backlog = Backlog()
        self._joined: Dict[int, int] = {}  # Ranks of workers.
        self._ready: Set[int] = set()
        self._failed_starts: Counter[int] = Counter()
        self._scopes = Scopes(self._tell, self._start)
        self._actors = Actors(self._tell, self._joined, self._blobs.find)
        self._reserved: Set[Call] = set()
        self._held = 0
        self._is_cancelling = False
        self._large: Dict[bytes, Tuple[int, bytes]] = {}
        self._reader = _frames.Reader()
        self._output = bytearray(_frames.frame(OPEN, 0, b""))
        self._last_words = ""
        self._decoders: Dict[Optional[int], codecs.IncrementalDecoder] = {}
        self._notes: Dict[str, Callable[..., None]] = {
            name[3:]: getattr(part, name)
            for part in (self._blobs, self._scopes, self._actors, self)
            for name in dir(type(part))
            if name.startswith("on_") and name not in ("on_gone", "on_joined")
        }

        self._process = _job.start(workers, options)
        self._wakeups, waker = os.pipe()
        self._waker: Optional[int] = waker
        self._thread = threading.Thread(target=self._run, name="dc executor", daemon=True)
        hubs[self.token] = self
        _running.add(self)
        self._thread.start()

    # For any thread.

    def pack(self, value: Any, futures: Optional[List[Future[Any]]] = None, limit: int = PIECE) -> Packed:
        return _pack.pack(value, self._blobs.store, None, futures, limit)

    def pack_function(self, function: Any) -> Packed:
        return self._functions.pack(function)

    def soon(self, work: Any, new: bool = False) -> None:
        with self._lock:
            if new and (self._is_closed or self._broken or sys.path != self._path):
                self._admit()
            if self._waker is None:
                if isinstance(work, Call):
                    work.fail(self._broken or RuntimeError("the executor has been shut down"))
                return
            self._inbox.append(work)
            if not self._is_woken:
                self._is_woken = True
                os.write(self._waker, b"\0")

    def _admit(self) -> None:
        if self._broken is not None:
            raise BrokenProcessPool(*self._broken.args) from self._broken.__cause__
        if self._is_closed:
            raise RuntimeError(f"cannot schedule new futures after {'interpreter ' if _is_exiting else ''}shutdown")
        self._path = list(sys.path)
        self.soon(self._send_path)

    def close(self, cancel: bool = False) -> None:
        with self._lock:
            self._is_closed = True
            self.soon(self._cancel if cancel else lambda: None)

    def stop(self) -> None:
        """Cancels pending calls, and ends running ones."""
        self.close(cancel=True)
        self.soon(lambda: self._break(BrokenProcessPool("the executor was interrupted")))

    def join(self) -> None:
        if threading.current_thread() is self._thread:
            return
        try:
            self._thread.join()
        except KeyboardInterrupt:
            self.stop()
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
                words = self._last_words.strip().splitlines()[-3:]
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
        self._blobs.clear()
        _running.discard(self)

    def _loop(self) -> None:
        stdin, stdout, stderr = self._process.stdin, self._process.stdout, self._process.stderr
        assert stdin is not None and stdout is not None and stderr is not None
        reading = {stdout.fileno(): self._read_frames, stderr.fileno(): self._read_words}
        while reading:
            self._take_inbox()
            self._output += b"".join(self._backlog.take(self.workers))
            if self._output and not stdin.closed:
                try:
                    del self._output[: os.write(stdin.fileno(), self._output)]
                except BlockingIOError:
                    pass
                except BrokenPipeError:
                    stdin.close()
            if self._is_closed and not self._output and not self._inbox and not self._is_busy():
                stdin.close()
            poll = select.poll()
            for file in (*reading, self._wakeups):
                poll.register(file, select.POLLIN)
            if self._output and not stdin.closed:
                poll.register(stdin, select.POLLOUT)
            # Cancelling a future wakes nobody, and may end the last work.
            for file, _ in poll.poll(200 if self._is_closed else None):
                if file == self._wakeups:
                    os.read(file, 16)
                    self._is_woken = False
                elif file in reading:
                    data = os.read(file, 1 << 16)
                    if data:
                        reading[file](data)
                    else:
                        del reading[file]

    def _is_busy(self) -> bool:
        return self._backlog.is_busy() or self._actors.is_busy() or self._held > 0

    def _take_inbox(self) -> None:
        for _ in range(len(self._inbox)):
            work = self._inbox.popleft()
            if isinstance(work, Call):
                self._start(work)
            else:
                work()

    def _start(self, call: Call) -> None:
        if self._is_cancelling and call.cancel():
            return
        if self._broken is not None:
            call.fail(self._broken)
        elif call.actor is not None:
            self._actors.add(call)
        else:
            self._backlog.add(call)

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
        self._backlog.cancel()
        self._actors.cancel()
        while self._reserved:
            self._reserved.pop().cancel()

    def _break(self, error: BaseException, cause: Optional[BaseException] = None) -> None:
        if self._broken is not None:
            return
        error.__cause__ = cause
        with self._lock:
            self._broken = error
        self._process.terminate()
        reserved, self._reserved = self._reserved, set()
        for call in (*self._backlog.abandon(), *self._actors.abandon(), *reserved):
            call.fail(error)

    def _tell(self, worker: int, *note: Any) -> None:
        for frame in _frames.note_frames(worker, note):
            self._output += frame

    def _send_path(self) -> None:
        for worker in self._joined:
            self._tell(worker, "path", _job.search_path())

    # Frames from dcrun.

    def _read_frames(self, data: bytes) -> None:
        for kind, number, body in self._reader.frames(data):
            if kind == NOTE:
                note = self._reader.note(number, body)
                if note is not None and (self._broken is None or note[0] == "print"):
                    self._notes[note[0]](number, *note[1:])
            elif self._broken is not None:
                continue
            elif kind == ANSWER:
                outcome, seconds = OUTCOME.unpack_from(body)
                if outcome == RETURNED:
                    self._backlog.returned(number)
                else:
                    answer = self._large.pop(body[OUTCOME.size :])[1] if outcome == LARGE else body
                    self._backlog.answered(number, seconds).finish(answer)
            elif kind == FAILED:
                self._on_failed(self._backlog.remove(number), body.decode(errors="replace"))
            elif kind == GONE:
                self._on_gone(number, body.decode(errors="replace"))

    def _on_failed(self, call: Call, why: str) -> None:
        if call.deaths < self._actors.deaths:
            # An actor may have caused these deaths.
            call.deaths = self._actors.deaths
            self._backlog.add(call)
        else:
            call.fail(WorkerDied(f"{call.name or 'the call'}: {why}"))

    def _on_gone(self, worker: int, why: str) -> None:
        rank = self._joined.pop(worker, None)
        if rank is not None and worker not in self._ready and not self._is_closed_down():
            self._failed_starts[rank] += 1
            if self._failed_starts[rank] >= DEATHS:
                self._break(BrokenProcessPool(f"a worker died {DEATHS} times in the initializer: {why}"))
        self._ready.discard(worker)
        self.workers = len(self._ready)
        self._large = {key: entry for key, entry in self._large.items() if entry[0] != worker}
        self._decoders.pop(worker, None)
        self._reader.forget(worker)
        self._blobs.on_gone(worker)
        self._scopes.on_gone(worker)
        self._actors.on_gone(worker, why)

    def _is_closed_down(self) -> bool:
        return self._process.stdin is None or self._process.stdin.closed

    def _read_words(self, data: bytes) -> None:
        text = self._show(None, sys.stderr, data)
        self._last_words = (self._last_words + text)[-2000:]

    def _show(self, source: Optional[int], stream: Any, data: bytes) -> str:
        if source not in self._decoders:
            self._decoders[source] = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        text = self._decoders[source].decode(data)
        if stream is not None:
            try:
                encoding = getattr(stream, "encoding", None) or "utf-8"
                stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
                stream.flush()
            except (OSError, ValueError) as error:
                self._break(BrokenProcessPool(f"cannot write the output of a task: {error}"), error)
        return text

    # Notes of workers.

    def on_hello(self, worker: int, request: int, rank: int, greeting: bytes) -> None:
        self._output += _frames.frame(NOTE, worker, greeting)
        self._joined[worker] = rank
        # Before the reply, so that an actor is restored before the worker starts on items.
        self._actors.on_joined()
        self._tell(worker, "reply", request, (self.token, _job.search_path(), sys.argv, self._initializer.data))

    def on_ready(self, worker: int) -> None:
        self._failed_starts.pop(self._joined[worker], None)
        self._ready.add(worker)
        self.workers = len(self._ready)
        for grow in list(self.growing):
            grow()

    def on_broken(self, worker: int, error: bytes) -> None:
        cause = unpack_error(error)
        self._break(BrokenProcessPool(f"the initializer failed: {cause!r}"), cause)

    def on_print(self, worker: int, data: bytes) -> None:
        self._show(worker, sys.stdout, data)

    def on_cut(self, worker: int, number: int, kept: int) -> None:
        cut = self.cuts.get(number)
        if cut is not None:
            cut(kept)

    def on_large(self, worker: int, key: bytes, answer: bytes) -> None:
        self._large[key] = worker, answer

    def on_store(self, worker: int, request: int, scope: int, data: bytes) -> None:
        blob = self._blobs.store(memoryview(data))
        self._scopes.keep(worker, scope, blob)
        self._tell(worker, "reply", request, blob.key)

    def on_submit(self, worker: int, scope: int, number: int, name: str, actor: Any, data: bytes, keys: List[int]) -> None:
        call = Call(name, actor=actor)
        call.data, call.blobs = data, self._blobs.find(keys)
        self._scopes.submit(worker, scope, number, call)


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


os.register_at_fork(after_in_child=_after_fork)
