"""Brings the caller's filters of warnings to a worker. Categories go by name, so that no package is imported for them."""

from __future__ import annotations

import sys
import warnings
from typing import Any, List, Tuple

# It is as in `warnings.filters`, but has the module and the name of each category.
Filter = Tuple[Any, ...]


def describe() -> List[Filter]:
    return [(action, text, _names(category), module, line) for action, text, category, module, line in warnings.filters]


def _names(category: Any) -> Tuple[Tuple[str, str], ...]:
    if isinstance(category, tuple):
        return tuple(name for member in category for name in _names(member))
    return category.names if isinstance(category, _ByName) else ((category.__module__, category.__name__),)


class _ByName(type):
    """The type of a stand-in for categories that this process may get later."""

    names: Tuple[Tuple[str, str], ...]

    def __subclasscheck__(cls, category: type) -> bool:
        return any((base.__module__, base.__name__) in cls.names for base in category.__mro__)


def _category(names: Tuple[Tuple[str, str], ...]) -> Any:
    if len(names) == 1 and names[0][0] == "builtins" and hasattr(sys.modules["builtins"], names[0][1]):
        return getattr(sys.modules["builtins"], names[0][1])
    return _ByName("_or_".join(name for _, name in names), (Warning,), {"names": names})


def apply(filters: List[Filter], before: List[Filter]) -> None:
    """Filters that the initializer or a task has added stay, behind those that the caller has added since `before`."""
    kept = [rule for rule in describe() if rule not in before]
    new_count = next((index for index, rule in enumerate(filters) if rule in before), len(filters))
    rules = dict.fromkeys([*filters[:new_count], *kept, *filters[new_count:]])
    warnings.resetwarnings()
    installed: Any = warnings.filters
    installed.extend((action, text, _category(names), module, line) for action, text, names, module, line in rules)
