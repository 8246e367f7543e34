"""Passes the log records of tasks to the caller's handlers."""

from __future__ import annotations

import logging
import os
from typing import Any, Callable, Dict, Iterator, List, Optional

# By the names of loggers; None stands for `logging.disable`.
Levels = Dict[Optional[str], int]


def levels() -> Levels:
    loggers: Dict[str, Any] = {"": logging.root, **logging.root.manager.loggerDict.copy()}
    own: Levels = {name: it.level for name, it in loggers.items() if isinstance(it, logging.Logger) and it.level}
    return {"": logging.NOTSET, **own, None: logging.root.manager.disable}


def _chain(name: str) -> Iterator[logging.Logger]:
    logger: Optional[logging.Logger] = logging.root if name == "root" else logging.getLogger(name)
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


class Forwarder(logging.Handler):
    """In a worker. It handles what no handler of the worker's own takes, so that `basicConfig` there has its effect."""

    def __init__(self, tell: Callable[..., None]) -> None:
        super().__init__()
        self._tell, self._pid, self._last_resort = tell, os.getpid(), logging.lastResort
        self._levels: Levels = {}
        setattr(logging, "lastResort", self)

    def follow(self, new: Levels, serves_root: bool) -> None:
        """As after a fork, the root logger has handlers if the caller's has."""
        for name in {*new, *self._levels}:
            level = new.get(name, logging.NOTSET)
            if level != self._levels.get(name):
                logging.disable(level) if name is None else logging.getLogger(name).setLevel(level)
        self._levels = new
        if serves_root and not logging.root.handlers:
            logging.root.addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        if os.getpid() != self._pid:  # A task has forked.
            if self._last_resort is not None and record.levelno >= self._last_resort.level:
                self._last_resort.handle(record)
            return
        try:
            logging.Formatter().format(record)
            fields = {**vars(record), "msg": record.getMessage(), "args": None, "exc_info": None}
            fields = {name: _plain(value) for name, value in fields.items()}
        except Exception:
            return self.handleError(record)
        handled = [it.name for it in _chain(record.name) if any(type(own) not in (Forwarder, logging.NullHandler) for own in it.handlers)]
        self._tell("log", fields, handled)


def _plain(value: Any) -> Any:
    """The caller must be able to unpickle whatever `extra` has."""
    if type(value) in (list, tuple):
        return type(value)(map(_plain, value))
    if type(value) is dict:
        return {str(key): _plain(it) for key, it in value.items()}
    return value if type(value) in (type(None), bool, int, float, str) else str(value)


def handle(fields: Dict[str, Any], handled: List[str]) -> None:
    """In the caller. The loggers `handled` have handlers in the worker, as when a module sets them up at its import."""
    record = logging.makeLogRecord(fields)
    loggers = list(_chain(record.name))
    handlers = [handler for it in loggers if it.name not in handled for handler in it.handlers]
    if not handlers and not handled and logging.lastResort is not None:
        handlers = [logging.lastResort]
    for handler in handlers:
        try:
            if not loggers[0].disabled and record.levelno >= handler.level and loggers[0].filter(record):
                handler.handle(record)
        except Exception:
            handler.handleError(record)
