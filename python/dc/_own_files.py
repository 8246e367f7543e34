"""Tells the user's own modules and objects from those of Python and of installed packages."""

from __future__ import annotations

import functools
import os
import pickle
import sys
import types
from contextlib import suppress
from typing import Any, Set

_INSTALLED = (os.path.dirname(os.__file__) + "/", os.path.dirname(__file__) + "/")


def is_users(file: Any) -> bool:
    """Whether a module's file is the user's own, and not of Python, of an installed package or of dc."""
    return isinstance(file, str) and not file.startswith(_INSTALLED) and "/site-packages/" not in file and "/dist-packages/" not in file


def is_users_module(name: str) -> bool:
    return name == "__main__" or is_users(getattr(sys.modules.get(name), "__file__", None))


def is_own_source(module: str, file: Any) -> bool:
    """Packages may also be installed in any other directory, as by `pip install --target`."""
    if not is_users(file) or not file.endswith(".py") or module == "dcspool":
        return False
    depth = module.count(".") + 1 + file.endswith("/__init__.py")
    directory, *steps = file.rsplit("/", depth)
    return "/".join(steps) not in _installed_files(directory)


def is_handle(value: Any) -> bool:
    """Whether this is an object of an installed class that cannot be pickled, such as a connection or a library."""
    module = type(value).__module__
    file = getattr(sys.modules.get(module), "__file__", None)
    if module in ("builtins", "collections", "types", "functools", "__main__") or is_own_source(module, file):
        return False
    try:
        pickle.Pickler(types.SimpleNamespace(write=id), 5).dump(value)
    except Exception:
        return True
    return False


@functools.lru_cache(maxsize=None)
def _installed_files(directory: str) -> Set[str]:
    files: Set[str] = set()
    with suppress(OSError):
        for name in os.listdir(directory):
            if name.endswith(".dist-info"):
                with suppress(OSError), open(f"{directory}/{name}/RECORD", encoding="utf-8", errors="replace") as record:
                    files.update(line.partition(",")[0] for line in record)
    return files
