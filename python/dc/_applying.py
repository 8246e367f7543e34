"""Gives the user's own modules in a worker the caller's settings, where these differ from the import's. See _settings.py."""

from __future__ import annotations

import gc
import pickle
import sys
import types
from contextlib import suppress
from typing import Any, Callable, Dict, Iterator, List, NoReturn, Optional, Set

from . import _caches, _handles, _unpack
from ._context import Setting
from ._handle_states import States, agree, states_of
from ._own_files import is_own_source

_ABSENT = object()


class _Withheld:
    """Stands in for a value that has not reached this worker, so that the tasks that use it fail, and no others."""

    def __init__(self, key: str, reason: str) -> None:
        name = key.replace(":", ".")
        object.__setattr__(self, "text", f"the caller's {name} does not reach tasks, because {reason}: set it in the initializer")

    def _refuse(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise RuntimeError(object.__getattribute__(self, "text"))

    __getattribute__ = __setattr__ = __call__ = __bool__ = __eq__ = __repr__ = __enter__ = __exit__ = _refuse
    __len__ = __iter__ = __getitem__ = __setitem__ = _refuse


class WorkerSettings:
    """It is also a finder of modules, so that a worker imports only those that its calls need."""

    def __init__(self) -> None:
        self._settings: Dict[str, Setting] = {}
        # The settings that have been dealt with. What the initializer or a task does to them stays until they change.
        self._seen: Dict[str, Optional[Setting]] = {}
        # By module: the checksums that its attributes had after the import.
        self._imported: Dict[str, Dict[str, Any]] = {}
        # By attribute: what its handles told after the import. Tasks may have changed them since.
        self._states: Dict[str, States] = {}
        # What settings have replaced, for the case that the caller takes them back.
        self._replaced: Dict[str, Any] = {}
        # The checksums of the values that have taken their places.
        self._given: Dict[str, Any] = {}
        # The values that are being unpickled.
        self._arriving: _unpack.Definitions = {}
        # The attributes that cannot be set, each with the reason. The initializer may still set them.
        self._missing: Dict[str, str] = {}
        self._initialized: Set[str] = set()
        self._is_ready = False
        # During an import: the modules that it has loaded so far.
        self._loading: Optional[List[types.ModuleType]] = None
        sys.meta_path.insert(0, self)
        _unpack.attribute = self._attribute

    def follow(self, settings: Dict[str, Setting], is_ready: bool) -> None:
        """It `is_ready` after the initializer."""
        self._settings = settings
        if is_ready and not self._is_ready:
            self._initialized = {key for module in list(self._imported) if module in sys.modules for key in self._changed_here(module)}
        self._is_ready = is_ready
        self._apply_changes()

    def _changed_here(self, module: str) -> Iterator[str]:
        from ._own_modules import DEFINED, Attributes, checksum_of

        for key, value in Attributes(sys.modules[module]).values.items():
            # The checksum of a handle changes by mere use.
            if _handles.at_import(key) and key not in self._given:
                if not _handles.are_imported(key, value) or states_of(_handles.at_import(key)) != self._states.get(key):
                    yield key
            elif value is not DEFINED and checksum_of(value) != self._given.get(key, self._imported[module].get(key)):
                yield key

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec: Any = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                if is_own_source(name, spec.origin) and hasattr(spec.loader, "exec_module"):
                    execute = spec.loader.exec_module
                    spec.loader.exec_module = lambda module: self._import(module, execute)
                return spec
        return None

    def _import(self, module: types.ModuleType, execute: Callable[[types.ModuleType], None]) -> None:
        """Settings wait for the end of the outermost import, since they may refer to any of its modules."""
        # A worker that imports none of the user's modules starts sooner without this one.
        from ._own_modules import DEFINED, Attributes, checksum_of, handles_in

        loading = self._loading
        if loading is not None:
            execute(module)
            loading.append(module)
            return
        before = {key: _checksum(key) for key in self._replaced if f"{module.__name__}:" in self._settings}
        containers = [(it, it.copy()) for it in map(_own, before) if type(it) in (list, dict, set)]
        loading = self._loading = []
        try:
            execute(module)
            loading.append(module)
        finally:
            self._loading = None
            for loaded in loading:
                values = Attributes(loaded).values
                self._imported[loaded.__name__] = {key: None if it is DEFINED else checksum_of(it) for key, it in values.items()}
                self._states.update((key, states_of(handles_in(it))) for key, it in values.items() if _handles.at_import(key))
            # A module may add itself to a list of another, in which the caller's value has it already.
            for container, contents in containers:
                container.clear()
                (container.extend if type(container) is list else container.update)(contents)
            for key, checksum in before.items():
                if _checksum(key) != checksum:
                    self._seen.pop(key, None)
                    _unpack.forget(key)
            self._apply_changes()

    def _apply_changes(self) -> None:
        imported = [key for checksums in self._imported.values() for key in checksums]
        for key in [*self._settings, *self._replaced, *imported]:
            self._apply(key)
        while self._is_ready and self._missing:
            self._withhold(*self._missing.popitem())

    def _attribute(self, key: str) -> Any:
        """For a pickle that refers to the attribute."""
        owner, name = _unpack.owner_of(key)
        self._apply(key)
        if key in self._arriving:
            return _unpack.value_of(key, {key: self._arriving[key]})
        return getattr(owner, name)

    def _apply(self, key: str) -> None:
        module, _, path = key.partition(":")
        setting = self._settings.get(key)
        if not path or module not in self._imported or f"{module}:" not in self._settings or self._seen.get(key, _ABSENT) == setting:
            return
        self._seen[key] = setting
        self._missing.pop(key, None)
        is_imported = key in self._imported[module]
        if setting is None and is_imported:
            # A submodule that the caller has not imported is no deleted attribute, and a cache fills itself again.
            if key.replace(":", ".") not in sys.modules and not path.endswith(_caches.RESULTS):
                self._bind(key, _ABSENT)
        elif setting is None or setting == Setting():
            self._restore(key)
        elif key in self._states and not agree(setting.handle_states, self._states[key]):
            self._missing[key] = "its position or contents may differ from those after an import"
        elif setting.failure:
            self._keep_own(key, setting)
        elif setting.checksum is None or setting.checksum != self._imported[module].get(key) or key in self._replaced:
            self._take(key, setting)

    def _restore(self, key: str) -> None:
        if key in self._replaced:
            self._bind(key, self._replaced[key])
            del self._replaced[key]

    def _keep_own(self, key: str, setting: Setting) -> None:
        """The worker's value can stand for one that cannot be sent only if it is known to be as good."""
        from ._own_modules import Handles, checksum_of

        handles = Handles.NAMED if setting.has_imported_handles else Handles.KNOWN
        if setting.checksum is not None and setting.checksum == checksum_of(self._replaced.get(key, _own(key)), handles):
            self._restore(key)
        elif setting.checksum is None and _handles.at_import(key):
            self._missing[key] = f"{setting.failure}, and was replaced, or imported before dc"
        else:
            self._missing[key] = setting.failure

    def _take(self, key: str, setting: Setting) -> None:
        try:
            if setting.origin:
                value = getattr(*_unpack.owner_of(setting.origin))
            else:
                definitions = pickle.loads(setting.definitions)
                self._arriving[key] = definitions[key]
                value = _unpack.value_of(key, definitions)
            if value is True and _own(key) is False and _setters(key):
                self._missing[key] = "it may say that the caller's process is initialised"
            elif value is not _own(key):
                self._bind(key, value)
                self._given[key] = setting.checksum
        except Exception as error:
            self._missing[key] = f"it could not be unpickled ({error!r})"
        finally:
            self._arriving.pop(key, None)

    def _withhold(self, key: str, reason: str) -> None:
        if key not in self._initialized and not self._is_set_on_first_use(key):
            # Of a cache or of defaults, the function is withheld.
            for part in (f".{_caches.RESULTS}", ".__defaults__", ".__kwdefaults__"):
                key = key.partition(part)[0]
            self._bind(key, _Withheld(key, reason))

    def _is_set_on_first_use(self, key: str) -> bool:
        """Whether a task will set this flag or handle as the caller did: only its setters use it, and they use no setting."""
        from ._own_modules import checksum_of

        setters = _setters(key)
        is_flag = _own(key) is False
        was_none = key not in self._replaced and self._imported[key.partition(":")[0]].get(key) == checksum_of(None)
        if not setters or setters != _users(key) or not (is_flag or was_none or _own(key) is None):
            return False
        settings = {other.partition(":")[2].rpartition(".")[2] for other in self._replaced}
        if is_flag:
            return all(settings.isdisjoint(code.co_names) for code in setters)
        return all(not code.co_argcount and not code.co_kwonlyargcount for code in setters)

    def _bind(self, key: str, value: Any) -> None:
        with suppress(AttributeError):  # Its owner may have been deleted or replaced.
            owner, name = _unpack.owner_of(key)
            if name == _caches.RESULTS:
                return _caches.fill(owner, value)
            self._replaced.setdefault(key, _own(key))
            self._initialized.discard(key)
            _unpack.functions.clear()
            if value is _ABSENT:
                delattr(owner, name)
            else:
                setattr(owner, name, value)
            # `singledispatch` remembers what it has found in its table.
            if ".__closure__" in key:
                _own(key.partition(".__closure__")[0])._clear_cache()


def _own(key: str) -> Any:
    try:
        owner, name = _unpack.owner_of(key)
    except (AttributeError, RuntimeError):
        return _ABSENT
    if type(owner) is _Withheld:
        return _ABSENT
    return vars(owner).get(name, _ABSENT) if isinstance(owner, (type, types.ModuleType)) else getattr(owner, name, _ABSENT)


def _checksum(key: str) -> Any:
    from ._own_modules import checksum_of

    value = _own(key)
    return None if value is _ABSENT else checksum_of(value)


def _users(key: str) -> List[types.CodeType]:
    """The functions of the attribute's module that name it."""
    module, _, path = key.partition(":")
    functions = [it for it in gc.get_objects() if type(it) is types.FunctionType and it.__globals__ is vars(sys.modules[module])]
    return [it.__code__ for it in functions if path.rpartition(".")[2] in it.__code__.co_names]


def _setters(key: str) -> List[types.CodeType]:
    """Those of them that test it, and then assign it. They set a flag to True, and to nothing else."""
    import dis

    name = key.partition(":")[2].rpartition(".")[2]
    setters = []
    for code in _users(key):
        ops = list(dis.get_instructions(code))
        uses = [at for at, op in enumerate(ops) if op.opcode in dis.hasname and op.argval == name]
        stores = [at for at in uses if ops[at].opname.startswith("STORE")]
        # The owner of an attribute is loaded between the value and the store.
        sets_true = all(any(op.argval is True for op in ops[at - 2 : at]) for at in stores)
        if stores and uses[0] < stores[0] and (sets_true or _own(key) is not False):
            setters.append(code)
    return setters
