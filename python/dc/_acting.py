"""An actor in its process: the first call makes the object, and the others are its methods. See _actors.py."""

from __future__ import annotations

from time import perf_counter
from typing import Any, List, Optional, Tuple

from . import _pack, _unpack
from ._frames import CALL, VALUE, split_call
from ._link import Link
from ._running import Runner, pack_result

# Checkpoints take a twentieth of an actor's time, counting this many bytes a second for their way to the caller.
_SPACING, _BANDWIDTH = 20, 100e6
# A call that has submitted calls may not be repeatable, so it gets a checkpoint that takes no longer than this, in seconds.
_CHEAP = 0.01


class ActorObject:
    def __init__(self, link: Link, runner: Runner) -> None:
        self._link, self._runner = link, runner
        self._objects: List[Any] = []
        # The constructor's error is the answer to every call.
        self._failure: Optional[bytes] = None
        self._due = self._checkpoint_seconds = 0.0
        self._has_submitted = False

    def _invoke(self, function: Any, args: Any, kwargs: Any) -> Any:
        try:
            if self._objects:
                return getattr(self._objects[0], function)(*args, **kwargs)
            self._objects.append(function(*args, **kwargs))
        finally:
            self._has_submitted |= self._runner.scope is not None

    def run(self, number: int, call: bytes) -> None:
        answer = self._failure or self._runner.run(number, call, self._invoke)
        if not self._objects and answer[0] != VALUE:
            self._failure = answer
        for part in split_call(call):
            self._runner.definitions.update(_unpack.definitions_of(part))
        is_due = perf_counter() >= self._due or self._has_submitted and self._checkpoint_seconds < _CHEAP
        checkpoint = self._checkpoint() if is_due else None
        self._link.flush()
        self._link.tell("acted", number, answer, checkpoint)

    def idle_seconds(self) -> Optional[float]:
        """How long to wait for a call before `save`."""
        return max(0.0, self._due - perf_counter()) if self._has_submitted else None

    def save(self) -> None:
        self._link.tell("checkpoint", self._checkpoint())

    def _checkpoint(self) -> Optional[Tuple[bytes, List[int]]]:
        began, self._has_submitted = perf_counter(), False
        try:
            function = pack_result(_unpack.identity)
            arguments, blobs = _pack.pack(((self._objects[0],), {}), None, self._runner.definitions)
        except Exception:
            # The caller keeps the calls, and restores the actor from them.
            self._checkpoint_seconds = 1 / _SPACING + perf_counter() - began
            self._due = began + _SPACING * self._checkpoint_seconds
            return None
        self._checkpoint_seconds = perf_counter() - began + len(arguments) / _BANDWIDTH
        self._due = began + _SPACING * self._checkpoint_seconds
        return CALL.pack(len(function)) + function + arguments, [blob.key for blob in blobs]
