"""A `concurrent.futures.Future` that costs less: its `threading.Condition` would take half the time of a short call."""

from __future__ import annotations

import _thread
import concurrent.futures
import threading
from typing import Any, Callable, List, Optional

_RLock: Any = getattr(_thread, "RLock")
_UNFINISHED = ("PENDING", "RUNNING")
# Called when Ctrl-C ends the wait for a future.
interrupt_handlers: List[Callable[[], None]] = []


class _LazyCondition(_RLock):  # type: ignore[misc]
    """A lock that gets its condition when a thread first waits."""

    _real: Optional[threading.Condition] = None

    def wait(self, timeout: Optional[float] = None) -> bool:
        if self._real is None:
            self._real = threading.Condition(self)
        try:
            return self._real.wait(timeout)
        except KeyboardInterrupt:
            for handler in interrupt_handlers:
                handler()
            raise

    def notify_all(self) -> None:
        if self._real is not None:
            self._real.notify_all()


class Future(concurrent.futures.Future):  # type: ignore[type-arg]  # Python 3.8 takes no parameter here.
    def __init__(self) -> None:
        # These are the attributes of the base class, which `wait` and `as_completed` use too.
        self._result: Any = None
        self._exception: Optional[BaseException] = None
        self._done_callbacks: Any = ()
        self._condition = _LazyCondition()
        self._state = "PENDING"
        self._waiters: Any = []

    def add_done_callback(self, fn: Any) -> None:
        with self._condition:
            self._done_callbacks = self._done_callbacks or []
        super().add_done_callback(fn)

    def done(self) -> bool:
        return self._state not in _UNFINISHED

    def result(self, timeout: Optional[float] = None) -> Any:
        if self._state == "FINISHED" and self._exception is None:
            return self._result
        try:
            return super().result(timeout)
        finally:
            # The exception's traceback must not keep the future.
            del self

    def finish(self, value: Any) -> None:
        """As `set_result`, unless the future has ended meanwhile."""
        with self._condition:
            if self._state not in _UNFINISHED:
                return
            self._result, self._state = value, "FINISHED"
            for waiter in self._waiters:
                waiter.add_result(self)
            if self._condition._real is not None:
                self._condition.notify_all()
        if self._done_callbacks:
            getattr(self, "_invoke_callbacks")()

    def abort(self) -> bool:
        """As `cancel`, but also while the call runs."""
        with self._condition:
            is_running = self._state == "RUNNING"
            if is_running:
                self._state = "CANCELLED_AND_NOTIFIED"
                for waiter in self._waiters:
                    waiter.add_cancelled(self)
                self._condition.notify_all()
        if is_running:
            getattr(self, "_invoke_callbacks")()
        return is_running or self.cancel() or (self.running() and self.abort())
