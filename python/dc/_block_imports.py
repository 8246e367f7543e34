"""Keeps xarray from importing Dask in a worker only to ask whether an array is Dask's, which takes a third of the start.

No array can be Dask's before Dask is imported, so the answers stay the same. A function may still use Dask.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any


class _DeferredDask:
    """Stands in for xarray's description of Dask until that is needed."""

    def __init__(self, pycompat: Any) -> None:
        self._describe = pycompat.DuckArrayModule
        self._described: Any = None

    def __getattr__(self, name: str) -> Any:
        if name == "type" and "dask.array" not in sys.modules:
            return ()
        if self._described is None:
            self._described = self._describe("dask")
        return getattr(self._described, name)


def defer_dask() -> None:
    # These names are private to xarray. With a version that lacks them, a worker only starts more slowly.
    with suppress(KeyError, AttributeError):
        pycompat = sys.modules["xarray.namedarray.pycompat"]
        pycompat._cached_duck_array_modules.setdefault("dask", _DeferredDask(pycompat))
        utils: Any = sys.modules["xarray.namedarray.utils"]
        is_collection = utils.is_dask_collection
        utils.is_dask_collection = lambda value: hasattr(value, "__dask_graph__") and is_collection(value)
