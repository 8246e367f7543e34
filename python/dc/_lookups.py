"""Finds the modules in which code may look up a name that it computes. See docs/design/executor-kept.md."""

from __future__ import annotations

import dis
import functools
import re
import sys
import types
from typing import Any, Dict, FrozenSet, Iterator, List, Set

from ._own_files import is_own_source
from ._pack import closure_of, names_in
from ._watch import all_code

_ATTRIBUTE_LOADS = ("LOAD_ATTR", "LOAD_METHOD")
_NAME_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FAST", "LOAD_DEREF", "STORE_FAST_LOAD_FAST", *_ATTRIBUTE_LOADS)
# What follows the object in a call of `getattr` with a literal name, and perhaps a default.
_LITERAL_CALL = re.compile(r"LOAD_CONST (LOAD_(?!ATTR|METHOD)\w+ )?(PRE)?CALL")


def open_namespaces(functions: List[types.FunctionType], seen: List[Any]) -> Iterator[Dict[str, Any]]:
    """`seen` has the modules and classes that the functions reach."""
    passed = {name for function in functions for name in _passed_names(function.__code__)}
    holders = [vars(it) for it in seen if isinstance(it, (type, types.ModuleType))]
    for function in functions:
        holders += [function.__globals__, {function.__code__.co_freevars[at]: value for at, value in closure_of(function).items()}]
        used, every = names_in(function.__code__)
        finds_modules = "modules" in every and ("sys" in every or "modules" in used) or "import_module" in every or "__import__" in every
        if finds_modules or "__globals__" in every or not {"globals", "eval", "exec"}.isdisjoint(used):
            yield function.__globals__
        if finds_modules:
            spaces = [vars(it) for name, it in sys.modules.copy().items() if type(it) is types.ModuleType and name != "__main__"]
            yield from (it for it in spaces if is_own_source(it["__name__"], it.get("__file__")))
    held = {id(holder[name]) for holder in holders for name in passed if name in holder}
    for it in seen:
        if type(it) is types.ModuleType and (id(it) in held or it.__name__.rpartition(".")[2] in passed):
            yield vars(it)


@functools.lru_cache(maxsize=1024)
def _passed_names(code: types.CodeType) -> FrozenSet[str]:
    """The variables and attributes that the code uses for more than to take an attribute that it names."""
    passed: Set[str] = set()
    imports = []
    for inner in all_code(code):
        ops = [op for op in dis.get_instructions(inner) if op.opname not in ("EXTENDED_ARG", "PUSH_NULL")]
        for at, (op, following) in enumerate(zip(ops, ops[1:])):
            if op.opname in ("IMPORT_NAME", "IMPORT_FROM") and following.opname.startswith("STORE"):
                imports.append((op.argval.rpartition(".")[2], _names_of(following)[0]))
            elif op.opname.startswith(_NAME_LOADS) and op.opname != "LOAD_FAST_AND_CLEAR":
                *others, name = _names_of(op)
                passed.update(others if op.opname.startswith("LOAD") else ())
                is_dotted = following.opname in (*_ATTRIBUTE_LOADS, "STORE_ATTR") and following.argval not in ("__dict__", "__getattribute__")
                is_literal = ops[at - 1].argval in ("getattr", "hasattr") and _LITERAL_CALL.match(" ".join(it.opname for it in ops[at + 1 : at + 4]))
                if not is_dotted and not is_literal:
                    passed.add(name)
    return frozenset(passed.union(name for name, alias in imports if alias in passed))


def _names_of(op: dis.Instruction) -> List[str]:
    """Since Python 3.13 one instruction may have two."""
    return list(op.argval) if isinstance(op.argval, tuple) else [op.argval]
