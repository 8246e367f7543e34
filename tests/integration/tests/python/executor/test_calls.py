"""submit, map and map_reduce."""

from __future__ import annotations

import asyncio
import collections
import concurrent.futures as futures
import contextlib
import decimal
import functools
import io
import itertools
import multiprocessing
import operator
import os
import random
import sqlite3
import subprocess
import sys
import threading
import weakref
from pathlib import Path
from typing import Any, Iterator, List, Tuple

from dc import WorkerDied
from support import DEADLINE, Case, die, die_once, meet, pool_of, until


class NeedsTwo(Exception):
    def __init__(self, first: int, second: int) -> None:
        super().__init__(f"{first} and {second}")


class Exits:
    def __reduce__(self) -> Any:
        return sys.exit, ()


def fail(error: BaseException) -> None:
    raise error


def logged(log: Path, x: int) -> int:
    with log.open("a") as file:
        print(x, file=file)
    return x * x


def numbers_in(log: Path) -> List[int]:
    numbers = [int(word) for word in log.read_text().split()]
    log.write_text("")
    return numbers


class Submit(Case):
    def test_values_and_keywords(self) -> None:
        pool = pool_of(2)
        self.assertIsInstance(pool, futures.Executor)
        calls = [pool.submit(operator.mul, x, 2) for x in range(3000)]
        self.assertEqual(len(futures.wait(calls, DEADLINE).done), 3000)
        self.assertEqual([call.result() for call in calls], list(range(0, 6000, 2)))
        self.assertEqual(pool.submit(dict, fn=1, self=2, cost=3).result(), {"fn": 1, "self": 2, "cost": 3})
        self.assertEqual(pool.submit(lambda cost: cost, cost="mine").result(), "mine")
        self.assertEqual(pool.submit(abs, -1, cost=5).result(), 1)
        self.assertRaises(ValueError, pool.submit, abs, -1, cost=float("nan"))

    def test_an_exception_has_its_remote_traceback(self) -> None:
        error = pool_of(2).submit(fail, KeyError("k")).exception()
        assert isinstance(error, KeyError)
        self.assertRegex(str(error.__cause__), r"test_calls.py\", line \d+, in fail\n +raise error")
        self.assertIsInstance(pool_of(2).submit(sys.exit, 3).exception(), SystemExit)

    def test_what_cannot_be_pickled_fails_its_call_alone(self) -> None:
        pool, lock = pool_of(2), threading.Lock()
        calls: List[futures.Future[Any]] = [
            pool.submit(id, lock),
            pool.submit(lambda: lock),
            pool.submit(threading.Lock),
            pool.submit(lambda: fail(ValueError(threading.Lock()))),
        ]
        for call in calls:
            self.assertIn("pickle", str(call.exception()))
        self.assertIn("NeedsTwo: 1 and 2", str(pool.submit(lambda: fail(NeedsTwo(1, 2))).exception()))
        self.assertIsInstance(pool.submit(lambda: NeedsTwo(1, 2)).exception(), TypeError)
        self.assertIsInstance(pool.submit(Exits).exception(DEADLINE), SystemExit)
        self.assertEqual(pool.submit(abs, -1).result(), 1)

    def test_waiting_calls_can_be_cancelled_and_start_by_cost(self) -> None:
        pool, log = pool_of(1), self.place / "log"
        release = self.occupy(pool)
        calls = {cost: pool.submit(logged, log, cost, cost=cost) for cost in (2, 9, 4, 7)}
        self.assertTrue(calls[4].cancel())
        release()
        self.assertEqual(len(list(futures.as_completed(calls.values(), DEADLINE))), 4)
        self.assertEqual(numbers_in(log), [9, 7, 2])

    def test_no_call_waits_behind_a_long_one_while_a_worker_is_idle(self) -> None:
        pool = pool_of(2)

        def maybe(is_long: bool) -> Any:
            return meet(place, 2) if is_long else None

        place = self.place
        futures.wait([pool.submit(maybe, False) for _ in range(500)])
        calls = [pool.submit(maybe, at in (50, 52)) for at in range(100)]
        self.assertNotEqual(calls[50].result(), calls[52].result())

    def test_futures_are_arguments(self) -> None:
        pool = pool_of(2)
        last: futures.Future[Any] = pool.submit(abs, 0)
        for _ in range(50):
            last = pool.submit(operator.add, last, 1)
        self.assertEqual(pool.submit(lambda *, of: sum(of["all"]), of={"all": [last, last, 1]}).result(), 101)
        self.assertEqual(list(pool.map(operator.neg, [last, 2])), [-50, -2])
        for outcome in (KeyError, futures.CancelledError):
            first: futures.Future[int] = futures.Future()
            last = first
            for _ in range(1500):
                last = pool.submit(abs, last)
            first.set_exception(KeyError()) if outcome is KeyError else first.cancel()
            self.assertRaises(outcome, last.result, DEADLINE)

    def test_a_call_that_kills_its_worker(self) -> None:
        pool = pool_of(2)
        once, always = pool.submit(die_once, self.place / "mark"), pool.submit(os._exit, 0)
        others = [pool.submit(abs, -x) for x in range(100)]
        self.assertIsNone(once.result(DEADLINE))
        self.assertRaisesRegex(WorkerDied, "^_exit: ", always.result, DEADLINE)
        self.assertEqual([other.result(DEADLINE) for other in others], list(range(100)))

    def test_output_comes_before_the_result(self) -> None:
        def talk() -> str:
            print("grüß")
            subprocess.run(["echo", "child"], check=True)
            print("no newline", end="")
            return sys.stdin.read()

        with contextlib.redirect_stdout(io.StringIO()) as out:
            self.assertEqual(pool_of(2).submit(talk).result(), "")
        self.assertEqual(out.getvalue(), "grüß\nchild\nno newline")

    def test_much_output_of_a_child(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as out:
            pool_of(2).submit(os.system, "seq 400000").result()
        self.assertTrue(out.getvalue().split() == [str(n + 1) for n in range(400_000)])

    def test_a_later_entry_of_the_path(self) -> None:
        pool = pool_of(2)
        pool.submit(abs, 0).result()
        (self.place / "late.py").write_text("def answer(): return 42")
        sys.path.append(str(self.place))
        self.addCleanup(sys.path.pop)
        self.assertEqual(pool.submit(__import__("late").answer).result(), 42)

    def test_a_result_is_not_kept(self) -> None:
        result = weakref.ref(pool_of(2).submit(set, [1]).result())
        until(lambda: result() is None)

    def test_a_proxy_of_multiprocessing(self) -> None:
        with multiprocessing.get_context("spawn").Manager() as manager:
            shared: Any = manager.list()
            pool_of(2).submit(shared.append, 1).result()
            self.assertEqual(list(shared), [1])

    def test_queues_locks_and_values_of_multiprocessing(self) -> None:
        queue: Any = multiprocessing.Queue()
        total: Any = multiprocessing.Value("i", 0)

        def add(x: int) -> None:
            with total.get_lock():
                total.value += x
            queue.put(x)

        list(pool_of(2).map(add, range(50)))
        lock, place = multiprocessing.Lock(), self.place
        self.assertTrue(pool_of(2).submit(lambda: (lock.acquire(), die_once(place / "mark"))[0]).result(DEADLINE))
        self.assertEqual((total.value, sorted(queue.get(timeout=DEADLINE) for _ in range(50))), (1225, list(range(50))))

    def test_asyncio(self) -> None:
        async def both() -> List[Any]:
            run = asyncio.get_running_loop().run_in_executor
            return list(await asyncio.gather(run(pool_of(2), pow, 2, 3), run(pool_of(2), abs, -4)))

        self.assertEqual(asyncio.run(both()), [8, 4])


class Map(Case):
    def test_order(self) -> None:
        pool = pool_of(2)
        self.assertEqual(list(pool.map(operator.neg, range(200_000))), list(range(0, -200_000, -1)))
        self.assertEqual(list(pool.map(pow, [2, 3, 4], itertools.count(1))), [2, 9, 64])
        self.assertEqual(list(pool.map(abs, [])), [])
        self.assertEqual(list(itertools.islice(pool.map(abs, itertools.count(), buffersize=2), 3)), [0, 1, 2])

    def test_items_share_no_objects(self) -> None:
        buffer: List[int] = []

        def work(x: int, seen: Any) -> Any:
            seen["all"].append(x)
            buffer[:] = seen["all"]
            return buffer

        self.assertEqual(list(pool_of(1).map(work, range(300), [{"all": []}] * 300)), [[x] for x in range(300)])

    def test_an_error_comes_in_its_place(self) -> None:
        faults: List[Tuple[Any, Any]] = [
            (lambda: 1 / 0, ZeroDivisionError),
            (threading.Lock, TypeError),
            (lambda: next(iter(())), RuntimeError),
            (die, WorkerDied),
        ]
        for fault, error in faults:
            results = pool_of(2).map(lambda x: fault() if x == 30 else x, range(40))
            self.assertEqual(list(itertools.islice(results, 30)), list(range(30)))
            self.assertRaises(error, next, results)

    def test_a_timeout_cancels_the_rest(self) -> None:
        pool, log = pool_of(1), self.place / "log"
        log.touch()
        release = self.occupy(pool)
        self.assertRaises(futures.TimeoutError, next, pool.map(logged, [log] * 99, range(99), timeout=0.01))
        release()
        pool.submit(abs, 0).result()
        self.assertLessEqual(len(numbers_in(log)), 4)

    def test_long_items_after_short_ones_are_spread(self) -> None:
        place = self.place
        results = pool_of(2).map(lambda x: meet(place, 2) if x in (5000, 5001) else None, range(10_000))
        self.assertEqual(len(set(results)), 3)

    def test_cost(self) -> None:
        log = self.place / "log"
        results = pool_of(1).map(logged, [log] * 5, [2, 9, 4, 7, 1], cost=lambda _, x: x)
        self.assertEqual(list(results), [4, 81, 16, 49, 1])
        self.assertEqual(numbers_in(log), [9, 7, 4, 2, 1])
        self.assertRaises(ValueError, pool_of(1).map, abs, [1, 2], cost=[1])

    def test_keep(self) -> None:
        pool, log, keep = pool_of(2), self.place / "log", self.place / "keep"
        self.assertEqual(list(pool.map(logged, [log] * 3, [1, 2, 3], keep=keep)), [1, 4, 9])
        self.assertEqual(sorted(numbers_in(log)), [1, 2, 3])
        self.assertEqual(list(pool.map(logged, [log] * 4, [1, 5, 3, 6], keep=keep, cost=range(4))), [1, 25, 9, 36])
        self.assertEqual(sorted(numbers_in(log)), [5, 6])
        scaled = [(lambda factor: lambda x: factor * x)(factor) for factor in (2, 3)]
        self.assertEqual(list(pool.map(scaled[0], [1], keep=keep)), [2])
        with self.assertWarnsRegex(RuntimeWarning, "1 results in .* are not used"):
            self.assertEqual(list(pool.map(scaled[1], [1], keep=keep)), [3])

    def test_keep_computes_again_what_depends_on_a_changed_file(self) -> None:
        def add(common: Path, case: Any) -> Any:
            case["out"].write_text("written")
            return int(common.read_text()) + int(Path(case["in"]).read_text()), os.urandom(8)

        def run() -> Any:
            return list(pool_of(2).map(functools.partial(add, common), cases, keep=self.place / "keep"))

        common, first, second = (self.place / name for name in ("common", "first", "second"))
        for path in (common, first, second):
            path.write_text("1")
        cases = [{"in": str(path), "out": path.with_suffix(".out")} for path in (first, second)]
        before = run()
        self.assertEqual(run(), before)
        second.write_text("20")
        after = run()
        self.assertEqual((after[0], after[1][0]), (before[0], 21))
        self.assertEqual(run(), after)
        common.write_text("300")
        with self.assertWarnsRegex(RuntimeWarning, "not used"):
            self.assertEqual([total for total, _ in run()], [301, 320])

    def test_keep_notices_another_decimal_context(self) -> None:
        def third(digits: int) -> str:
            with decimal.localcontext() as context:
                context.prec = digits
                (result,) = pool_of(1).map(operator.truediv, [decimal.Decimal(1)], [3], keep=self.place / "keep")
            return str(result)

        self.assertEqual(third(2), "0.33")
        with self.assertWarnsRegex(RuntimeWarning, "not used"):
            self.assertEqual(third(4), "0.3333")

    def test_keep_stores_what_ends_after_an_error(self) -> None:
        pool, place = pool_of(2), self.place

        def work(x: int) -> int:
            meet(place, 2)
            until(lambda: x == 0 or (place / "gate").exists())
            return 1 // x

        def kept() -> Any:
            with contextlib.closing(sqlite3.connect(place / "keep")) as file:
                return file.execute("SELECT position FROM results").fetchall()

        self.assertRaises(ZeroDivisionError, list, pool.map(work, [0, 1], keep=place / "keep"))
        (place / "gate").touch()
        until(lambda: kept() == [(1,)])

    def test_keep_leaves_other_files_alone(self) -> None:
        text, database = self.place / "text", self.place / "database"
        text.write_text("precious")
        with contextlib.closing(sqlite3.connect(database)) as other:
            other.execute("CREATE TABLE mine (a)")
        before = database.read_bytes()
        for path in (text, database, self.place, self.place / "no" / "such"):
            self.assertRaisesRegex(OSError, f"cannot keep results in {path}: ", pool_of(2).map, abs, [1], keep=path)
        self.assertEqual((text.read_text(), database.read_bytes()), ("precious", before))


def words(line: str) -> Iterator[Tuple[str, int]]:
    for word in line.split():
        yield word, 1


class MapReduce(Case):
    def test_word_count_in_memory_and_on_disk(self) -> None:
        seeded = random.Random(1)
        lines = [" ".join(f"w{seeded.randrange(3000)}" for _ in range(10)) for _ in range(2000)]
        expected = sorted(collections.Counter(" ".join(lines).split()).items())
        for memory, is_on_disk in ((1 << 30, False), (50_000, True)):
            files = len(os.listdir("/proc/self/fd"))
            counts = pool_of(2).map_reduce(words, operator.add, iter(lines), memory=memory)
            if is_on_disk:
                self.assertGreater(len(os.listdir("/proc/self/fd")), files)
            self.assertEqual(list(counts), expected)

    def test_keys_share_no_list_and_need_no_order(self) -> None:
        def pairs(x: int) -> List[Tuple[Any, List[int]]]:
            shared = [x]
            return [(frozenset({x % modulus, -modulus}), shared) for modulus in (3, 50, 70)]

        expected = collections.defaultdict(list)
        for key, value in itertools.chain.from_iterable(map(pairs, range(700))):
            expected[key] += value
        for memory in (1 << 30, 2000):
            found = list(pool_of(2).map_reduce(pairs, operator.iadd, range(700), memory=memory))
            self.assertEqual((len(found), {key: sorted(it) for key, it in found}), (len(expected), expected))

    def test_workers_combine(self) -> None:
        counted = pool_of(2).map_reduce(lambda _: [("k", 0)] * 2, lambda a, b: os.getpid(), [0])
        self.assertNotIn(dict(counted)["k"], (0, os.getpid()))

    def test_an_error_is_raised(self) -> None:
        self.assertRaises(AttributeError, pool_of(2).map_reduce, words, operator.add, ["a b", None])
        self.assertEqual(list(pool_of(2).map_reduce(words, operator.add, [])), [])
