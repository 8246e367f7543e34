"""Actors, on a worker's side: each has a thread, so that it answers while the worker runs a task. See _actors.py."""

from __future__ import annotations

import threading
from queue import SimpleQueue
from time import perf_counter
from typing import Any, Dict, List, Optional, Tuple

from . import _pack, _unpack
from ._calls import CREATE, STOP
from ._frames import CALL, VALUE, split_call
from ._running import Runner, pack_result
from ._worker import Worker, start_thread

# Checkpoints take a twentieth of an actor's time, counting this many bytes a second for their way to the caller.
_SPACING, _BANDWIDTH = 20, 100e6


class Stage:
    """The actors of a worker."""

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self._actors: Dict[str, _Actor] = {}
        self._changed = threading.Condition()
        self._suspects = 0

    def on_act(self, name: str, role: str, call: bytes, is_replay: bool, is_suspect: bool) -> None:
        if role == CREATE:
            self._actors[name] = _Actor(self, name)
        self.count_suspects(is_suspect)
        actor = self._actors.pop(name) if role == STOP else self._actors[name]
        actor.calls.put((role, call, is_replay, is_suspect))

    def count_suspects(self, change: int) -> None:
        with self._changed:
            self._suspects += change
            self._changed.notify()

    def wait_for_suspects(self) -> None:
        """No task starts beside a call that was running at a death, so that a second death tells which one is at fault."""
        with self._changed:
            self._changed.wait_for(lambda: self._suspects == 0)


class _Actor:
    def __init__(self, stage: Stage, name: str) -> None:
        self._stage, self._name = stage, name
        self.calls: SimpleQueue[Tuple[str, bytes, bool, bool]] = SimpleQueue()
        self._object: Any = None
        self._due = 0.0
        start_thread("dc actor", self._serve)

    def _create(self, function: Any, args: Any, kwargs: Any) -> None:
        self._object = function(*args, **kwargs)

    def _method(self, name: str, args: Any, kwargs: Any) -> Any:
        return getattr(self._object, name)(*args, **kwargs)

    def _serve(self) -> None:
        worker = self._stage.worker
        worker.is_ready.wait()
        runner = Runner()
        # The constructor's error is the answer to every call.
        failure = None
        while True:
            role, call, is_replay, is_suspect = self.calls.get()
            if role == STOP:
                return
            answer: bytes = failure or runner.run(call, invoke=self._create if role == CREATE else self._method)
            if role == CREATE and answer[0] != VALUE:
                failure = answer
            for part in split_call(call):
                runner.definitions.update(_unpack.definitions_of(part))
            if not is_replay:
                checkpoint = None if failure else self._checkpoint(runner.definitions)
                worker.link.flush()
                worker.link.tell("acted", self._name, answer, checkpoint)
            self._stage.count_suspects(-is_suspect)

    def _checkpoint(self, definitions: _unpack.Definitions) -> Optional[Tuple[bytes, List[int]]]:
        began = perf_counter()
        if began < self._due:
            return None
        try:
            function = pack_result(_unpack.identity)
            arguments, blobs = _pack.pack(((self._object,), {}), None, definitions)
        except Exception:
            # The caller keeps the calls, and restores the actor from them.
            self._due = began + 1 + _SPACING * (perf_counter() - began)
            return None
        self._due = began + _SPACING * (perf_counter() - began + len(arguments) / _BANDWIDTH)
        return CALL.pack(len(function)) + function + arguments, [blob.key for blob in blobs]
