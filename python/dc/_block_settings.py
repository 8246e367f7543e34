"""Brings the settings in the user's own modules to the workers of `map_blocks`, as an executor does."""

from __future__ import annotations

import pickle
import sys
from pathlib import Path
from typing import List

_FILE = "settings"


def write_settings(directory: Path) -> None:
    # Workers do without these modules, which would slow their start.
    from ._context import Context
    from ._globals import Globals
    from ._pack import Blob
    from ._settings import ModuleSettings

    blobs: List[Blob] = []

    def store(data: memoryview) -> Blob:
        blobs.append(Blob(len(blobs), data.tobytes()))
        return blobs[-1]

    context = ModuleSettings(Globals(store)).add_to(Context([], None, {}, False, 0, 0, [], b"", {}))
    decimals = sys.modules["decimal"].getcontext() if "decimal" in sys.modules else None
    with open(directory / _FILE, "wb") as file:
        pickle.dump((context.settings, [blob.data for blob in blobs], decimals, sys.argv), file, 5)


def follow_settings(directory: Path) -> None:
    """A worker calls this before it imports any of the user's modules."""
    with open(directory / _FILE, "rb") as file:
        settings, blobs, decimals, sys.argv[:] = pickle.load(file)
    if decimals is not None:
        sys.modules["decimal"].setcontext(decimals)
    if settings:
        from . import _unpack
        from ._applying import WorkerSettings

        _unpack.map_blob = lambda key: bytearray(blobs[key])
        WorkerSettings().follow(settings, is_ready=True)
