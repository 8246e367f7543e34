"""Pickles generators of random numbers so that workers do not repeat each other, unless they were seeded."""

from __future__ import annotations

import functools
import importlib
import sys
from typing import Any

TYPE_NAMES = ("Random", "RandomState", "Generator")
# The generators behind the functions of `random` and `numpy.random`.
_DEFAULTS = (("random", "_inst"), ("numpy.random.mtrand", "_rand"))
# A seed of more bits is taken to come from the system.
_SEED_BITS = 96
_MASK = (1 << 32) - 1


def reduce(generator: Any, is_global: bool) -> Any:
    """An unseeded generator among a script's globals is made anew, as it is when a worker imports a module."""
    for module, name in _DEFAULTS:
        if generator is getattr(sys.modules.get(module), name, None):
            return default, (module, name)
    kind = type(generator)
    if is_global and kind.__module__ == "random" and _is_unseeded_twister(generator.getstate()[1]):
        return kind, ()
    if is_global and kind.__module__.startswith("numpy.random"):
        bits = getattr(generator, "_bit_generator", None)
        entropy = getattr(getattr(bits, "_seed_seq", None), "entropy", None)
        if isinstance(entropy, int) and entropy.bit_length() > _SEED_BITS:
            return unseeded, (kind, type(bits))
    return NotImplemented


@functools.lru_cache(maxsize=16)
def _is_unseeded_twister(state: Any) -> bool:
    """Undoes the seeding of an unused Mersenne Twister. A user's seed has a few words, which repeat; the system's has 624."""

    def mixed(word: int, factor: int) -> int:
        return (word ^ word >> 30) * factor & _MASK

    base = [19650218]
    for at in range(1, 624):
        base.append(mixed(base[-1], 1812433253) + at & _MASK)
    first = {at: (state[at] + at & _MASK) ^ mixed(state[at - 1], 1566083941) for at in range(3, 624)}
    words = {first[at] - (base[at] ^ mixed(first[at - 1], 1664525)) & _MASK for at in range(4, 624)}
    return bool(state[0] == 1 << 31 and len(words) > 600)


def default(module: str, name: str) -> Any:
    return getattr(importlib.import_module(module), name)


def unseeded(kind: Any, bits: Any) -> Any:
    return kind(bits())
