"""The caller's record of the data in the user's own modules. Workers compare it with their imports; see _applying.py."""

from __future__ import annotations

import sys
import threading
import types
from contextlib import suppress
from typing import Any, Dict, List, Optional, Tuple

from . import _caches, _handles
from ._context import Context, Setting
from ._globals import Dependencies, Globals, PackedSetting
from ._handle_states import States, states_of
from ._own_files import is_own_source
from ._own_modules import DEFINED, Attributes, Handles, checksum_of, handles_in
from ._pack import Blob
from ._watch import Watch, is_immutable_type, is_named


class _Held(Dict[str, Setting]):
    """Settings that keep their blobs alive for as long as a call has them. Workers get a plain dict."""

    blobs: List[Blob]

    def __reduce__(self) -> Any:
        return dict, (dict(self),)


def _modules() -> Dict[str, types.ModuleType]:
    # Any look at a lazy module would load it.
    modules = {name: module for name, module in sys.modules.copy().items() if type(module) is types.ModuleType}
    return {name: module for name, module in modules.items() if vars(module).get("__name__") == name != "__main__"}


class ModuleSettings:
    """It is for any thread."""

    def __init__(self, graph: Globals) -> None:
        self._graph = graph
        self._lock = threading.RLock()
        self._own: Dict[str, types.ModuleType] = {}
        # By id: the attributes of all other modules, each with its module and name. It is filled on first use.
        self._installed: Dict[int, Tuple[types.ModuleType, str]] = {}
        self._installed_count = 0
        self._module_count = 0
        self._watch = Watch()
        self._dependencies: Optional[Dependencies] = None
        # For each setting with handles that tell of their insides: its handles, and what they have told.
        self._handles: Dict[str, Tuple[List[Any], States]] = {}
        self._packed: Dict[str, PackedSetting] = {}
        self._settings: Dict[str, Setting] = {}
        self._contexts: Optional[Tuple[Context, Context]] = None

    def add_to(self, context: Context) -> Context:
        """The same object for as long as nothing changes."""
        contexts = self._contexts
        if contexts is not None and contexts[0] is context and self._module_count == len(sys.modules):
            if not self._own or self._holds() and contexts is self._contexts:
                return contexts[1]
        with self._lock:
            self._contexts = None
            self._module_count = len(sys.modules)
            own = {name: module for name, module in _modules().items() if is_own_source(name, vars(module).get("__file__"))}
            if own != self._own or not self._holds():
                self._own = own
                self._scan()
            with_settings = context._replace(settings=self._settings)
            if contexts is not None and with_settings == contexts[1]:
                with_settings = contexts[1]
            self._contexts = context, with_settings
            return with_settings

    def _holds(self) -> bool:
        if any(states_of(handles) != states for handles, states in self._handles.values()):
            return False
        return self._watch.holds() and (self._dependencies is None or self._dependencies.holds())

    def _scan(self) -> None:
        watch = Watch()
        settings = _Held()
        values = {}
        for name, module in self._own.items():
            attributes = Attributes(module)
            for holder in attributes.holders:
                watch.add_shallow(holder, is_namespace=True)
            for cached in attributes.caches:
                _caches.watch(cached)
                watch.add_shallow(_caches.table(cached))
            settings[f"{name}:"] = Setting()
            for key, value in attributes.values.items():
                origin = "" if value is DEFINED else self._origin(value)
                if value is DEFINED or origin:
                    settings[key] = Setting(origin=origin)
                else:
                    values[key] = value
        packed, self._dependencies = self._graph.pack_settings(values)
        watched = {}
        for key, new in packed.items():
            is_same = key in self._packed and self._packed[key].version is new.version
            # A value that could be packed may have handles too, since cloudpickle takes a text file for its contents.
            handles = [] if is_same and key not in self._handles else handles_in(values[key])
            states = states_of(handles)
            if states:
                watched[key] = handles, states
            if is_same and self._settings[key].handle_states == states:
                settings[key] = self._settings[key]._replace(definitions=new.definitions)
            elif new.failure:
                is_imported = _handles.are_imported(key, values[key])
                checksum = checksum_of(values[key], Handles.NAMED if is_imported else Handles.KNOWN)
                settings[key] = Setting(checksum, failure=new.failure, has_imported_handles=is_imported, handle_states=states)
            else:
                settings[key] = Setting(checksum_of(values[key]), new.definitions, handle_states=states)
        settings.blobs = [blob for new in packed.values() for blob in new.blobs]
        self._handles = watched
        self._packed = packed
        self._settings = settings
        self._watch = watch

    def _origin(self, value: Any) -> str:
        """Where an installed module has this object, such as `os.environ`. Each process has its own."""
        kind: Any = type(value)
        # A proxy may refuse even to tell its class.
        with suppress(Exception):
            if is_immutable_type(kind) or is_named(value):
                return ""
        if self._installed_count != self._module_count:
            self._installed_count = self._module_count
            others = [module for name, module in _modules().items() if name not in self._own]
            self._installed = {id(it): (module, name) for module in reversed(others) for name, it in vars(module).copy().items() if name != "_"}
        module, name = self._installed.get(id(value), (sys, ""))
        return f"{module.__name__}:{name}" if vars(module).get(name) is value else ""
