"""Pickles a `threading.local` or a `ContextVar` with the value that it has in this thread."""

from __future__ import annotations

import contextvars
import threading
from contextlib import suppress
from typing import Any, Dict

from ._own_files import is_handle


def reduce(obj: Any) -> Any:
    """NotImplemented for any other object. A worker opens its own handles."""
    if issubclass(type(obj), threading.local):
        return type(obj), (), {name: value for name, value in vars(obj).items() if not is_handle(value)}
    if type(obj) is not contextvars.ContextVar:
        return NotImplemented
    values = {}
    with suppress(LookupError):
        values["value"] = obj.get()
        values["default"] = contextvars.Context().run(obj.get)
    return variable, (obj.name, values)


def variable(name: str, values: Dict[str, Any]) -> Any:
    made = contextvars.ContextVar(name, default=values["default"]) if "default" in values else contextvars.ContextVar(name)
    if "value" in values:
        made.set(values["value"])
    return made
