"""Checks the options and the halo of `map_blocks`."""

from __future__ import annotations

import numbers
import shlex
from typing import Any, Dict, List, Mapping, Optional, Sequence, Tuple, Union

from ._block_task import dcspool

# The options of dcrun that are known to have their effect. dc-python(3) lists them too.
_WITH_VALUE = """
    -n -np --ntasks -c --cores --cpus-per-task --bind --cpu-bind -m --distribution --mem --mem-per-cpu --gpus --gpus-per-task
    --gres --save-cost -D --chdir -J --job-name -p --queue --partition -A --account -C --constraint --qos
    --reservation -L --licenses -N --nodes --ntasks-per-node --ppn --tasks-per-node -w --nodelist -x --exclude -d --dependency
    --bcast --sched --hostfile --machinefile --agent -o --output -e --error -i --input --restarts --max-restarts --restart-on
    --stall -t --time --time-min --subtask-time --retry-time --retry-mem --notify --signal --gather --container
    --container-image --container-mounts --container-workdir --container-env --container-name
""".split()
_FLAGS = """
    --oversubscribe --compat-env --nice --exclusive --local -l --label -u --unbuffered --keep-going -K -K0 -K1
    --kill-on-bad-exit --requeue --keep --force --web --container-writable --container-remap-root --no-container-mount-home
""".split()
# dcrun would refuse an area that its first blocks exceed, of which a dynamic split has only one for each worker.
_OWN = ("--halo", "--periodic", "--max-area")
_REMEDIES = {
    "--domain": "give mask=",
    "--merge": "give out=",
    "--fill": "call fillna() on the result",
    "--partial": "give keep= and --keep-going",
    **dict.fromkeys(["--spool", "--continue", "--resume", "--rerun"], "give keep="),
}

Halo = Union[None, int, Mapping[str, int]]
Periodic = Union[None, bool, str, Sequence[str]]


class BlockOptions:
    """The options for dcrun, and those among them that `map_blocks` carries out itself."""

    def __init__(self, options: Union[str, Sequence[str]], workers: Optional[int]) -> None:
        self._words: List[str] = []
        self._values: Dict[str, str] = {}
        waiting = [] if workers is None else ["-n", str(workers)]
        waiting += shlex.split(options) if isinstance(options, str) else map(str, options)
        while waiting:
            self._take_option(waiting)

    def _take_option(self, waiting: List[str]) -> None:
        words = [waiting.pop(0)]
        name, _, value = words[0].partition("=")
        if name not in (*_WITH_VALUE, *_FLAGS):
            if name[:2] in _FLAGS:
                waiting[:0] = [name[:2], f"-{words[0][2:]}"]
                return
            if name[:2] in _WITH_VALUE:
                value = words[0][2:]
                name = name[:2]
            elif name not in _OWN:
                remedy = _REMEDIES.get(name, "leave it out; dc-python(3) lists those that work")
                raise ValueError(f"map_blocks cannot honour the option {name}: {remedy}")
        if name not in _FLAGS and name == words[0]:
            if not waiting:
                raise ValueError(f"the option {name} needs a value")
            value = waiting.pop(0)
            words.append(value)
        if name not in _OWN:
            self._words += words
        elif name in self._values:
            raise ValueError(f"the option {name} is given twice: give it once")
        self._values[name] = value

    def for_dcrun(self) -> List[str]:
        return self._words

    def is_forced(self) -> bool:
        return "--force" in self._values

    def workers(self) -> Optional[int]:
        counts = (self._values.get(name, "") for name in ("-n", "-np", "--ntasks"))
        return next((int(count) for count in counts if count.isdecimal()), None)

    def area_max(self) -> Optional[int]:
        text = self._values.get("--max-area")
        if text is not None and not (text.isdecimal() and int(text)):
            raise ValueError(f"--max-area must be a number of cells from 1 on, not {text!r}")
        return None if text is None else int(text)

    def _either(self, name: str, argument: Any) -> Any:
        text = self._values.get(f"--{name}")
        if text is None:
            return argument
        value = int(text) if text.isdecimal() else text
        if argument not in (None, value):
            raise ValueError(f"{name}={argument!r} contradicts the option --{name} {text}: give one of them")
        return value

    def halo_widths(self, halo: Halo, data: Any, dims: Tuple[str, ...]) -> Tuple[int, ...]:
        """The width on each cut axis. Other axes are whole, and so have any halo that is asked for."""
        given = self._either("halo", halo)
        if not isinstance(given, Mapping):
            given = dict.fromkeys(dims, 0 if given is None else given)
        widths = {}
        for name, width in given.items():
            if not isinstance(width, numbers.Integral) or int(width) < 0:
                raise ValueError(f"halo must be a number of cells from 0 on, or a dict with one for each axis, not {width!r}")
            widths[_find_axis("halo", name, data, dims)] = int(width)
        return tuple(widths.get(dim, 0) for dim in dims)

    def periodic_dims(self, periodic: Periodic, data: Any, dims: Tuple[str, ...], widths: Tuple[int, ...]) -> Tuple[str, ...]:
        names = self._either("periodic", periodic) or ()
        if names is True:
            names = dims
        elif names == "xy" and "xy" not in data.dims:
            names = ("x", "y")
        elif isinstance(names, Mapping):
            names = [name for name, wraps in names.items() if wraps]
        elif not isinstance(names, (list, tuple, set)):
            names = [names]
        found = {_find_axis("periodic", name, data, dims) for name in names}
        for dim in found:
            if dim not in dims:
                raise ValueError(f"periodic names {dim}, but only {dims} are cut: wrap that axis in the function")
            if not widths[dims.index(dim)]:
                raise ValueError(f"periodic has no effect without a halo along {dim}: give halo=")
        return tuple(dim for dim in dims if dim in found)


def _find_axis(argument: str, name: Any, data: Any, dims: Tuple[str, ...]) -> Any:
    """x and y also stand for the cut axes of those directions, or else for the columns and rows."""
    if name in data.dims:
        return name
    directions = {dim: dcspool._direction(str(dim), data[dim])[0] for dim in dims}
    unclaimed = [way for way in "xy" if way not in directions.values()]
    for dim in reversed(dims):
        if name == (directions[dim] or unclaimed.pop(0)):
            return dim
    raise ValueError(f"{argument} names {name!r}, which is no axis of the data: choose from {dims}")
