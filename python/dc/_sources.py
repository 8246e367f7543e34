"""Reads from a module's text where the values of its attributes come from, since dc may be imported after the module."""

from __future__ import annotations

import ast
import functools
import linecache
import warnings
from typing import Any, Dict, List, Set

_NEW_OBJECTS = (ast.Dict, ast.List, ast.Set, ast.DictComp, ast.ListComp, ast.SetComp, ast.Call)
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class Source:
    def __init__(self, text: str) -> None:
        # The attributes of any module or class that this text assigns after an import, by their last names.
        self.assigned: Set[str] = set()
        # Those that its functions assign for their own ends, such as a flag that says that this process is initialised.
        self.internal: Set[str] = set()
        # These are the attributes of any module or class that this text deletes, by their last names.
        self.deleted: Set[str] = set()
        # These are the attributes that an import of the module may bind.
        self.bound: Set[str] = set()
        # The module's attributes whose values may depend on the process, such as the name of the host.
        self.computed: Set[str] = set()
        # Those of them that hold the result of a call, such as a dict with a temporary directory.
        self.with_computed_members: Set[str] = set()
        # The attributes of other modules and objects that this text names.
        self.mentioned: Set[str] = set()
        # The module's attributes that each import binds to an object of their own.
        self.created: Set[str] = set()
        # Those that it imports, each with its module; a relative one is "".
        self.imported: Dict[str, str] = {}
        # These are the functions whose results this text changes, as by `settings().size = 7`.
        self.with_changed_results: Set[str] = set()
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                tree = ast.parse(text)
        except (SyntaxError, ValueError):
            return
        self._read_body(tree.body, "")
        nodes = list(ast.walk(tree))
        for node in nodes:
            self._read_assignment(node)
        changed = [node.value for node in nodes if isinstance(node, (ast.Attribute, ast.Subscript)) and isinstance(node.ctx, ast.Store)]
        variables = {node.id for node in changed if isinstance(node, ast.Name)}
        changed += [node.value for node in nodes if isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") in variables]
        for call in changed:
            if isinstance(call, ast.Call):
                self.with_changed_results.add(getattr(call.func, "attr", getattr(call.func, "id", "")))

    def _read_assignment(self, node: ast.AST) -> None:
        if isinstance(node, ast.alias):
            self.mentioned.add(node.name)
        elif isinstance(node, ast.Attribute):
            self.mentioned.add(node.attr)
            if not isinstance(node.ctx, ast.Load) and getattr(node.value, "id", "") not in ("self", "cls"):
                names = self.assigned if isinstance(node.ctx, ast.Store) else self.deleted
                names.add(node.attr)
        elif isinstance(node, _FUNCTIONS):
            self._read_function(node)
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("setattr", "delattr"):
            names = self.assigned if getattr(node.func, "id") == "setattr" else self.deleted
            names.update(str(name.value) for name in node.args[1:2] if isinstance(name, ast.Constant))

    def _read_function(self, function: Any) -> None:
        """A setting is what a function copies from an argument, without a condition."""
        names: Set[str] = set()
        for node in ast.walk(function):
            if isinstance(node, ast.Global):
                names.update(node.names)
            elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and getattr(node.value, "id", "") == "cls":
                names.add(node.attr)
        self.internal |= names
        arguments = {node.arg for node in ast.walk(function.args) if isinstance(node, ast.arg)}
        for statement in function.body:
            if isinstance(statement, ast.Assign) and getattr(statement.value, "id", "") in arguments:
                self.assigned |= names & {getattr(target, "id", getattr(target, "attr", "")) for target in statement.targets}

    def _read_body(self, body: List[ast.stmt], prefix: str) -> None:
        for statement in body:
            if isinstance(statement, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
                self.bound.add(prefix + statement.name)
            if isinstance(statement, ast.ClassDef):
                self._read_body(statement.body, f"{prefix}{statement.name}.")
            elif not isinstance(statement, _FUNCTIONS):
                self._read_statement(statement, prefix)

    def _read_statement(self, statement: Any, prefix: str) -> None:
        nodes = list(ast.walk(statement))
        for node in nodes:
            if isinstance(node, ast.ImportFrom):
                module = "" if node.level else node.module or ""
                self.imported.update({prefix + (alias.asname or alias.name): module for alias in node.names})
        names = {prefix + node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        self.bound |= names
        self.bound.update(prefix + (node.asname or node.name) for node in nodes if isinstance(node, ast.alias))
        if not isinstance(statement, (ast.Assign, ast.AnnAssign)):
            self.computed |= names
        elif statement.value is not None:
            if any(map(self._may_vary, ast.walk(statement.value))):
                self.computed |= names
            self.created -= names
            if isinstance(statement.value, _NEW_OBJECTS):
                self.created |= names
                if any(isinstance(node, ast.Call) and node is not statement.value for node in nodes):
                    self.with_computed_members |= names

    def _may_vary(self, node: ast.AST) -> bool:
        return isinstance(node, (ast.Call, ast.Subscript)) or isinstance(node, ast.Name) and node.id in self.computed


@functools.lru_cache(maxsize=4096)
def of_text(text: str) -> Source:
    return Source(text)


def of_file(file: str) -> Source:
    linecache.checkcache(file)
    return of_text("".join(linecache.getlines(file)))
