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
                print(*list(pool.map(work, [1], keep="kept")), Path("log").read_text())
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
                print(*list(pool.map(work, [0, 1], keep=args.keep)), len(Path(NEW_LOG).read_text()))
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
                        # A file that the code names would count as an input.
                        support.until(Path(f"gate{x}").exists)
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
        (self.place / "gate20").touch()
        self.prints(script, " | ".join(map(str, range(3, 33))))
        computed = (self.place / "log").read_text().split()
        self.assertEqual([computed.count(str(x)) for x in range(shown)], [1] * shown)


class KeptInputs(ScriptCase):
    def follows(self, definitions: str, steps: str, expected: str) -> None:
        """Each step changes something and runs the map in a new pool. A line has the results, and how many were computed."""
        prelude = """
            import functools, glob, shutil, subprocess, tempfile, warnings
            warnings.simplefilter("ignore")
            items, initializer = [0, 1], None
            def write(name, number):
                Path(name).parent.mkdir(parents=True, exist_ok=True)
                Path(name).write_text(f"{number}\\n")
            def read(name): return int(Path(name).read_text())
            # dc sees no more of this than of a library that opens a file in C.
            def read_unseen(name): return int(subprocess.check_output(["sh", "-c", 'cat "$F"'], env={"F": os.fspath(name)}))
            def counted(item):
                with open("calls", "a") as calls: calls.write("x")
                return work(item)
            def run(pool):
                Path("calls").write_text("")
                print(*list(pool.map(counted, items, keep="kept")), len(Path("calls").read_text()))
        """
        loop = f"""
            for step in {steps.split(" | ")!r}:
                exec(step)
                with Executor(1, initializer=initializer) as pool: run(pool)
        """
        self.prints("".join(map(textwrap.dedent, (prelude, definitions, loop))), expected)

    def test_files_that_code_names(self) -> None:
        (self.place / "own.py").write_text("def name(): return 'inner'")
        definitions = """
            import own
            def work(item): return read_unseen("outer") + read_unseen(own.name())
        """
        steps = "write('outer', 1); write('inner', 1) | write('other', 1) | write('outer', 10) | write('inner', 20) | pass"
        self.follows(definitions, steps, "2 2 2 | 2 2 0 | 11 11 2 | 30 30 2 | 30 30 0")

    def test_files_with_computed_names(self) -> None:
        definitions = """
            def work(item):
                try: return read(f"in-{item}")
                except FileNotFoundError: return 0
        """
        steps = "write('in-0', 1) | pass | write('in-0', 10) | write('in-1', 5) | os.remove('in-0') | pass"
        self.follows(definitions, steps, "1 0 2 | 1 0 0 | 10 0 2 | 10 5 2 | 0 5 2 | 0 5 0")

    def test_databases_behind_a_uri_a_log_and_a_connection_of_a_module(self) -> None:
        (self.place / "own.py").write_text("import sqlite3\nBASE = sqlite3.connect('held')")
        definitions = """
            import own, sqlite3
            writers = {name: sqlite3.connect(name) for name in ("a 0", "log-0", "held")}
            writers["log-0"].execute("PRAGMA journal_mode = WAL")
            def put(name, number): writers[name].execute(f"PRAGMA user_version = {number}")
            def work(item):
                bases = sqlite3.connect(f"file:a%20{item}?mode=ro", uri=True), sqlite3.connect(f"log-{item}"), own.BASE
                return sum(base.execute("PRAGMA user_version").fetchone()[0] for base in bases)
            items = [0]
            for name in writers: put(name, 1)
        """
        steps = "pass | pass | put('a 0', 2) | put('log-0', 2) | put('held', 2) | pass"
        self.follows(definitions, steps, "3 1 | 3 0 | 4 1 | 5 1 | 6 1 | 6 0")

    def test_files_that_the_initializer_reads(self) -> None:
        definitions = """
            def initializer(): global RATE; RATE = read(f"in-{len(items)}")
            def work(item): return RATE
        """
        self.follows(definitions, "write('in-2', 1) | pass | write('in-2', 10) | pass", "1 1 2 | 1 1 0 | 10 10 2 | 10 10 0")

    def test_files_that_a_program_gets(self) -> None:
        definitions = """
            def work(item):
                subprocess.run(f"cat in-{item} >out-{item}; echo done >>log-{len(items)}", shell=True)
                return read(f"out-{item}")
        """
        steps = "write('in-0', 1); write('in-1', 2); write('log-2', 0) | pass | write('in-1', 20) | pass"
        self.follows(definitions, steps, "1 2 2 | 1 2 0 | 1 20 2 | 1 20 0")

    def test_modules_that_only_workers_import(self) -> None:
        (self.place / "outer.py").write_text("from inner import RATE")
        definitions = """
            def work(item):
                import outer
                return outer.RATE
        """
        self.follows(definitions, "write('inner.py', 'RATE = 1') | pass | write('inner.py', 'RATE = 20')", "1 1 2 | 1 1 0 | 20 20 2")

    def test_variables(self) -> None:
        definitions = """
            def work(item):
                tempfile.gettempdir()
                return os.environ.get("RATE", "-") + os.getenv(f"RATE_{item}", "-")
        """
        steps = ["pass", "os.environ.update(TMPDIR='.', OTHER='1')", "os.environ['RATE'] = 'a'", "os.environ['RATE_1'] = 'b'", "del os.environ['RATE']"]
        self.follows(definitions, " | ".join(steps), "-- -- 2 | -- -- 0 | a- a- 2 | a- ab 2 | -- -b 2")

    def test_the_whole_environment_without_the_variables_of_a_job(self) -> None:
        definitions = "\ndef work(item): return sum(name.startswith('RATE_') for name in dict(os.environ))\n"
        self.follows(definitions, "pass | os.environ['SSH_TTY'] = 'new' | os.environ['RATE_A'] = ''", "0 0 2 | 0 0 0 | 1 1 2")

    def test_the_environment_of_a_child_process(self) -> None:
        job = "os.environ.update(SSH_TTY='a', KITTY_PID='2', ENVIRONMENT='BATCH', PATH='/libexec/dc/slurm:' + os.environ['PATH'])"
        steps = f"os.environ['K'] = '1' | {job} | os.environ['K'] = '2'"
        self.follows("\ndef work(item): return subprocess.getoutput('echo $K')\n", steps, "1 1 2 | 1 1 0 | 2 2 2")

    def test_a_program_that_an_import_starts_leaves_the_environment_out(self) -> None:
        (self.place / "site-packages").mkdir()
        (self.place / "site-packages/library.py").write_text("import os, sys\nos.system('true')\nNAME = sys.argv[0]")
        definitions = """
            sys.path.append("site-packages")
            def work(item):
                import library
                return item
        """
        self.follows(definitions, "pass | os.environ['K'] = '2'; sys.argv.append('a')", "0 1 2 | 0 1 0")

    def test_the_arguments_of_the_program(self) -> None:
        parser = "import argparse\nparser = argparse.ArgumentParser(); parser.add_argument('a')\n"
        for value in ("sys.argv[1]", "vars(parser.parse_args()).popitem()[1]"):
            with self.subTest(value):
                definitions = f"\ndef work(item):\n{textwrap.indent(parser, ' ')} return {value}\n"
                self.follows(definitions, "sys.argv[1:] = 'a' | pass | sys.argv[1:] = 'b'", "a a 2 | a a 0 | b b 2")

    def test_arguments_that_no_task_reads(self) -> None:
        self.follows("\ndef work(item): return item\n", "pass | sys.argv.append('a')", "0 1 2 | 0 1 0")

    def test_files_that_are_only_looked_for(self) -> None:
        definitions = """
            from os import access
            def work(item):
                return Path(f"a{item}").exists() + os.path.isfile(f"b{item}") + os.path.isdir(f"c{item}") + access(f"d{item}", os.F_OK)
        """
        steps = "pass | write('a0', 1) | write('a0', 10) | write('b1', 1) | os.mkdir('c0') | write('d1', 1) | os.remove('a0') | pass"
        self.follows(definitions, steps, "0 0 2 | 1 0 2 | 1 0 0 | 1 1 2 | 2 1 2 | 2 2 2 | 1 2 2 | 1 2 0")

    def test_files_of_which_only_the_size_is_read(self) -> None:
        definitions = "\ndef work(item): return os.stat(f'in-{item}').st_size\n"
        self.follows(definitions, "write('in-0', 1); write('in-1', 1) | pass | write('in-1', 10)", "2 2 2 | 2 2 0 | 2 3 2")

    def test_a_file_that_a_library_looks_for(self) -> None:
        definitions = "\nimport filecmp\ndef work(item): return len(filecmp.cmpfiles('.', '.', [f'in-{item}'])[0])\n"
        self.follows(definitions, "pass | pass | write('in-1', 1)", "0 0 2 | 0 0 0 | 0 1 2")

    def test_a_missing_file_that_one_item_names(self) -> None:
        definitions = "\nitems = ['a', 'b']\ndef work(item): return int(os.path.exists(item))\n"
        self.follows(definitions, "pass | write('b', 1) | os.remove('b')", "0 0 2 | 0 1 1 | 0 0 1")

    def test_outputs_that_are_looked_for_first(self) -> None:
        definitions = """
            def work(item):
                os.makedirs(f"out-{len(items)}/below", exist_ok=True)
                if not os.path.exists(f"out-{item}"): write(f"out-{item}", item)
                shutil.copy2(f"out-{item}", f"copy-{item}")
                return item
        """
        self.follows(definitions, "pass | pass | shutil.rmtree('out-2')", "0 1 2 | 0 1 0 | 0 1 0")

    def test_members_of_a_module_with_computed_names(self) -> None:
        ways = {
            "getattr(own, name)": "",
            "vars(own)[name]": "",
            "own.__dict__[name]": "",
            "operator.attrgetter(name)(own)": "",
            "getattr(MODULES[0], name)": "",
            "getattr(importlib.import_module('own'), name)": "",
            "own.find(name)": "def find(name): return globals()[name]",
            "own.look(name)": "import sys\ndef look(name): return getattr(sys.modules[__name__], name)",
        }
        script = """
            import importlib, operator, own
            MODULES = [own]
            def work(name):
                with open("log", "a") as log: log.write("x")
                return WAY()
            pool = Executor(1)
            pool.submit(lambda: own.g()).result()
            for _ in range(2): print(*list(pool.map(work, ["g"], keep="kept")), Path("log").read_text())
        """
        for way, text in ways.items():
            with self.subTest(way):
                (self.place / "log").write_text("")
                for value, expected in [(1, "1 x"), (1, "1 x"), (22, "22 xx")]:
                    (self.place / "own.py").write_text(f"{text}\ndef g(): return {value}")
                    self.prints(script.replace("WAY", way), f"{expected} | {expected}")

    def test_members_of_a_module_that_no_task_can_reach(self) -> None:
        (self.place / "own.py").write_text("RATE = OTHER = 1")
        definitions = "\nimport own\ndef work(item): return own.RATE + getattr(own, 'RATE', 0) + getattr(item, 'real'.lower())\n"
        self.follows(definitions, "pass | own.OTHER = 2", "2 3 2 | 2 3 0")

    def test_a_global_that_an_earlier_call_has_sent(self) -> None:
        script = """
            def first(): return RATE
            def work(name): return globals()[name]
            for RATE in (1, 2):
                with Executor(1) as pool:
                    pool.submit(first).result()
                    print(*pool.map(work, ["RATE"], keep="kept"))
        """
        self.prints(script, "1 | 2")

    def test_a_variable_counts_as_the_workers_have_it(self) -> None:
        script = """
            def work(item): return os.environ["RATE"]
            os.environ["RATE"] = "1"
            for _ in range(2):
                with Executor(1) as pool:
                    os.environ["RATE"] = "2"
                    print(*pool.map(work, [0], keep="kept"))
        """
        self.prints(script, "1 | 2")

    def test_directories_as_arguments(self) -> None:
        definitions = """
            items = ["one", Path("two")]
            def work(item):
                write(Path(item, "result"), 0)
                return read_unseen(Path(item, "below", "x")) + len(os.listdir(Path(item, "below")))
        """
        steps = "write('one/below/x', 1); write('two/below/x', 2) | pass | write('two/below/x', 20) | write('one/below/y', 0) | pass"
        self.follows(definitions, steps, "2 3 2 | 2 3 0 | 2 21 1 | 3 21 1 | 3 21 0")

    def test_patterns_as_arguments(self) -> None:
        definitions = """
            items = ["a*.in", "b/**/*.in"]
            def work(item): return sum(map(read_unseen, glob.glob(item, recursive=True)))
            os.mkdir("run[1]"); os.chdir("run[1]")
        """
        steps = "write('a1.in', 1); write('b/c/1.in', 2) | write('other', 0) | write('a2.in', 5) | write('b/c/1.in', 20)"
        self.follows(definitions, steps, "1 2 2 | 1 2 0 | 6 2 1 | 6 20 1")

    def test_directories_that_the_function_lists(self) -> None:
        definitions = """
            def work(item):
                # Python 3.8 does not tell the pattern of a path, and there the whole directory counts.
                matches = (Path().glob if sys.version_info >= (3, 9) else glob.glob)(f"*.{item}")
                return len(os.listdir(f"in-{item}")) + len(list(matches))
        """
        steps = "write('in-0/a', 1); write('in-1/a', 1) | write('other', 0) | write('in-1/b', 1) | write('a.0', 1)"
        self.follows(definitions, steps, "1 1 2 | 1 1 0 | 1 2 2 | 2 2 2")

    def test_outputs_and_temporary_files_are_no_inputs(self) -> None:
        definitions = """
            def work(item):
                with tempfile.TemporaryDirectory(dir=".") as scratch:
                    subprocess.run(["sh"], input=b"echo 1 >x", cwd=scratch)
                    write(Path("results", str(item)), read(Path(scratch, "x")))
                return read(Path("results", str(item)))
        """
        self.follows(definitions, "write('results/0', 5) | write('results/plot', 0) | shutil.rmtree('results')", "1 1 2 | 1 1 0 | 1 1 0")

    def test_a_file_that_is_edited_while_the_map_runs(self) -> None:
        script = """
            import warnings
            warnings.simplefilter("ignore")
            def work(path):
                value = Path(path).read_text() + Path("common").read_text()
                Path(f"began{len(value)}").touch()
                support.until(Path(f"gate{len(value)}").exists)
                return value
            for name in ("own", "common"): Path(name).write_text("a")
            for length, edited in enumerate(["own", "common", "other"], 2):
                with Executor(1) as pool:
                    results = pool.map(work, ["own"], keep="kept")
                    support.until(Path(f"began{length}").exists)
                    Path(edited).write_text("bb")
                    Path(f"gate{length}").touch()
                    print(*results)
        """
        self.prints(script, "aa | bba | bbbb")

    def test_files_that_workers_have_cached(self) -> None:
        script = """
            import functools, warnings
            warnings.simplefilter("ignore")
            @functools.lru_cache
            def read(name): return Path(name).read_text()
            def first(name): return read(name) + read(f"in-{len(name)}")
            def second(name): return read(f"in-{len(name)}")
            for name in ("own", "in-3"): Path(name).write_text("a")
            with Executor(1) as pool:
                for edited in ("other", "own", "in-3"):
                    Path(edited).write_text("bb")
                    print(next(pool.map(first, ["own"], keep="kept")), next(pool.map(second, ["abc"], keep="kept")))
        """
        self.prints(script, "aa a | bba a | bbbb bb")
