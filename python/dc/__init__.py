"""Python functions on the cores of this machine, of a Slurm allocation or of a cluster. See dc-python(3).

    from dc import Executor

    with Executor() as pool:
        print(sum(pool.map(lambda x: x * x, range(1000))))
"""

from __future__ import annotations

import gc
import sys
from typing import TYPE_CHECKING

from ._handles import Finder

sys.meta_path.insert(0, Finder())

# `import *` leaves map_blocks out, which needs xarray.
__all__ = ["Actor", "Executor", "WorkerDied"]

if TYPE_CHECKING:
    from ._blocks import map_blocks
    from ._calls import WorkerDied
    from ._executor import Actor, Executor

    __all__ += ["map_blocks"]
else:

    def __getattr__(name: str) -> object:
        # Imported on first use: a worker starts in half the time without the caller's modules.
        if name == "map_blocks":
            from . import _blocks

            return _blocks.map_blocks
        if name not in __all__:
            raise AttributeError(f"module 'dc' has no attribute {name!r}")
        # The imports leave little garbage, and searching for it would slow the start of a pool.
        was_collecting = gc.isenabled()
        gc.disable()
        try:
            from . import _calls, _executor
        finally:
            if was_collecting:
                gc.enable()
        return getattr(_calls if name == "WorkerDied" else _executor, name)
