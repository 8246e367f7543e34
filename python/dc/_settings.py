"""The caller's record of the data in the user's own modules. Workers compare it with their imports; see _applying.py."""

from __future__ import annotations

import sys
import threading
import types
from typing import Any, Dict, List, Optional, Set, Tuple

from . import _caches, _sources
from ._context import Context, Setting
from ._globals import Dependencies, Globals, is_imported
from ._own_files import is_own_source
from ._own_modules import Fingerprint, attributes_of, contents_of
from ._pack import Blob, main_globals
from ._unpack import Reference
from ._watch import LRU_CACHE, Watch, namespace_of


class _Attribute:
    """An attribute as it was when it was last looked at."""

    def __init__(self, value: Any, path: str, source: _sources.Source, is_assigned: bool, has_changed: bool) -> None:
        self.value = value
        self.is_assigned = is_assigned
        self.fingerprint = Fingerprint(value)
        self.watch = Watch()
        if self.fingerprint.is_small:
            self.watch.add([value], is_imported)
        is_container = self.fingerprint.checksum is not None and contents_of(value) is not None
        is_computed = path in source.computed or path in source.imported
        self.is_sent = is_assigned or has_changed or is_container or not is_computed
        self.is_in_place = is_container and not is_assigned and path in source.created
        self.setting: Optional[Setting] = None
        self.blobs: Tuple[Blob, ...] = ()
        self.dependencies: Optional[Dependencies] = None

    def leave_to_workers(self) -> None:
        self.is_sent = False
        self.is_in_place = False

    def is_watched(self) -> bool:
        return self.fingerprint.is_small and not self.watch.opaque

    def has_changed(self, is_thorough: bool) -> bool:
        if not self.watch.holds():
            return True
        return is_thorough and not self.is_watched() and Fingerprint(self.value).checksum != self.fingerprint.checksum


class _Held(Dict[str, Setting]):
    """Settings that keep their blobs alive for as long as a call has them. Workers get a plain dict."""

    blobs: List[Blob]

    def __reduce__(self) -> Any:
        return dict, (dict(self),)


def _own_modules() -> Dict[str, types.ModuleType]:
    found = {}
    for name, module in sys.modules.copy().items():
        # Any look at a lazy module would load it.
        if type(module) is types.ModuleType and name != "__main__" and vars(module).get("__name__") == name:
            if is_own_source(name, vars(module).get("__file__")):
                found[name] = module
    return found


def _script_sources() -> List[_sources.Source]:
    main = main_globals()
    if main.get("__file__"):
        return [_sources.of_file(str(main["__file__"]))]
    # These are the cells of a notebook.
    return [_sources.of_text(cell) for cell in main.get("_ih", ())]


class ModuleSettings:
    """It is for any thread."""

    def __init__(self, graph: Globals) -> None:
        self._graph = graph
        self._lock = threading.RLock()
        self._attributes: Dict[str, _Attribute] = {}
        self._modules: Dict[str, types.ModuleType] = {}
        self._sources: Dict[str, _sources.Source] = {}
        self._assigned: Set[str] = set()
        self._mentioned: Set[str] = set()
        self._deleted: Set[str] = set()
        # These attributes have existed at some scan.
        self._existed: Set[str] = set()
        self._module_count = 0
        self._reloads = 0
        self._watch = Watch()
        self._dependencies: List[Dependencies] = []
        self._settings: Dict[str, Setting] = {}
        # Large values are compared for the initializer and for the first call, at which a process pool would fork.
        self._thorough_scans = 2
        self._contexts: Optional[Tuple[Context, Context]] = None

    def add_to(self, context: Context) -> Context:
        """The same object for as long as nothing changes."""
        contexts = self._contexts
        if contexts is not None and contexts[0] is context and self._module_count == len(sys.modules):
            if not self._modules or self._holds() and contexts is self._contexts:
                return contexts[1]
        with self._lock:
            self._contexts = None
            if context.reloads != self._reloads:
                self._reloads = context.reloads
                self._attributes = {}
                self._modules = {}
                self._existed = set()
            if self._find_modules() or not self._holds():
                self._scan()
            with_settings = context._replace(settings=self._settings)
            if contexts is not None and with_settings == contexts[1]:
                with_settings = contexts[1]
            self._contexts = context, with_settings
            return with_settings

    def _holds(self) -> bool:
        for dependencies in self._dependencies:
            if not dependencies.holds():
                return False
        return not self._thorough_scans and self._watch.holds()

    def _find_modules(self) -> bool:
        """Returns whether they have changed."""
        self._module_count = len(sys.modules)
        modules = _own_modules()
        if modules == self._modules:
            return False
        self._modules = modules
        self._sources = {name: _sources.of_file(str(module.__file__)) for name, module in modules.items()}
        return True

    def _scan(self) -> None:
        scripts = _script_sources() if self._modules else []
        for source in (*self._sources.values(), *scripts):
            self._assigned |= source.assigned
            self._mentioned |= source.mentioned
            self._deleted |= source.deleted
        watch = Watch()
        attributes = {}
        absent = {}
        for name, module in self._modules.items():
            values, owners = attributes_of(module)
            absent.update(self._absent(name, owners))
            for script in scripts:
                self._warn_of_hidden_settings(module, script)
            for owner in owners:
                for member in watch.add_shallow(namespace_of(owner), is_namespace=True):
                    _caches.watch(member)
            for key, value in values.items():
                try:
                    attribute = self._look_at(key, value, self._sources[name])
                except Exception:  # A proxy may refuse even to tell its class.
                    continue
                if attribute is not None:
                    if self._is_internal(key.partition(":")[2], self._sources[name]):
                        attribute.leave_to_workers()
                    attributes[key] = attribute
                    watch.include(attribute.watch)
        self._attributes = attributes
        self._refer()
        settings = _Held({key: self._pack(key, attribute) for key, attribute in attributes.items()})
        settings.update(absent)
        settings.blobs = [blob for attribute in attributes.values() for blob in attribute.blobs]
        self._settings = settings
        self._dependencies = [attribute.dependencies for attribute in attributes.values() if attribute.dependencies]
        self._watch = watch
        self._thorough_scans = max(self._thorough_scans - 1, 0)

    def _warn_of_hidden_settings(self, module: types.ModuleType, script: _sources.Source) -> None:
        attributes = vars(module)
        hidden = [f"{name}()" for name in script.with_changed_results if type(attributes.get(name)) is LRU_CACHE]
        hidden += [name for name in script.mentioned if type(attributes.get(name)).__name__ in ("ContextVar", "_local")]
        for name in hidden:
            self._graph.warn(f"what the script sets in {module.__name__}.{name} does not reach tasks: set it in the initializer")

    def _absent(self, module: str, owners: Tuple[Any, ...]) -> Dict[str, Setting]:
        """Returns settings for what the module's text binds and the caller lacks. Its import may never have bound that."""
        source = self._sources[module]
        namespaces = {owner.__qualname__ if isinstance(owner, type) else "": vars(owner) for owner in owners}
        absent = {}
        for path in source.bound:
            owner, _, name = path.rpartition(".")
            key = f"{module}:{path}"
            if name in namespaces.get(owner, ()):
                self._existed.add(key)
            elif owner in namespaces:
                is_deleted = name in self._deleted or key in self._existed and name not in source.internal
                absent[key] = Setting(None, b"", False, is_deleted)
        return absent

    def _is_internal(self, path: str, source: _sources.Source) -> bool:
        """Whether an attribute may describe the caller's process, and is not known to be a setting."""
        name = path.rpartition(".")[2]
        if name in self._assigned:
            return False
        return name in source.internal or path in source.with_computed_members and name not in self._mentioned

    def _look_at(self, key: str, value: Any, source: _sources.Source) -> Optional[_Attribute]:
        path = key.partition(":")[2]
        known = self._attributes.get(key)
        if known is None:
            was_deleted = key in self._settings and self._settings[key].is_deleted
            is_assigned = was_deleted or path.rpartition(".")[2] in self._assigned
            origin = source.imported.get(path)
            if origin and origin not in self._modules and not is_assigned and not callable(value):
                # It is the state of an installed package, such as `sys.path`.
                return None
            return _Attribute(value, path, source, is_assigned, has_changed=False)
        if known.value is not value:
            return _Attribute(value, path, source, is_assigned=True, has_changed=True)
        if known.has_changed(self._thorough_scans > 0):
            return _Attribute(value, path, source, known.is_assigned, has_changed=True)
        return known

    def _refer(self) -> None:
        """Other values refer to the objects that workers have from their imports, and keep equal to the caller's."""
        objects: Dict[int, Reference] = {}
        for key, attribute in self._attributes.items():
            if attribute.is_in_place and attribute.is_watched():
                objects.setdefault(id(attribute.value), key)
        self._graph.refer_to_modules(objects)

    def _pack(self, key: str, attribute: _Attribute) -> Setting:
        if attribute.setting is None or attribute.dependencies is not None and not attribute.dependencies.holds():
            definitions = b""
            if attribute.is_sent:
                value = contents_of(attribute.value) if attribute.is_in_place else attribute.value
                (definitions, attribute.blobs), attribute.dependencies = self._graph.pack_setting(key, value)
            attribute.setting = Setting(attribute.fingerprint.checksum, definitions, attribute.is_in_place)
        return attribute.setting
