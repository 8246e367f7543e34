"""The files and variables on which all results of a kept function depend. See docs/design/executor-kept.md."""

from __future__ import annotations

import hashlib
import os
import re
import sys
import time
from typing import Dict, Iterable, Mapping, Sequence, Set

from . import _reads, _versions
from ._reads import ARGUMENTS, MODULE, VARIABLE, Key, Versions

# Beside the kinds that workers see: a path that the program names, and one of these that tasks write.
NAMED, OUTPUT = "named", "output"
# Results have come from several versions of the input.
_MIXED = "mixed"
# A login or a job sets these, so they count only for a function that asks for them by name.
_OF_SESSION = re.compile(
    r"_|(OLD)?PWD|SHLVL|(COLOR)?TERM|COLUMNS|LINES|(WAYLAND_)?DISPLAY|XAUTHORITY|WINDOWID|TMUX|STY|KRB5CCNAME|HOSTNAME|TMPDIR"
    r"|TE?MP|USER|LOGNAME|WINDOW|GPG_TTY|LS_COLORS|PS1|MOTD_SHOWN|ENVIRONMENT|INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID|MANAGERPID|SESSION_MANAGER"
    r"|SECURITYSESSIONID|DESKTOP_STARTUP_ID|GPU_DEVICE_ORDINAL|ZE_AFFINITY_MASK|\w+_VISIBLE_DEVICES"
    r"|(TERM|SSH|TMUX|ZELLIJ|VSCODE|JPY|GNOME|KONSOLE|KITTY|ALACRITTY|WEZTERM|ITERM|TERMINATOR|TILIX|WT|WSL|STARSHIP|ATUIN|DBUS|XDG)_\w*"
    # An element of an array has the same index in each run, and programs choose their work by it.
    r"|(SLURMD?|SRUN|PBS|LSB|PMIX?|DC)_(?!ARRAY_(TASK_ID|INDEX|LINE)$)\w*"
)
# Looking for changes in directories takes at most this share of a map's time.
_LOOKING_SHARE = 0.1


def _variables(environment: Mapping[str, str], arguments: Sequence[str]) -> Dict[str, str]:
    """A batch job has its own copy of the script, and dc's directories in its search paths. Neither counts."""
    script = [os.path.normpath(it) for it in arguments[:1] if os.path.basename(it) not in (".tmp-script", "slurm_script")]
    variables = {**environment, ARGUMENTS: ascii([*script, *arguments[1:]])}
    for name in ("PATH", "PYTHONPATH"):
        entries = [it for it in variables.pop(name, "").split(":") if not it.endswith(("/dc/slurm", "/slurm-commands", "/lib/dc/python"))]
        if any(entries):
            variables[name] = ":".join(entries)
    return variables


class Inputs:
    """The workers have started with `environment` and `arguments`."""

    def __init__(self, keep: str, environment: Mapping[str, str], arguments: Sequence[str], module_files: Iterable[str]) -> None:
        self._keep = keep
        self._directory = os.getcwd()
        # A function with its own copy of `os.environ` sees the present values.
        self._environments = _variables(environment, arguments), _variables(os.environ, sys.argv)
        # The digest of the function covers these.
        self._module_files = {os.path.abspath(file) for file in module_files}
        # Paths are relative, so that a copy of the working directory is not checked against the original.
        self.record: Versions = {}
        # The entries that the record's owner has not stored yet.
        self.news: Versions = {}
        # The versions that names of several items or of the function had at the beginning.
        self._shared: Dict[str, str] = {}
        self._written: Set[str] = set()
        self._next_look = 0.0

    def path(self, name: str) -> str:
        return os.path.normpath(os.path.join(self._directory, os.path.expanduser(name)))

    def versions(self, names: Iterable[str]) -> Dict[str, str]:
        """Of those that exist, and are no outputs."""
        found = ((name, _versions.of_name(self.path(name), self._keep)) for name in names if not self.is_output(name))
        return {name: version for name, version in found if version}

    def version(self, key: Key) -> str:
        kind, name = key
        if kind == VARIABLE:
            names = [name] if name else sorted({it for values in self._environments for it in values if not _OF_SESSION.fullmatch(it)} - {ARGUMENTS})
            # A value may be a secret.
            return hashlib.sha256(ascii([(it, values.get(it)) for it in names for values in self._environments]).encode()).hexdigest()[:32]
        return _reads.version_of((kind, self.path(name)), self._keep)

    def begin(self, stored: Versions, names: Set[str], variables: Set[str]) -> str:
        """Takes the record of the stored results, and what the function names. If an input has changed, returns which."""
        self.record = {key: "" for key in stored if key[0] == OUTPUT}
        versions = self.versions(names)
        self._shared = {name: versions.get(name, "") for name in names}
        named = {(NAMED, name): version for name, version in versions.items()}
        named.update({(VARIABLE, name): self.version((VARIABLE, name)) for name in variables if any(name in it for it in self._environments)})
        inputs = {key: version for key, version in stored.items() if key[0] != OUTPUT and (key[0] != NAMED or not self.is_output(key[1]))}
        changed = [key for key, version in named.items() if inputs.get(key) != version]
        changed += [key for key, version in inputs.items() if key not in named and (key[0] == NAMED or self.version(key) != version)]
        self.record.update(named if changed else inputs)
        kind, name = min(changed, default=("", ""))
        return (f"the variable {name}" if name else "the environment") if kind == VARIABLE else name

    def share(self, names: Iterable[str], versions: Dict[str, str]) -> None:
        """Several items name these."""
        self._shared.update((name, versions.get(name, "")) for name in names)

    def add(self, read: Versions, written: Iterable[str] = ()) -> None:
        self._written.update(written)
        for (kind, name), version in read.items():
            if kind == VARIABLE:
                key = kind, name
                version = self.record.get(key) or self.version(key)
            elif kind == MODULE and name in self._module_files or _versions.is_kept(name, self._keep):
                continue
            else:
                key = kind, os.path.join(".", os.path.relpath(name, self._directory))
            if self.record.get(key) != version:
                self.record[key] = self.news[key] = _MIXED if key in self.record else version

    def is_output(self, name: str) -> bool:
        return (OUTPUT, name) in self.record

    def add_output(self, name: str) -> None:
        self.record[OUTPUT, name] = self.news[OUTPUT, name] = ""

    def look_for_outputs(self, is_last: bool) -> None:
        """Among the shared names. Libraries write unseen, but a file that was there before may also be an edited input."""
        began = time.monotonic()
        if began < self._next_look and not is_last:
            return
        versions = self.versions(self._shared)
        for name, before in self._shared.items():
            path = self.path(name)
            has_changed = not self.is_output(name) and versions.get(name, "") != before
            if has_changed and (not before or path in self._written or os.path.isdir(path)):
                self.add_output(name)
        self._next_look = began + (time.monotonic() - began) / _LOOKING_SHARE
