"""A back end for joblib, and so for scikit-learn's `n_jobs`. Importing this module registers it as "dc". See dc-python(3).

    import dc.joblib, joblib

    with joblib.parallel_config(backend="dc", n_jobs=-1):
        search.fit(X, y)
"""

from __future__ import annotations

import importlib
import threading
import weakref
from concurrent.futures import Future
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Dict, Optional, Sequence, Tuple, Union

from ._executor import Executor

_joblib: Any = importlib.import_module("joblib.parallel")
_lock = threading.Lock()
# The executor of the last call, by its number of workers and its options.
_reused: Dict[Tuple[Optional[int], Any], Executor] = {}


def _reused_executor(workers: Optional[int], options: Union[str, Sequence[str]]) -> Executor:
    key = workers, options if isinstance(options, str) else tuple(options)
    with _lock:
        hub = _reused[key]._hub if key in _reused else None
        if hub is None or not hub.takes_calls():
            # The earlier executor ends when no call uses it.
            _reused.clear()
            _reused[key] = Executor(workers, options=options)
        return _reused[key]


class Backend(_joblib.AutoBatchingMixin, _joblib.ParallelBackendBase):  # type: ignore[misc]
    """Runs on `executor`, or on one of `n_jobs` workers with these `options` of dcrun, which later calls use again."""

    supports_retrieve_callback = True
    supports_timeout = True

    def __init__(self, executor: Optional[Executor] = None, options: Union[str, Sequence[str]] = (), **others: Any) -> None:
        super().__init__(**others)
        self._given, self._options = executor, options
        self._executor: Optional[Executor] = None
        self._futures: weakref.WeakSet[Future[Any]] = weakref.WeakSet()

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is None or n_jobs > 0:
            return n_jobs or 1
        # With 1, joblib would compute in the caller, which may be on a login node.
        return max((self._given or _reused_executor(None, self._options))._max_workers + 1 + n_jobs, 2 if n_jobs == -1 else 1)

    def configure(self, n_jobs: int = 1, parallel: Any = None, **_: Any) -> int:
        count, self.parallel = self.effective_n_jobs(n_jobs), parallel
        if count == 1:
            raise _joblib.FallbackToBackend(_joblib.SequentialBackend(nesting_level=self.nesting_level))
        self._executor = self._given or _reused_executor(None if n_jobs == -1 else count, self._options)
        return count

    def submit(self, func: Callable[[], Any], callback: Optional[Callable[[Any], None]] = None) -> Future[Any]:
        assert self._executor is not None
        try:
            future = self._executor.submit(func)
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
        return future.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        for future in list(self._futures):
            if self._executor is not None:
                self._executor.cancel(future)

    def terminate(self) -> None:
        self.reset_batch_stats()


_joblib.register_parallel_backend("dc", Backend)
