"""Gives the user's own modules in a worker the caller's settings, where these differ from the import's. See _settings.py."""

from __future__ import annotations

import pickle
import sys
import types
from contextlib import suppress
from typing import Any, Callable, Dict, List, Optional

from . import _unpack
from ._context import Setting
from ._own_files import is_own_source

_ABSENT = object()


class WorkerSettings:
    """It is also a finder of modules, so that a worker imports only those that its calls need."""

    def __init__(self, tell: Callable[..., None]) -> None:
        self._tell = tell
        self._settings: Dict[str, Setting] = {}
        # The settings that have been dealt with. What the initializer or a task does to them stays until they change.
        self._seen: Dict[str, Setting] = {}
        # By module: the checksums that its attributes had after the import.
        self._imported: Dict[str, Dict[str, Any]] = {}
        # What settings have replaced, for the case that the caller takes them back.
        self._replaced: Dict[str, Any] = {}
        # During an import: the modules that it has loaded so far.
        self._loading: Optional[List[types.ModuleType]] = None
        sys.meta_path.insert(0, self)

    def follow(self, settings: Dict[str, Setting]) -> None:
        self._settings = settings
        for key in self._seen.keys() - settings.keys():
            del self._seen[key]
            self._withdraw(key)
        self._apply_changes()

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
        from ._own_modules import Fingerprint, attributes_of

        loading = self._loading
        if loading is not None:
            execute(module)
            loading.append(module)
            return
        before = {key: _checksum(key) for key in self._replaced}
        loading = self._loading = []
        try:
            execute(module)
            loading.append(module)
        finally:
            self._loading = None
            for loaded in loading:
                values = attributes_of(loaded)[0]
                self._imported[loaded.__name__] = {key: Fingerprint(value).checksum for key, value in values.items()}
            # A module may add itself to a list of another, in which the caller's value has it already.
            for key, checksum in before.items():
                if _checksum(key) != checksum:
                    self._apply(key, self._seen[key])
            self._apply_changes()

    def _apply_changes(self) -> None:
        for key, setting in self._settings.items():
            imported = self._imported.get(key.partition(":")[0])
            seen = self._seen.get(key)
            if imported is None or setting == seen:
                continue
            self._seen[key] = setting
            if setting.checksum is None:
                differs = setting.is_deleted or bool(setting.definitions) or imported.get(key) is not None
            else:
                differs = key in self._replaced or setting.checksum != imported.get(key)
            if differs:
                self._apply(key, setting)

    def _apply(self, key: str, setting: Setting) -> None:
        from ._own_modules import refill

        if setting.is_deleted:
            return self._delete(key)
        if not setting.definitions:
            return self._warn(key, "the module computes it, and tasks keep that value; assign or delete it in the script to change that")
        try:
            _unpack.define(pickle.loads(setting.definitions))
            part = _unpack.defined[key]
            if isinstance(part, str):
                return self._warn(key, part)
            owner, name = _unpack.owner_of(key)
            own = vars(owner).get(name, _ABSENT)
            setattr(owner, name, refill(own, *part.value) if setting.is_in_place else part.value)
            self._replaced.setdefault(key, own)
            _unpack.functions.clear()
        except Exception as error:
            self._warn(key, f"it could not be set: {error!r}")

    def _delete(self, key: str) -> None:
        with suppress(AttributeError, KeyError):  # This process lacks it too.
            owner, name = _unpack.owner_of(key)
            self._replaced.setdefault(key, vars(owner)[name])
            delattr(owner, name)
            _unpack.functions.clear()

    def _withdraw(self, key: str) -> None:
        """The caller has deleted an attribute that it had added, or has put back the module's own function."""
        if key not in self._replaced:
            return
        replaced = self._replaced.pop(key)
        try:
            owner, name = _unpack.owner_of(key)
            if replaced is not _ABSENT:
                setattr(owner, name, replaced)
            elif name in vars(owner):
                delattr(owner, name)
        except AttributeError:  # Its owner has been replaced too.
            pass
        _unpack.functions.clear()

    def _warn(self, key: str, reason: str) -> None:
        self._tell("warning", f"{key.replace(':', '.')} differs between the caller and its tasks: {reason}")


def _checksum(key: str) -> Any:
    from ._own_modules import Fingerprint

    try:
        return Fingerprint(getattr(*_unpack.owner_of(key))).checksum
    except AttributeError:
        return None
