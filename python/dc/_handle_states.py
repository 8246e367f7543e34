"""What handles tell of their insides, so that a change in place is noticed. See docs/design/executor-globals.md."""

from __future__ import annotations

import io
import os
import sys
import types
from contextlib import suppress
from typing import Any, Dict, Iterable, Tuple

# Facts by their names. A fact is 0 or empty in a new handle, None if it matters but cannot be told, and otherwise may be missing.
State = Dict[str, Any]
# The facts of several handles, each with the index of its handle.
States = Dict[Tuple[int, str], Any]


def states_of(handles: Iterable[Any]) -> States:
    return {(index, name): fact for index, handle in enumerate(handles) for name, fact in state_of(handle).items()}


def agree(states: States, others: States) -> bool:
    return all(fact is not None and fact == others.get(key, fact) for key, fact in states.items())


def state_of(handle: Any) -> State:
    """It is taken at each submit. Only Python's own kinds are asked, since a method of another may call a server."""
    kind = type(handle)
    sqlite = sys.modules.get("sqlite3")
    # A closed handle has no facts: a program that works without dc does not use it.
    with suppress(Exception):
        if sqlite is not None and issubclass(kind, (sqlite.Connection, sqlite.Cursor)):
            return _database_state(handle.connection if issubclass(kind, sqlite.Cursor) else handle, sqlite)
        if (issubclass(kind, io.IOBase) or kind.__module__ == "tempfile") and handle.readable() and handle.seekable():
            # A text file does not tell its position while a loop over its lines is unfinished.
            with suppress(OSError):
                return {"position": handle.tell()}
            return {"position": None}
        if kind is types.GeneratorType:
            from inspect import GEN_CLOSED, GEN_CREATED, getgeneratorstate

            return {"progress": {GEN_CREATED: 0, GEN_CLOSED: 1}.get(getgeneratorstate(handle))}
        if kind.__module__ in ("queue", "_queue"):
            return {"length": handle.qsize()}
        if (kind.__module__, kind.__name__) == ("threading", "Event"):
            return {"is set": handle.is_set()}
    return {}


def _database_state(connection: Any, sqlite: Any) -> State:
    """What has been committed to a file is left out, because every connection sees it."""
    from ._own_modules import checksum_of

    factories = connection.row_factory, connection.text_factory
    state = {
        "factories": 0 if factories == (None, str) else checksum_of(factories),
        "in transaction": connection.in_transaction,
        "changed rows": connection.total_changes,
    }
    # Only the connection's own thread may run statements.
    with suppress(sqlite.Error):
        cursor = sqlite.Cursor(connection)
        files = {os.fsdecode(name): file for _, name, file in cursor.execute("PRAGMA database_list")}
        # A new table, or a backup into the database, changes no row but raises the version of the schema.
        private = [name for name, file in files.items() if not file]
        versions = [(name, cursor.execute(f'PRAGMA "{name}".{kind}_version').fetchall()[0][0]) for name in private for kind in ("schema", "user")]
        state["versions"] = [(name, version) for name, version in versions if version]
        state["attached"] = [(name, file) for name, file in files.items() if name not in ("main", "temp")]
        if files["main"] and not state["versions"] and not connection.in_transaction:
            del state["changed rows"]
    return state
