"""Generates scripts whose tasks depend on shared globals, closures, classes, partials and settings.

usage: random_scripts.py SEED DIRECTORY. Run the script there as `script.py POOL`, with dc, serial, fork or loky.

The script of an even seed changes its state between calls, and its tasks undo what they write: the serial run is right.
That of an odd seed sets its state first, and has an initializer and tasks whose writes stay: a forked pool is right.
"""

from __future__ import annotations

import random
import sys
from pathlib import Path
from typing import List

_MODULE = """\
import pathlib
LIMIT = 1
FOLDER = pathlib.Path("data")
OPTIONS = {"level": 2}
UNSET = object()
class Tuning:
    gain = 3
    def __init__(self): self.value = 4
tuning = Tuning()
STAGES = [tuning]
def shape(x): return x
def report(marker=UNSET, options=OPTIONS):
    return LIMIT, str(FOLDER), options["level"], Tuning.gain, STAGES[0].value, shape(1), marker is UNSET
"""

_HEAD = """\
import collections, concurrent.futures, copy, dataclasses, decimal, enum, functools, multiprocessing, sys, warnings
import own
from own import OPTIONS, UNSET, tuning
class Serial(concurrent.futures.Executor):
    def __init__(self, workers, initializer): initializer()
    def submit(self, function, *args):
        future = concurrent.futures.Future()
        future.set_result(copy.deepcopy(function)(*args))
        return future
def start(initializer):
    if sys.argv[1] == "fork":
        return concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"), initializer)
    if sys.argv[1] == "loky":
        return __import__("loky").ProcessPoolExecutor(1, initializer=initializer)
    return (Serial if sys.argv[1] == "serial" else __import__("dc").Executor)(1, initializer=initializer)
SCALE = 1
class Mode(enum.Enum):
    FAST = 1
class Plain:
    offset = 0
    def __init__(self, value): self.value = value
    def step(self, x):
        self.value += x
        return self.value * SCALE + self.offset
class Derived(Plain):
    def __init__(self, value):
        super().__init__(value)
        self.whole = self
        self.mode = Mode.FAST
class Slotted:
    __slots__ = ("value",)
    def __init__(self, value): self.value = value
@dataclasses.dataclass
class Record:
    value: object
class Custom(Plain):
    def __getstate__(self): return [self.value]
    def __setstate__(self, state): self.value = copy.copy(state)[0]
class Doubt(UserWarning): pass
def accessors(value):
    def get(): return value
    def put(new):
        nonlocal value
        value = new
    return get, put
get, put = accessors(0)
def is_error(category):
    with warnings.catch_warnings(record=True):
        try: warnings.warn("doubt", category)
        except Warning: return True
    return False
def gather(seen, x):
    seen["items"].append(x)
    return list(seen["items"])
"""

# Each is an expression that holds the object @, and the way from it to that object.
_HOLDERS = [
    ("@", ""),
    ("[0, @]", "[1]"),
    ("(@, 0)", "[0]"),
    ("{'key': @}", "['key']"),
    ("{**dict.fromkeys(range(2000)), 'key': @}", "['key']"),
    ("collections.deque([@])", "[0]"),
    ("collections.OrderedDict(key=@)", "['key']"),
    ("accessors(@)[0]", "()"),
    ("(lambda held=@: held)", "()"),
    ("functools.partial(lambda held: held, @)", "()"),
    ("type('Holder', (), {'held': @})", ".held"),
    ("Plain(@).step", ".__self__.value"),
]
_CLASSES = ["Plain", "Derived", "Slotted", "Record", "Custom"]
_SETTINGS = [
    "SCALE = @",
    "Plain.offset = @",
    "put(@)",
    "own.LIMIT = @",
    "own.FOLDER = own.FOLDER / '@'",
    "OPTIONS['level'] = @",
    "own.Tuning.gain = @",
    "tuning.value = @",
    "own.shape = lambda x: x * SCALE + @",
    "decimal.getcontext().prec = 1 + @ % 40",
    "warnings.simplefilter(['error', 'ignore'][@ % 2], Doubt)",
    "warnings.simplefilter(['error', 'ignore'][@ % 2], UserWarning)",
]
_READINGS = ["Derived(1).step(x)", "get()", "own.report(UNSET)", "1 / decimal.Decimal(7)", "is_error(Doubt)", "OPTIONS is own.OPTIONS"]


class _Script:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._is_forked = reference_pool(seed) == "fork"
        self._lines = [_HEAD]
        # For each global, the expression that leads from it to an object with a number as its value.
        self._paths: List[str] = []
        self._tasks: List[str] = []

    def text(self) -> str:
        for index in range(8):
            self._bind(index)
        for _ in range(8):
            self._change()
        for _ in range(5):
            self._define_task()
        setup = f"{self._path()}.value = own.LIMIT = -1" if self._is_forked else "pass"
        self._lines += [f"def setup(): {setup}", "pool = start(setup)"]
        for _ in range(40):
            if not self._is_forked and self._random.random() < 0.6:
                self._change()
            self._call()
        return "\n".join([*self._lines, "pool.shutdown()", ""])

    def _path(self) -> str:
        return self._random.choice(self._paths)

    def _bind(self, index: int) -> None:
        holders = [*_HOLDERS, *((f"{name}(@)", ".value") for name in _CLASSES)]
        value = self._object()
        path = ""
        for holder, step in self._random.choices(holders, k=self._random.randint(0, 2)):
            value = holder.replace("@", value)
            path = step + path
        self._lines.append(f"g{index} = {value}")
        self._lines.append(f"def reach{index}(): return g{index}{path}")
        self._paths[index : index + 1] = [f"reach{index}()"]

    def _object(self) -> str:
        if self._paths and self._random.random() < 0.65:
            return self._random.choice([*self._paths, "tuning"])
        return f"{self._random.choice(_CLASSES)}({self._random.randrange(3)})"

    def _change(self) -> None:
        choice = self._random.random()
        number = str(self._random.randrange(100))
        if choice < 0.25:
            self._bind(self._random.randrange(len(self._paths)))
        elif choice < 0.5:
            self._lines.append(f"{self._path()}.value = {number}")
        else:
            self._lines.append(self._random.choice(_SETTINGS).replace("@", number))

    def _define_task(self) -> None:
        name = f"task{len(self._tasks)}"
        self._tasks.append(name)
        written = self._path()
        readings = [f"{self._path()}.value", f"{self._path()} is {self._path()}", *self._random.sample(_READINGS, 3)]
        undo = "pass" if self._is_forked else f"{written}.value -= x; put(get() - x)"
        body = [f"{written}.value += x; put(get() + x)", f"seen = {', '.join(readings)}", undo, "return seen"]
        self._lines.append("\n    ".join([f"def {name}(x):", *body]))

    def _call(self) -> None:
        task = self._random.choice(self._tasks)
        functions = [task, task, task, f"functools.partial({task})", "functools.partial(gather, {'items': []})"]
        functions.append(f"{self._random.choice(['Plain', 'Derived', 'Custom'])}(5).step")
        if not self._is_forked:
            functions.append(f"lambda x, held={self._path()}: (held is {self._path()}, held.value, {task}(x))")
        function = self._random.choice(functions)
        call = self._random.choice(["pool.submit(@, 7).result()", "list(pool.map(@, [1] * 5))"]).replace("@", function)
        if self._is_forked and "map" in call:
            # Items may run in any order.
            call = f"sorted(map(repr, {call}))"
        self._lines.append(f"print({len(self._lines)}, {call})")


def reference_pool(seed: int) -> str:
    return "fork" if seed % 2 else "serial"


def write(seed: int, directory: Path) -> None:
    (directory / "own.py").write_text(_MODULE)
    (directory / "script.py").write_text(_Script(seed).text())


if __name__ == "__main__":
    write(int(sys.argv[1]), Path(sys.argv[2]))
