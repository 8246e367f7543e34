"""Queues, locks and values of multiprocessing, which only its own children can inherit: workers use the caller's."""

from __future__ import annotations

import pickle
import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Callable, Dict, List, Optional, Tuple

from . import _unpack

MODULES = {f"multiprocessing.{name}" for name in ("queues", "synchronize", "sharedctypes", "connection")}
# They stay for the life of the process, since a worker may keep a proxy for as long.
_objects: Dict[int, Any] = {}


def reduce(obj: Any) -> Any:
    if _unpack.ask is not None:  # In a task.
        return NotImplemented
    _objects[id(obj)] = obj
    return Proxy, (id(obj),)


class Proxy:
    def __init__(self, key: int) -> None:
        vars(self)["_key"] = key

    def __reduce__(self) -> Any:
        return (Proxy if _unpack.ask else _objects.__getitem__), (self._key,)

    def _call(self, name: str, *args: Any, **kwargs: Any) -> Any:
        if _unpack.ask is None:
            return getattr(_objects[self._key], name)(*args, **kwargs)
        call = pickle.dumps((self._key, name, args, kwargs))
        has_failed, value = pickle.loads(_unpack.ask("use_object", threading.get_ident(), call))
        if has_failed:
            raise value
        return value

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        if name == "get_lock":
            return lambda: self
        if name == "get_obj":
            raise TypeError("workers do not share the memory of a multiprocessing.Array: pass a numpy.memmap")
        if name in ("value", "raw"):
            return self._call("__getattribute__", name)
        return lambda *args, **kwargs: self._call(name, *args, **kwargs)

    def __setattr__(self, name: str, value: Any) -> None:
        self._call("__setattr__", name, value)

    def __enter__(self) -> Any:
        return self._call("__enter__")

    def __exit__(self, *_: Any) -> None:
        self._call("__exit__", None, None, None)

    def __bool__(self) -> bool:
        return True

    def __len__(self) -> Any:
        return self._call("__len__")

    def __getitem__(self, at: Any) -> Any:
        return self._call("__getitem__", at)

    def __setitem__(self, at: Any, value: Any) -> None:
        self._call("__setitem__", at, value)


class ObjectServer:
    """The caller's side. Each thread of a worker has one here, since calls block and locks have owners."""

    def __init__(self, reply: Callable[[int, int, bytes], None]) -> None:
        self._reply = reply
        self._requests: Dict[Tuple[int, int], SimpleQueue[Optional[Tuple[int, bytes]]]] = {}

    def on_use_object(self, worker: int, request: int, thread: int, call: bytes) -> None:
        if (worker, thread) not in self._requests:
            requests = self._requests[worker, thread] = SimpleQueue()
            threading.Thread(target=self._serve, args=(worker, requests), name="dc proxy", daemon=True).start()
        self._requests[worker, thread].put((request, call))

    def _serve(self, worker: int, requests: SimpleQueue[Optional[Tuple[int, bytes]]]) -> None:
        """Gives back the locks of a worker that has ended, and what it has taken from a queue too late."""
        held: List[Any] = []
        while (item := requests.get()) is not None:
            try:
                key, name, args, kwargs = pickle.loads(item[1])
                value = getattr(_objects[key], name)(*args, **kwargs)
                is_lock = name.startswith("__") or "Semaphore" not in type(_objects[key]).__name__
                if name in ("acquire", "__enter__") and value and is_lock:
                    held.append(_objects[key])
                elif name in ("release", "__exit__") and _objects[key] in held:
                    held.remove(_objects[key])
                elif name == "get" and requests not in list(self._requests.values()):
                    _objects[key].put(value)
                reply = pickle.dumps((False, value))
            except Exception as error:
                reply = pickle.dumps((True, error))
            self._reply(worker, item[0], reply)
        for lock in held:
            with suppress(Exception):
                lock.release()

    def on_gone(self, worker: int) -> None:
        for key in [key for key in self._requests if key[0] == worker]:
            self._requests.pop(key).put(None)

    def close(self) -> None:
        while self._requests:
            self._requests.popitem()[1].put(None)
