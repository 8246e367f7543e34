"""A back end for joblib, and so for scikit-learn's `n_jobs`. Importing this module registers it as "dc". See dc-python(3).

    import dc.joblib, joblib

    with joblib.parallel_config(backend="dc", n_jobs=-1):
        search.fit(X, y)
"""

from __future__ import annotations

import importlib.util
import os
import pickle
import sys
import threading
import weakref
from concurrent.futures import Future
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Dict, Optional, Sequence, Tuple, Union

from ._calls import RemoteTraceback
from ._executor import Executor

_joblib: Any = importlib.import_module("joblib.parallel")
_INITIALIZER = ("initializer", "initargs")
_lock = threading.Lock()
# The executor of the last call, with its arguments.
_reused: Optional[Tuple[Dict[str, Any], Executor]] = None


def _shared_executor(**arguments: Any) -> Executor:
    """In a task the executor that runs it."""
    global _reused
    worker = getattr(sys.modules.get("dc._worker"), "current", None)
    if worker is not None:
        own = Executor.__new__(Executor)
        vars(own).update(_hub=None, _token=worker.token)
        return own
    with _lock:
        if _reused is None or not _is_same(_reused[0], arguments) or not (_reused[1]._hub and _reused[1]._hub.takes_calls()):
            # The earlier executor ends when no call uses it.
            _reused = arguments, Executor(**arguments)
        return _reused[1]


def _is_same(one: Dict[str, Any], other: Dict[str, Any]) -> bool:
    try:
        return one == other
    except ValueError:  # Arrays among the initializer's arguments.
        return False


def _run(batch: Callable[[], Any], threads: Optional[int]) -> Any:
    """Also makes a worker import this module, so that a task can name the back end too."""
    if threads is None:
        return batch()
    os.environ.update(dict.fromkeys(Backend.MAX_NUM_THREADS_VARS, str(threads)))
    if importlib.util.find_spec("threadpoolctl") is not None:
        importlib.import_module("threadpoolctl").threadpool_limits(threads)
    return batch()


class Backend(_joblib.AutoBatchingMixin, _joblib.ParallelBackendBase):  # type: ignore[misc]
    """Runs on `executor`, or on one of `n_jobs` workers with these `options` of dcrun, which later calls use again."""

    supports_retrieve_callback = True
    supports_timeout = True
    supports_inner_max_num_threads = True

    def __init__(self, executor: Optional[Executor] = None, options: Union[str, Sequence[str]] = (), **others: Any) -> None:
        self._arguments = {"options": options, **{name: others.pop(name) for name in _INITIALIZER if name in others}}
        super().__init__(**others)
        self._given = executor
        self._executor: Optional[Executor] = None
        self._futures: weakref.WeakSet[Future[Any]] = weakref.WeakSet()

    def _find_executor(self, workers: Optional[int]) -> Executor:
        return self._given or _shared_executor(max_workers=workers, **self._arguments)

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is None or n_jobs > 0:
            return n_jobs or 1
        # With 1, joblib would compute in the caller, which may be on a login node.
        return max(self._find_executor(None)._max_workers + 1 + n_jobs, 2 if n_jobs == -1 else 1)

    def configure(self, n_jobs: int = 1, parallel: Any = None, **others: Any) -> int:
        self._arguments.update({name: others[name] for name in _INITIALIZER if name in others})
        count, self.parallel = self.effective_n_jobs(n_jobs), parallel
        if count == 1:
            raise _joblib.FallbackToBackend(_joblib.SequentialBackend(nesting_level=self.nesting_level))
        self._executor = self._find_executor(None if n_jobs == -1 else count)
        return count

    def submit(self, func: Callable[[], Any], callback: Optional[Callable[[Any], None]] = None) -> Future[Any]:
        assert self._executor is not None
        try:
            future = self._executor.submit(_run, func, self.inner_max_num_threads)
            self._futures.add(future)
        except BrokenProcessPool as error:
            # joblib also submits from callbacks, where an exception would be lost.
            future = Future()
            future.set_exception(error)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    # The name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, future: Future[Any]) -> Any:
        error = future.exception()
        if error is not None and not isinstance(error, BrokenProcessPool) and not isinstance(error.__cause__, RemoteTraceback):
            raise pickle.PicklingError(f"a task or its result could not be pickled: {error}") from error
        return future.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        for future in list(self._futures):
            if self._executor is not None:
                self._executor.cancel(future)

    def terminate(self) -> None:
        self.reset_batch_stats()


_joblib.register_parallel_backend("dc", Backend)
