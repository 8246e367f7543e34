"""A script's state in its tasks: what the generated scripts of test_random_scripts.py do not show."""

from __future__ import annotations

import importlib.util
import textwrap
import unittest
from unittest import mock

import test_scripts


class State(test_scripts.ScriptCase):
    def test_only_a_changed_global_travels_again(self) -> None:
        script = """
            import tracemalloc
            class Rate: value = 0
            class Model: version = 1
            rate, model, table, cache = Rate(), Model(), dict.fromkeys(map(str, range(30_000)), 1), []
            model.rate = rate
            def load():
                model.rate.value = 5
                cache.append(rate.value)
            def look(): return model.version, model.rate is rate, rate.value, cache, table["7"]
            pool = Executor(1, initializer=load)
            print(pool.submit(look).result())
            Model.version, cache = 2, []
            pool.submit(support.until, Path("gate").exists)
            tracemalloc.start()
            calls = [pool.submit(look) for _ in range(100)]
            print(tracemalloc.get_traced_memory()[1] < 3 << 20)
            tracemalloc.stop()
            Path("gate").touch()
            print(calls[-1].result())
            table["7"] = 1.0
            print(pool.submit(look).result())
            class Reader:
                def read(self): return rate.value, model.version
            print(pool.actor(Reader).read().result())
        """
        self.prints(script, "(1, True, 5, [5], 1) | True | (2, True, 5, [], 1) | (2, True, 5, [], 1.0) | (5, 2)")

    def test_globals_that_hand_objects_on_and_maps_that_overlap(self) -> None:
        script = """
            def look(): return one[1] is other[0] or other[1] is one[0]
            pool = Executor(1)
            other = [[], []]
            seen = set()
            for _ in range(40):
                one = [other[1], []]
                seen.add(pool.submit(look).result())
                other = [one[1], []]
                seen.add(pool.submit(look).result())
            print(seen)
            class Item:
                def read(self): return SCALE
            pool.submit(support.until, Path("gate").exists)
            maps = []
            for SCALE in (1, 2):
                maps.append(pool.map(lambda item: item.read(), [Item()] * 50))
            Path("gate").touch()
            print(*map(set, maps))
        """
        self.prints(script, "{True} | {1} {2}")

    def test_items_begin_with_the_bound_values_of_the_caller(self) -> None:
        script = """
            import functools, operator
            def counter():
                count = 0
                def step(_):
                    nonlocal count
                    count += 1
                    return step and count
                return step
            def late(seen, x):
                seen += [x] * (x > 20)
                return max(len(seen), 1)
            functions = counter(), functools.partial(next, iter([1, 2]))
            pool = Executor(1)
            for function in (*functions, functools.partial(late, []), lambda x, seen=[]: late(seen, x)):
                print({*pool.map(function, range(40)), *pool.map(function, [30]), *(pool.submit(function, 30).result() for _ in "abc")})
            print(*pool.map_reduce(lambda x, seen=[]: [("sum", late(seen, x))], operator.add, range(40)))
        """
        self.prints(script, "{1} | {1} | {1} | {1} | ('sum', 40)")

    def test_a_setting_arrives_or_the_task_that_uses_it_fails(self) -> None:
        modules = {
            "base": "import os, threading\nPID = os.getpid()\nLOCK = threading.Lock()\nNAMES = []\nGUARD = None\nSIZE = 1\ndef read(): return 1",
            "plugin": "import base\nbase.NAMES.append('plugin')\ndef size(default=base.SIZE): return default",
            "late": "VALUE = 1",
            "installed": "import os\nPID = os.getpid()",
        }
        (self.place / "installed-1.dist-info").mkdir()
        (self.place / "installed-1.dist-info/RECORD").write_text("installed.py,,\n")
        for name, text in modules.items():
            (self.place / f"{name}.py").write_text(text)
        script = """
            import base, installed, threading, warnings
            base.SIZE = 2
            import plugin
            base.GUARD = threading.Lock()
            def load():
                __import__("late").VALUE = 2
                warnings.simplefilter("error", FutureWarning)
            pool = Executor(1, initializer=load)
            print(pool.submit(lambda: base.PID != installed.PID == os.getpid()).result(), pool.submit(lambda: (plugin.size(), base.NAMES)).result())
            import late
            warnings.simplefilter("ignore", BytesWarning)
            print(pool.submit(lambda: late.VALUE).result(), repr(pool.submit(warnings.warn, "soon", FutureWarning).exception()))
            for base.read in (lambda: 2, base.read):
                print(pool.submit(lambda: base.read()).result())
            print(pool.submit(lambda: base.LOCK.acquire()).result(), "base.GUARD does not reach" in str(pool.submit(lambda: base.GUARD.acquire()).exception()))
            def guard(): base.GUARD = threading.Lock()
            pool.shutdown()
            print(Executor(1, initializer=guard).submit(lambda: base.GUARD.acquire()).result())
        """
        self.prints(script, "True (2, ['plugin']) | 2 FutureWarning('soon') | 2 | 1 | True True | True")

    def write_module(self, text: str) -> None:
        (self.place / "own.py").write_text(textwrap.dedent(text))

    def test_a_module_initialises_itself_in_each_process_unless_that_may_differ(self) -> None:
        self.write_module("""
            import ctypes, sqlite3, sys
            from os import environ
            LIBRARY = ctypes.CDLL("libm.so.6")
            DONE = FILLED = False
            ITEMS = []
            BASE = CHOSEN = None
            def use():
                global DONE, BASE
                if not DONE: sys.mark = 2
                DONE = True
                if BASE is None: BASE = sqlite3.connect(":memory:")
                return sys.mark, BASE.total_changes, LIBRARY.abs(-3), "DC_SUBTASK" in environ
            def fill():
                global FILLED
                if not FILLED: ITEMS.append(1)
                FILLED = True
                return ITEMS
            def connect(path=":memory:"):
                global CHOSEN
                if CHOSEN is None: CHOSEN = sqlite3.connect(path)
                return CHOSEN.total_changes
        """)
        script = """
            import own
            own.use(), own.fill(), own.connect("other")
            pool = Executor(1)
            print(pool.submit(own.use).result())
            print(*(str(pool.submit(function).exception()).split()[2] for function in (own.fill, own.connect)))
        """
        self.prints(script, "(2, 0, 3, True) | own.FILLED own.CHOSEN")

    @unittest.skipUnless(importlib.util.find_spec("numpy"), "needs numpy")
    def test_tasks_have_the_data_of_modules_however_it_was_changed(self) -> None:
        self.write_module("""
            import contextvars, functools, numpy, threading
            SCALE = 1
            TABLE = numpy.ones(3_000_000)
            numpy.save("mapped.npy", numpy.arange(3)) if not __import__("os").path.exists("mapped.npy") else None
            MAPPED = numpy.load("mapped.npy", mmap_mode="r")
            PRESETS = {"low": {"level": 1}, "high": {"level": 2}}
            CHOSEN = PRESETS["low"]
            mine = threading.local()
            mode = contextvars.ContextVar("mode", default=1)
            def load(text):
                global SCALE
                SCALE = int(text)
            def counted(function):
                calls = [0]
                @functools.wraps(function)
                def wrapper(step=0):
                    calls[0] += step
                    return calls[0]
                return wrapper
            @counted
            def count(): pass
            @functools.lru_cache
            def options(name, *, kind=0): return {"order": 1}
            @functools.singledispatch
            def describe(value): return "any"
            scaled = lambda: SCALE
            class Model:
                @staticmethod
                @functools.lru_cache(None, typed=True)
                def options(): return {"order": 1}
            def look():
                cached = options("a", kind=1), options("b"), Model.options()
                return SCALE, int(TABLE[-1]), MAPPED.tolist(), PRESETS, CHOSEN, vars(mine), mode.get(), count(), cached, describe(1)
        """)
        script = """
            import functools, own
            @functools.lru_cache
            def options(): return {}
            scaled = own.scaled
            def look(): return own.look(), options(), scaled()
            changes = [
                "own.load('10')", "own.options('a', kind=1)['order'] = 7", "own.TABLE *= 5", "own.MAPPED = own.MAPPED[1:]",
                "vars(own).update(CHOSEN=own.PRESETS['high'])", "own.mine.size = 2", "own.mode.set(3)", "own.count(4)",
                "own.Model.options()['order'] = 8", "options()['order'] = 9", "own.options.cache_clear()", "own.CHOSEN['level'] = 6",
                "own.describe.register(int)(lambda value: 'int')", "own.load('11')",
            ]
            with Executor(1) as pool:
                print([change for change in changes if exec(change) or pool.submit(look).result() != look()])
            print(Executor(1).submit(look).result() == look())
        """
        self.prints(script, "[] | True")

    def test_classes_that_refer_to_themselves(self) -> None:
        script = """
            import abc, collections, dataclasses
            class Listing(abc.ABCMeta):
                made = []
                def __new__(meta, name, bases, members, **keywords):
                    Listing.made.append(name)
                    return super().__new__(meta, name, bases, members, **keywords)
            class Model(metaclass=Listing):
                known = []
                def __init_subclass__(cls, label): Model.known.append((label, cls))
            class Linear(Model, label="line"): pass
            class Cubic(Linear, label="cube"): pass
            @dataclasses.dataclass(frozen=True)
            class Point:
                x: int
            Point.names = {Point(0): "origin"}
            class Pair(collections.namedtuple("Pair", "a b")): pass
            Pair.zero = Pair(0, 0)
            class Shape: pass
            class Circle(Shape): pass
            def look():
                known = [(label, kind.__name__, kind is Linear) for label, kind in Model.known]
                return known, Listing.made, Point.names[Point(0)], Pair.zero, [kind.__name__ for kind in Shape.__subclasses__()]
            pool = Executor(1)
            print(pool.submit(lambda: Cubic.__name__).result(), pool.submit(look).result() == look())
            class Square(Model, label="square"): pass
            print(pool.submit(look).result() == look())
        """
        self.prints(script, "Cubic True | True")

    def test_a_global_that_can_no_longer_be_pickled_is_not_used_as_it_was(self) -> None:
        script = """
            import threading
            OPTIONS = {"size": 1}
            pool = Executor(1)
            print(pool.submit(lambda: OPTIONS["size"]).result())
            OPTIONS.update(size=2, lock=threading.Lock())
            print("could not be pickled" in str(pool.submit(lambda: OPTIONS["size"]).exception()))
        """
        self.prints(script, "1 | True")

    def test_workers_clear_the_caches_that_the_caller_clears(self) -> None:
        (self.place / "own.py").write_text("import functools\nSCALE = 2\n@functools.lru_cache\ndef read(): return SCALE")
        script = """
            import functools, own
            @functools.lru_cache
            def read(): return SCALE
            @functools.lru_cache
            def kept(): return SCALE
            class Model:
                @staticmethod
                @functools.lru_cache
                def read(): return SCALE
            def look(): return read(), Model.read(), own.read(), kept()
            pool = Executor(1)
            for SCALE in (2, 3, 4):
                own.SCALE = SCALE
                for cached in (read, Model.read, own.read):
                    cached.cache_clear()
                print(*pool.submit(look).result())
        """
        self.prints(script, "2 2 2 2 | 3 3 3 2 | 4 4 4 2")

    def test_a_deleted_attribute_is_deleted(self) -> None:
        (self.place / "own.py").write_text("EARLY = LATE = HIDDEN = 1\ndef hook(): pass\nclass Model: rate = 1")
        script = """
            import own
            def look(): return [name for name in ("EARLY", "LATE", "HIDDEN", "hook", "rate") if name in dir(own) + dir(own.Model)]
            hook = own.hook
            del own.EARLY, own.hook, own.Model.rate, vars(own)["HIDDEN"]
            pool = Executor(1)
            print(pool.submit(look).result())
            del vars(own)["LATE"]
            print(pool.submit(look).result())
            vars(own).update(EARLY=1, hook=hook)
            print(pool.submit(look).result())
        """
        self.prints(script, "['LATE'] | [] | ['EARLY', 'hook']")

    @unittest.skipUnless(importlib.util.find_spec("numpy"), "needs numpy")
    def test_a_new_equal_global_and_one_in_a_text_arrive(self) -> None:
        script = """
            def grow(): items.append(0); return len(items), eval("limit")
            pool = Executor(1)
            for limit in (5, 6, 7):
                items = []
                print(*pool.submit(grow).result())
        """
        self.prints(script, "1 5 | 1 6 | 1 7")

    def test_an_actor_refuses_calls_after_a_change_of_its_globals(self) -> None:
        script = """
            scale, table = 1.0, [1]
            class Model:
                def read(self): return scale * table[0]
            pool = Executor(1)
            model = pool.actor(Model)
            for scale, table[0] in [(float("1"), 1), (2.0, 1), (1.0, 3)]:
                try: print(model.read().result())
                except RuntimeError as error: print(str(error).split()[2])
        """
        self.prints(script, "1.0 | 'scale' | 'table'")

    @unittest.skipUnless(importlib.util.find_spec("numpy"), "needs numpy")
    def test_views_share_the_memory_of_their_base(self) -> None:
        script = """
            import numpy
            field = numpy.zeros((4, 3), order="F")
            parts = {"inner": field[1:3, ::-1]}
            large = numpy.zeros(1_000_000)
            head, tail, overlap = large[:10], large[-10:], large[5:15]
            def write(view, value): view[-1] = value
            def small(value): return write(parts["inner"], value) or (field[2, 0], parts["inner"][0, 0])
            pool = Executor(1)
            for field[1, 2] in (1, 2):
                print(*pool.submit(small, 7).result())
            print(pool.submit(lambda: head.base is not tail.base or head.base is None).result())
            print(pool.submit(lambda: write(head, 3) or overlap[4]).result(), pool.submit(lambda: write(tail, 4) or large[-1]).result())
        """
        self.prints(script, "7.0 1.0 | 7.0 2.0 | True | 3.0 4.0")

    def test_masked_arrays_and_matrices_share_the_memory_of_their_base(self) -> None:
        script = """
            import numpy
            field = numpy.zeros(3)
            sea, whole, row = numpy.ma.masked_array(field, [0, 1, 0], fill_value=9), numpy.ma.masked_array(field), field.view(numpy.matrix)
            def total(value):
                field[:] = value
                return sea.sum(), sea.filled()[1], whole.sum(), whole.mask is numpy.ma.nomask, row.sum(), type(row).__name__
            pool = Executor(1)
            print(*pool.submit(total, 2).result())
            sea[0] = numpy.ma.masked
            print(*pool.submit(total, 3).result())
        """
        self.prints(script, "4.0 9.0 6.0 True 6.0 matrix | 3.0 9.0 9.0 True 9.0 matrix")

    def test_a_worker_opens_its_own_connection_for_a_thread(self) -> None:
        script = """
            import sqlite3, threading
            local = threading.local()
            def ask():
                if not hasattr(local, "connection"):
                    local.connection = sqlite3.connect(":memory:")
                return local.connection.execute("select 7").fetchone()[0]
            print(ask(), Executor(1).submit(ask).result())
        """
        self.prints(script, "7 7")

    def test_a_replaced_handle_is_not_taken_for_that_of_the_import(self) -> None:
        self.write_module("""
            import queue, socket, sqlite3
            class Store: calls = 0
            base, link, numbers, store, jobs = sqlite3.connect("a"), socket.socket(), (it for it in [1]), Store(), queue.Queue()
            links, store.link = {"a": socket.socket()}, socket.socket()
            def count(): store.calls += 1
            def ask(): return 1
        """)
        script = """
            import own, socket, sqlite3
            def refused(pool):
                uses = "base.cursor", "link.fileno", "numbers.close", "links['a']", "store.link", "ask()", "jobs.put"
                errors = [pool.submit(lambda use: bool(eval(f"own.{use}")), use).exception() for use in uses]
                return [str(error).split()[2][4:] for error in errors if error]
            def connect(): own.link, own.store.link = socket.socket(), socket.socket()
            pool = Executor(1)
            print(refused(pool))
            pool.submit(own.count).result()
            first = own.link
            connect()
            own.base, own.numbers, own.links["a"], own.ask = sqlite3.connect("b"), (it for it in [2]), first, first.fileno
            print(*refused(pool))
            own.link = first
            print(*refused(pool))
            pool.shutdown()
            connect()
            print(*refused(Executor(1, initializer=connect)))
        """
        self.prints(script, "[] | base link numbers links store ask | base numbers links store ask | base numbers links ask")

    def test_a_handle_that_was_changed_in_place_is_not_taken_for_that_of_the_import(self) -> None:
        (self.place / "data").write_text("a\nb\n")
        self.write_module("""
            import logging, queue, sqlite3, tempfile, threading, zipfile
            rows, restored, asked, shared, pending, temporary, named = map(sqlite3.connect, [":memory:"] * 3 + list("abcd"))
            for _base in (rows, asked, shared, pending): _base.execute("CREATE TABLE IF NOT EXISTS t (x)")
            del _base
            cursor, writer = rows.cursor(), shared.cursor()
            moved, lines, closed, log, scratch = open("data"), open("data"), open("data"), open("log", "a"), tempfile.NamedTemporaryFile()
            numbers, jobs, event, lock = (it for it in [1, 2]), queue.Queue(), threading.Event(), threading.Lock()
            logger, archive, nested = logging.getLogger("own"), zipfile.ZipFile("data.zip"), {"file": open("data", "rb")}
        """)
        script = """
            import sqlite3, zipfile
            from concurrent.futures import ThreadPoolExecutor
            with zipfile.ZipFile("data.zip", "w") as archive: archive.write("data")
            import own
            def refused(pool):
                return [name for name in vars(own) if pool.submit(lambda name: bool(getattr(own, name)), name).exception()]
            def fill(): own.rows.execute("INSERT INTO t VALUES (1)"), own.rows.commit()
            pool = Executor(1)
            own.asked.execute("SELECT * FROM t").fetchall(), own.writer.execute("INSERT INTO t VALUES (1)"), own.shared.commit()
            own.log.write("x"), own.closed.close(), own.archive.read("data")
            print(refused(pool))
            fill()
            print(*ThreadPoolExecutor().submit(refused, pool).result())
            own.rows.backup(own.restored), own.pending.execute("INSERT INTO t VALUES (1)"), own.temporary.execute("CREATE TEMP TABLE t (x)")
            own.named.row_factory = sqlite3.Row
            own.moved.seek(2), next(own.lines), own.scratch.write(b"x"), next(own.numbers), own.jobs.put(1), own.event.set(), own.nested["file"].read()
            print(*refused(pool))
            own.moved.seek(0)
            print(pool.submit(lambda: own.moved.read(1)).result())
            pool.shutdown()
            print(Executor(1, initializer=fill).submit(lambda: own.rows.execute("SELECT * FROM t").fetchall()).result())
        """
        changed = "rows restored pending temporary named cursor moved lines scratch numbers jobs event nested"
        self.prints(script, f"[] | rows cursor | {changed} | a | [(1,)]")

    def test_a_connection_does_not_make_each_submit_pack_the_settings_again(self) -> None:
        self.write_module("import sqlite3\nBASE = sqlite3.connect(':memory:')")
        script = """
            import own
            from unittest import mock
            pool = Executor(1)
            for _ in range(3): pool.submit(int).result()
            with mock.patch("dc._settings.ModuleSettings._scan") as scan:
                print(pool.submit(int).result(), scan.call_count)
        """
        self.prints(script, "0 0")

    def test_a_kept_result_is_not_used_after_a_change_in_a_handle(self) -> None:
        self.write_module("FILE = open(__file__)\ndef read(count): return FILE.read(count)")
        script = """
            import own
            pool = Executor(1)
            print(*pool.map(own.read, [4], keep="kept"))
            own.FILE.seek(7)
            try: print(*pool.map(own.read, [4], keep="kept"))
            except RuntimeError as error: print(str(error).split()[2])
        """
        self.prints(script, "FILE | own.FILE")

    def test_a_module_from_before_dc_keeps_the_handles_that_can_be_compared(self) -> None:
        self.write_module("""
            import ctypes, socket, sqlite3, threading
            same, other, memory, filled = map(sqlite3.connect, ["a", "a", ":memory:", ":memory:"])
            event, log, library, link = threading.Event(), open("log", "a"), ctypes.CDLL("libm.so.6"), socket.socket()
            moved = open(__file__)
        """)
        script = """
            import own, sqlite3
            own.other = sqlite3.connect("b")
            own.filled.execute("CREATE TABLE t (x)")
            own.moved.seek(1)
            from dc import Executor
            pool = Executor(1)
            names = "same other memory filled event log library link moved".split()
            print(*(name for name in names if pool.submit(lambda name: repr(getattr(own, name)), name).exception()))
        """
        with mock.patch.object(test_scripts, "PRELUDE", ""):
            self.prints(script, "other filled link moved")

    def test_every_change_to_a_long_bound_list_is_undone(self) -> None:
        script = """
            import functools
            def use(table, change, index):
                seen = len(table), repr(table[-1:])
                if index > 2:
                    exec(change)
                return seen
            pool = Executor(1)
            changes = "table[-1] = 999.0", "table.clear()", "table *= 100", "table.pop()", "table.reverse()"
            print({seen for change in changes for seen in pool.map(functools.partial(use, list(range(1000)), change), range(9))})
        """
        self.prints(script, "{(1000, '[999]')}")

    def test_a_small_pool_uses_idle_cores(self) -> None:
        script = """
            def cores(): return len(os.sched_getaffinity(0)), os.environ["OMP_NUM_THREADS"], "OMP_PLACES" in os.environ
            def of(*options):
                with Executor(1, options=["--local", *options]) as pool:
                    return pool.submit(cores).result()
            for name in [name for name in os.environ if name.startswith(("OMP_", "SLURM_", "DC_JOB"))]:
                del os.environ[name]
            print(of()[:2] == of("-c", "auto")[:2], of("-c", "1")[1:], of("--bind", "core")[1:])
            os.environ["SLURM_JOB_ID"] = "1"
            print(of()[1:])
        """
        self.prints(script, "True ('1', True) ('1', True) | ('1', True)")
