"""Whole programs: their globals, and the ways in which they end."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

from support import DEADLINE, Case, is_alive, until

PRELUDE = "import os, sys, time, support\nfrom pathlib import Path\nfrom dc import Executor\n"


class ScriptCase(Case):
    def start(self, script: str) -> subprocess.Popen[str]:
        (self.place / "script.py").write_text(PRELUDE + textwrap.dedent(script))
        pipe = subprocess.PIPE
        path = {"PYTHONPATH": os.pathsep.join(os.path.abspath(entry) for entry in sys.path)}
        process = subprocess.Popen(
            [sys.executable, "script.py"],
            cwd=self.place, env={**os.environ, **path}, stdout=pipe, stderr=pipe, text=True, start_new_session=True,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def prints(self, script: str, expected: str) -> None:
        process = self.start(script)
        out, err = process.communicate(timeout=DEADLINE)
        self.assertEqual((out.split("\n")[:-1], process.returncode), (expected.split(" | "), 0), err)


class Scripts(ScriptCase):
    def test_globals_as_after_a_fork_and_as_in_a_notebook(self) -> None:
        script = """
            import dataclasses, functools, threading, xml.dom.minidom
            TABLE, SEEN, SCALE, LOCK = None, [], 2, threading.Lock()
            @dataclasses.dataclass
            class Point:
                x: int
                def scaled(self): return Point(self.x * SCALE)
            class Mine(Exception): pass
            def load(value):
                global TABLE
                TABLE = value
                SEEN.append("loaded")
            def look(): return TABLE, SEEN, SCALE
            def fail(): raise Mine
            @functools.lru_cache(None)
            def fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)
            def nested(n): return n and pool.submit(nested, n - 1).result() + SCALE

            pool = Executor(1, initializer=load, initargs=["table"])
            print(pool.submit(look).result())
            SCALE = 3
            print(pool.submit(look).result(), pool.submit(Point(2).scaled).result() == Point(6))
            print(type(pool.submit(fail).exception()) is Mine, pool.submit(fib, 80).result(), pool.submit(nested, 3).result())
            print(pool.submit(lambda: xml.dom.minidom.__name__).result(), pool.submit(lambda: lambda: SCALE).result()())
            print("'LOCK' could not be pickled" in str(pool.submit(lambda: LOCK).exception()))
            def look(): return "redefined"
            print(pool.submit(look).result())
            pool.submit(print, "awaited at exit")
        """
        lines = "('table', ['loaded'], 2) | ('table', ['loaded'], 3) True | True 23416728348467685 9 | xml.dom.minidom 3"
        self.prints(script, f"{lines} | True | redefined | awaited at exit")

    def test_workers_keep_their_classes_and_leave_shared_memory(self) -> None:
        script = """
            from multiprocessing.shared_memory import SharedMemory
            class Model: scale = 1
            def load(): Model.scale = 10
            memory = SharedMemory(create=True, size=1)
            for _ in range(2):
                with Executor(1, initializer=load) as pool:
                    print([pool.submit(lambda it, _: it.scale, Model(), memory).result() for _ in range(3)])
            memory.unlink()
        """
        self.prints(script, "[10, 10, 10] | [10, 10, 10]")

    def test_failures_to_start(self) -> None:
        script = """
            def outcome(**arguments):
                with Executor(1, **arguments) as pool:
                    for _ in range(2):
                        try: pool.submit(abs, 1).result()
                        except Exception as error: last = error
                    return f"{type(last).__name__} {last}"
            print(outcome(initializer=lambda: 1 / 0))
            print(outcome(initializer=support.die).partition(" initializer")[0])
            print("--no-such" in outcome(options="--no-such"))
        """
        failed = "BrokenProcessPool the initializer failed: ZeroDivisionError('division by zero')"
        self.prints(script, f"{failed} | BrokenProcessPool a worker died 3 times in the | True")

    def test_unseeded_workers_draw_numbers_of_their_own(self) -> None:
        script = """
            import random
            from random import random as draw
            OWN, SEEDED = random.Random(), random.Random(1)
            def numbers(): return draw(), OWN.random(), SEEDED.random()
            with Executor(1, max_tasks_per_child=1) as pool:
                print([len(set(it)) for it in zip(*pool.map(lambda _: numbers(), range(3)))])
        """
        self.prints(script, "[3, 3, 1]")

    def test_workers_follow_a_reload_a_directory_and_log_levels(self) -> None:
        script = """
            import importlib, logging
            Path("model.py").write_text("def rate(): return 1"); os.mkdir("below")
            import model
            pool = Executor(1)
            print(pool.submit(model.rate).result())
            Path("model.py").write_text("def rate(): return 22")
            importlib.reload(model)
            before = pool.submit(os.listdir)
            os.chdir("below")
            print(pool.submit(model.rate).result(), pool.submit(os.listdir).result(), "below" in before.result())
            def talk(): logging.debug("hidden"); logging.info("of %s", "root"); logging.getLogger("a.b").debug("of b")
            logging.basicConfig(stream=sys.stdout, level="INFO", format="%(name)s %(message)s")
            logging.getLogger("a").setLevel("DEBUG")
            pool.submit(talk).result()
        """
        self.prints(script, "1 | 22 [] True | root of root | a.b of b")

    def test_relative_imports_slices_and_late_annotations(self) -> None:
        (self.place / "package").mkdir()
        (self.place / "package/helper.py").write_text("TEXT = 'abc'")
        annotation = "Unknown" if sys.version_info >= (3, 14) else "int"
        module = f"def rest(at: {annotation}):\n from . import helper\n return helper.TEXT[1:]\n"
        (self.place / "package/main.py").write_text(f"{module}import dc; print(dc.Executor(1).submit(rest, 1).result())")
        self.prints("import runpy; runpy._run_module_as_main('package.main')", "bc")

    def test_keep_notices_what_the_function_depends_on(self) -> None:
        script = """
            import config, warnings
            warnings.simplefilter("ignore")
            first, second = map(int, os.environ["RATES"].split())
            def load(rate): global RATE; RATE = rate
            class Model:
                _rate = second
                def __call__(self, x):
                    with open("log", "a") as log: log.write("x")
                    return pool.submit(abs, x).result() * RATE * self._rate * getattr(config, "RATE")
            pool = Executor(1, initializer=load, initargs=[first])
            print(next(pool.map(Model(), [1], keep="kept")), Path("log").read_text())
        """
        for rates, constant, expected in [("2 3", 5, "30 x")] * 2 + [("7 3", 5, "105 xx"), ("2 1", 5, "10 xxx"), ("2 3", 11, "66 xxxx")]:
            (self.place / "config.py").write_text(f"RATE = {constant}")
            self.prints(script.replace('os.environ["RATES"]', repr(rates)), expected)

    def test_keep_notices_the_state_of_a_module_that_the_function_imports(self) -> None:
        (self.place / "config.py").write_text("SCALE = 1\ndef scaled(x): return x * SCALE")
        script = """
            import config
            def work(x):
                import config
                with open("log", "a") as log: log.write("x")
                return config.scaled(x)
            pool = Executor(1)
            for config.SCALE in (2, 2, 3):
                print(*pool.map(work, [1], keep="kept"), Path("log").read_text())
        """
        self.prints(script, "2 x | 2 x | 3 xx")

    def test_keep_notices_the_files_that_globals_name_but_not_those_that_tasks_write(self) -> None:
        script = """
            import argparse
            TEXT, PATH, OLD_LOG, NEW_LOG = "a", Path("b"), "old", "new"
            args = argparse.Namespace(input="c", output="out", keep="kept")
            def read(): return sum(int(Path(it).read_text()) for it in (TEXT, PATH, args.input))
            def work(x):
                for name in (OLD_LOG, NEW_LOG):
                    with open(name, "a") as log: log.write("x")
                return read()
            for name in ("a", "b", "c"): Path(name).write_text("1")
            Path(OLD_LOG).touch()
            pool = Executor(1)
            for changed in ("other", "other", "a", "b", "c", "other"):
                Path(changed).write_text("10")
                print(*pool.map(work, [0, 1], keep=args.keep), len(Path(NEW_LOG).read_text()))
                Path(args.output).write_text(changed)
        """
        self.prints(script, "3 3 2 | 3 3 2 | 12 12 4 | 21 21 6 | 30 30 8 | 30 30 8")

    def test_keep_uses_the_results_of_a_release(self) -> None:
        script = """
            import contextlib, pickle, sqlite3
            pool = Executor(1)
            list(pool.map(abs, [], keep="kept"))
            row = "abs", bytes.fromhex("596c28e3a9b48c944a9e82422ab54cd8"), 0, bytes.fromhex("c02c9d9312b889362a1e628130c7a0d6"), pickle.dumps("stored")
            with contextlib.closing(sqlite3.connect("kept")) as file, file:
                file.execute("INSERT INTO results VALUES (?, ?, ?, ?, ?)", row)
            for _ in range(2): print(*pool.map(abs, [-1, -2], keep="kept"))
        """
        self.prints(script, "stored 2 | stored 2")

    def test_a_large_result_is_held_once(self) -> None:
        script = """
            import resource
            def peak(): return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
            with Executor(1) as pool:
                before = peak(), pool.submit(peak).result()
                print(len(pool.submit(lambda: b"x" * (100 << 20)).result()) >> 20)
                print(peak() - before[0] < 140, pool.submit(peak).result() - before[1] < 140)
        """
        self.prints(script, "100 | True True")


class Ends(ScriptCase):
    def test_shutdown(self) -> None:
        script = """
            pool = Executor(1)
            running = pool.submit(support.block, Path("began"), Path("gate"))
            support.until(Path("began").exists)
            waiting = [pool.submit(abs, x) for x in range(10)] + [pool.submit(abs, running)]
            results = pool.map(abs, range(10))
            if os.fork() == 0:
                sys.exit()
            os.wait()
            pool.shutdown(wait=False, cancel_futures=True)
            support.until(waiting[-1].done)
            Path("gate").touch()
            pool.shutdown()
            print(support.is_alive(running.result()), sum(call.cancelled() for call in waiting) >= 10)
            for late in (lambda: list(results), lambda: pool.submit(abs, 1), lambda: pool.map(abs, [1])):
                try: late()
                except BaseException as error: print(type(error).__name__)
        """
        self.prints(script, "False True | CancelledError | RuntimeError | RuntimeError")

    def test_calls_end_whatever_they_do(self) -> None:
        script = """
            import signal
            def crash():
                with open("tries", "a") as file: file.write("x")
                os._exit(42)
            def ignore():
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
                support.block(Path("began"), Path("never"))
            pool = Executor(2, initializer=time.sleep, initargs=[0.1])
            print(type(pool.submit(crash).exception()).__name__, Path("tries").read_text())
            call = pool.submit(ignore)
            support.until(Path("began").exists)
            pool.shutdown(kill_workers=True)
            print(type(call.exception()).__name__)
        """
        self.prints(script, "WorkerDied xxx | BrokenProcessPool")

    def test_the_next_call_runs_after_an_interrupt(self) -> None:
        script = """
            import signal
            signal.signal(2, signal.default_int_handler)
            def interrupt(caller):
                support.until(lambda: "futex" in Path(f"/proc/{caller}/wchan").read_text())
                os.kill(caller, 2)
                support.until(Path("gate").exists)
            pool = Executor(1)
            try: list(pool.map(interrupt, [os.getpid()]))
            except KeyboardInterrupt: print(pool.submit(abs, -1).result(20))
            calls = [pool.submit(interrupt, os.getpid()), pool.submit(support.until, Path("gate").exists)]
            try: calls[0].result()
            except KeyboardInterrupt: print(pool.submit(abs, -2).result(20))
            Path("gate").touch()
            print([call.result() for call in calls])
        """
        self.prints(script, "1 | 2 | [None, None]")

    def test_no_process_is_left(self) -> None:
        task = "pool.submit(lambda: (print(os.getpid()), time.sleep(1000)))"
        scripts = [
            (signal.SIGINT, f"with Executor(1) as pool: {task}.result()"),
            (signal.SIGINT, f"with Executor(1) as pool: {task}"),
            (signal.SIGINT, f"pool = Executor(1); {task}.result()"),
            (signal.SIGKILL, f"pool = Executor(1); {task}.result()"),
        ]
        for number, script in scripts:
            process: Any = self.start(f"import signal; signal.signal(2, signal.default_int_handler)\n{script}")
            worker = int(process.stdout.readline())
            pids = [worker, *(int(pid) for path in Path(f"/proc/{process.pid}/task").glob("*/children")
                              for pid in path.read_text().split())]
            os.killpg(process.pid, number)
            err = process.communicate(timeout=DEADLINE)[1]
            self.assertEqual((process.returncode, err.count("Traceback")), (-number, number == signal.SIGINT), err)
            until(lambda: not any(map(is_alive, pids)))

    def test_a_kept_map_goes_on_after_the_caller_was_killed(self) -> None:
        script = """
            NAMES = {"a", "b", "c"}
            class Model:
                def __call__(self, x):
                    if x == 20:
                        support.until(Path("gate").exists)
                    with open("log", "a") as log: print(x, file=log)
                    return Model, x + len(NAMES)
            with Executor(1) as pool:
                for kind, y in pool.map(Model(), range(30), keep="scan"):
                    print(y if kind is Model else kind, flush=True)
        """
        process: Any = self.start(script)
        self.assertEqual(process.stdout.readline(), "3\n")
        process.kill()
        shown = 1 + len(process.communicate(timeout=DEADLINE)[0].split())
        (self.place / "gate").touch()
        self.prints(script, " | ".join(map(str, range(3, 33))))
        computed = (self.place / "log").read_text().split()
        self.assertEqual([computed.count(str(x)) for x in range(shown)], [1] * shown)
