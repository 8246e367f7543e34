"""A script's state in its tasks: what the generated scripts of test_random_scripts.py do not show."""

from __future__ import annotations

import importlib.util
import re
import unittest

import test_scripts
from support import DEADLINE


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

    def test_a_setting_arrives_or_is_named(self) -> None:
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
            print(pool.submit(lambda: base.PID == installed.PID == os.getpid()).result(), pool.submit(lambda: (plugin.size(), base.NAMES)).result())
            import late
            warnings.simplefilter("ignore", BytesWarning)
            print(pool.submit(lambda: late.VALUE).result(), repr(pool.submit(warnings.warn, "soon", FutureWarning).exception()))
            for base.read in (lambda: 2, base.read):
                print(pool.submit(lambda: base.read()).result())
        """
        out, err = self.start(script).communicate(timeout=DEADLINE)
        self.assertEqual(out.splitlines(), ["True (2, ['plugin'])", "2 FutureWarning('soon')", "2", "1"], err)
        self.assertEqual([line.split()[1] for line in err.splitlines() if "differs" in line], ["base.PID", "base.GUARD"])

    def test_a_module_initialises_itself_in_each_process(self) -> None:
        setter = "def scale(value):\n global SCALE\n SCALE = value"
        lazy = "def use():\n global DONE\n if not DONE: sys.mark = 2\n DONE = True\n return sys.mark * SCALE + OWN[0] - os.getpid()"
        (self.place / "lazy.py").write_text(f"import os, sys\nOWN = [os.getpid()]\nDONE = False\nSCALE = 1\n{setter}\n{lazy}")
        script = """
            import lazy
            lazy.scale(3)
            print(lazy.use(), Executor(1).submit(lazy.use).result())
        """
        out, err = self.start(script).communicate(timeout=DEADLINE)
        self.assertEqual(out, "6 6\n", err)
        self.assertIn("lazy.DONE differs", err)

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

    def test_a_deleted_attribute_is_deleted_or_named(self) -> None:
        (self.place / "own.py").write_text("EARLY = LATE = HIDDEN = 1\ndef hook(): pass\nclass Model: rate = 1")
        script = """
            import own
            def look(): return [name for name in ("EARLY", "LATE", "hook", "rate") if name in dir(own) + dir(own.Model)]
            hook = own.hook
            del own.EARLY, own.hook, own.Model.rate, vars(own)["HIDDEN"]
            pool = Executor(1)
            print(pool.submit(look).result())
            del vars(own)["LATE"]
            print(pool.submit(look).result())
            vars(own).update(EARLY=1, hook=hook)
            print(pool.submit(look).result())
        """
        out, err = self.start(script).communicate(timeout=DEADLINE)
        self.assertEqual(out.splitlines(), ["['LATE']", "[]", "['EARLY', 'hook']"], err)
        self.assertEqual([line.split()[1] for line in err.splitlines() if "differs" in line], ["own.HIDDEN"])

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

    def test_changes_that_cannot_arrive_are_named(self) -> None:
        (self.place / "own.py").write_text("import functools, threading\nmine = threading.local()\n@functools.lru_cache\ndef settings(): return {}")
        script = """
            import own
            chosen = own.settings()
            chosen["size"] = 7
            own.mine.size = scale = 1
            class Model:
                def read(self): return scale
            pool = Executor(1)
            model = pool.actor(Model)
            for scale in (2, 3):
                model.read().result()
        """
        _, err = self.start(script).communicate(timeout=DEADLINE)
        for part in ("own.settings() does not", "own.mine does not", "the global 'scale'"):
            self.assertEqual(err.count(part), 1, err)

    @unittest.skipUnless(importlib.util.find_spec("numpy"), "needs numpy")
    def test_globals_that_share_memory_are_named(self) -> None:
        script = """
            import numpy
            whole = alias = numpy.zeros(100_000)
            left, right = numpy.zeros((4, 2)).T
            field = numpy.zeros(4)
            parts = {"inner": field[1:3]}
            pool = Executor(1)
            for field[1] in (1, 2):
                print(pool.submit(lambda: whole[0] + alias[0] + left[0] + right[0] + field[1] + parts["inner"][0]).result())
        """
        out, err = self.start(script).communicate(timeout=DEADLINE)
        self.assertEqual(out, "2.0\n4.0\n", err)
        self.assertEqual(re.findall("arrays in (.*) share memory", err), ["'field' and 'parts'"])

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
