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
