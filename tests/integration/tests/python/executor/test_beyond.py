"""Nested tasks, large values and actors."""

from __future__ import annotations

import concurrent.futures as futures
import operator
import os
import pickle
import random
import re
import threading
from pathlib import Path
from typing import Any, List, Set, Tuple
from unittest import mock

from dc import Actor, Executor, WorkerDied, _dispatcher, _frames
from support import DEADLINE, Case, block, die, die_once, meet, pool_of, process, until

# The second is of a Python without memfd_create.
MEMORY_FILE = "dc-value|/dev/shm/#"


def fibonacci(pool: Executor, n: int) -> int:
    if n < 2:
        return n
    return sum(call.result() for call in [pool.submit(fibonacci, pool, n - back) for back in (1, 2)])


def depth(pool: Executor, n: int) -> int:
    return n and 1 + pool.submit(depth, pool, n - 1).result()


class Nested(Case):
    def test_no_deadlock(self) -> None:
        for workers in (1, 2):
            pool = pool_of(workers)
            self.assertEqual(list(pool.map(fibonacci, [pool] * 9, range(9), timeout=DEADLINE))[-3:], [8, 13, 21])

    def test_a_call_that_would_share_a_process_fails(self) -> None:
        # Each extra worker starts a Python, and 128 of them in a row take a busy machine longer than the deadline.
        with mock.patch.multiple(_dispatcher, _EXTRAS_USUAL=3, _EXTRAS_MAX=5):
            pool = pool_of(1)
            self.assertEqual(pool.submit(depth, pool, 5).result(DEADLINE), 5)
            self.assertRaisesRegex(RecursionError, "nest less deeply", pool.submit(depth, pool, 60).result, DEADLINE)

    def test_every_way_to_wait(self) -> None:
        pool = pool_of(1)

        def parent() -> List[Any]:
            first = pool.submit(abs, -1)
            second = pool.submit(operator.add, first, 1)
            futures.wait([second])
            mapped = sum(pool.map(abs, range(1000)))
            reduced = list(pool.map_reduce(lambda x: [(x % 2, x)], operator.add, range(10)))
            return [second.result(), mapped, reduced, type(pool.submit(int, "x").exception())]

        self.assertEqual(pool.submit(parent).result(DEADLINE), [2, 499500, [(0, 20), (1, 25)], ValueError])

    def test_children_run_on_other_workers_too(self) -> None:
        pool, place = pool_of(2), self.place
        both = pool.submit(lambda: {call.result() for call in [pool.submit(meet, place, 2) for _ in range(2)]})
        self.assertEqual(len(both.result(DEADLINE)), 2)

    def test_a_result_does_not_wait_for_children(self) -> None:
        pool, began, gate, mark = pool_of(1), *(self.place / name for name in ("began", "gate", "mark"))
        pool.submit(lambda: bool(pool.submit(lambda _: mark.touch(), pool.submit(block, began, gate)))).result(DEADLINE)
        gate.touch()
        until(mark.exists)

    def test_each_call_has_a_process_to_itself(self) -> None:
        pool = pool_of(1)

        def chain(n: int) -> List[str]:
            random.seed(n)
            below = pool.submit(chain, n - 1).result() if n else []
            assert random.random() == random.Random(n).random()
            return [process(), *below]

        first, second = (pool.submit(chain, 3).result(DEADLINE) for _ in range(2))
        self.assertEqual((len(set(first)), first[0]), (4, second[0]))
        survivor = pool.submit(lambda: (process(), pool.submit(die).exception(), process())).result(DEADLINE)
        self.assertEqual((survivor[0], type(survivor[1])), (survivor[2], WorkerDied))

    def test_processes_are_bounded_by_the_depth(self) -> None:
        pool = pool_of(2)

        def tree(n: int) -> Set[str]:
            return {process()}.union(*(call.result() for call in [pool.submit(tree, n - 1) for _ in range(6 * bool(n))]))

        self.assertLessEqual(len(pool.submit(tree, 3).result(DEADLINE)), 2 * 7)

    def test_a_death_in_the_tree(self) -> None:
        pool, mark = pool_of(2), self.place / "mark"

        def tree(n: int) -> int:
            if n == 0:
                die_once(mark)
                return 1
            return sum(call.result() for call in [pool.submit(tree, n - 1) for _ in range(2)])

        self.assertEqual(pool.submit(tree, 4).result(DEADLINE), 16)


class Array:
    """Pickled as numpy's arrays are."""

    def __init__(self, data: Any) -> None:
        self.data = data

    def __reduce_ex__(self, protocol: Any) -> Any:
        return Array, (pickle.PickleBuffer(self.data),)


def mappings() -> List[str]:
    """The inodes of the large values that this process has mapped."""
    return [line.split()[4] for line in Path("/proc/self/maps").read_text().splitlines() if re.search(MEMORY_FILE, line)]


def held_bytes() -> int:
    files = [path for path in Path("/proc/self/fd").iterdir() if path.exists() and re.search(MEMORY_FILE, os.readlink(path))]
    return sum(path.stat().st_blocks * 512 for path in files)


def look(array: Array, place: Path, count: int) -> Tuple[str, str, int]:
    meet(place, count)
    last, array.data[-2] = array.data[-2], 99
    return os.environ["DC_NODEID"], mappings()[0], last


class Large(Case):
    def test_an_array_is_sent_once_to_each_node(self) -> None:
        pool, array = pool_of(2), Array(bytearray(10 << 20))
        seen = {call.result() for call in [pool.submit(look, array, self.place, 2) for _ in range(8)]}
        self.assertEqual(len(seen), len({node for node, _, _ in seen}))
        self.assertEqual({last for _, _, last in seen}, {0})
        array.data[-2] = 7
        self.assertEqual(pool.submit(look, array, self.place, 2).result()[2], 7)

    def test_values_are_released(self) -> None:
        pool = pool_of(1)
        sizes = range(1 << 20, (1 << 20) + 20)
        self.assertEqual([pool.submit(len, bytes(size)).result() for size in sizes], list(sizes))
        until(lambda: pool.submit(held_bytes).result() < 12 << 20)

    def test_many_arrays_take_no_more_files_than_one(self) -> None:
        pool, arrays = pool_of(1), [Array(bytearray([at]) * (1 << 20)) for at in range(40)]
        files = [pool.submit(lambda _: len(os.listdir("/proc/self/fd")), it).result() for it in (arrays[:1], arrays)]
        self.assertEqual(files[0], files[1])

    def test_an_array_that_an_actor_keeps_is_not_freed(self) -> None:
        pool = pool_of(1)
        keeper = pool.actor(Counter, Array(bytearray([7]) * (1 << 20)))
        keeper.call(abs, 0).result(DEADLINE)
        for size in range(2 << 20, (2 << 20) + 12):
            pool.submit(len, bytes(size)).result()
        self.assertEqual(keeper.look().result(DEADLINE), 7)

    def test_large_results_and_nested_arguments(self) -> None:
        pool, data = pool_of(2), os.urandom(3 << 20)
        self.assertEqual(pool.submit(lambda value: pool.submit(bytes, value).result(), data).result(DEADLINE), data)


class Counter:
    def __init__(self, start: int, can_be_pickled: bool = True) -> None:
        self.values = [start]
        self.lock = None if can_be_pickled else threading.Lock()
        self.born = process()

    def add(self, value: int) -> int:
        self.values.append(value)
        return sum(self.values)

    def look(self) -> Any:
        return getattr(self.values[0], "data")[-1]

    def get(self, name: str) -> Any:
        return getattr(self, name)

    def call(self, function: Any, *args: Any) -> Any:
        return function(*args)


class Actors(Case):
    def actor(self, pool: Executor, *args: Any) -> Actor:
        made = pool.actor(Counter, *args)
        self.addCleanup(lambda: pool.stop_actor(made).exception(DEADLINE))
        return made

    def test_calls_run_in_order(self) -> None:
        pool = pool_of(2)
        counter = pool.actor(Counter, pool.submit(abs, 0))
        late: futures.Future[int] = futures.Future()
        calls = [counter.add(late), *(counter.add(x) for x in range(2, 600))]
        late.set_result(1)
        self.assertEqual(counter.get("values").result(DEADLINE), list(range(600)))
        self.assertEqual(calls[3].result(), 10)
        self.assertIsInstance(counter.nothing().exception(), AttributeError)
        self.assertIsNone(pool.stop_actor(counter).result(DEADLINE))
        self.assertRaisesRegex(RuntimeError, "stopped", counter.add(1).result, DEADLINE)
        self.assertRaises(TypeError, pool.actor(Counter).add(1).result, DEADLINE)

    def test_tasks_call_an_actor_on_their_own_worker(self) -> None:
        pool = pool_of(1)
        counter: Actor = pool.submit(lambda: pool.actor(Counter, 0)).result(DEADLINE)
        self.assertEqual(max(pool.map(lambda x: counter.add(x).result(), range(10), timeout=DEADLINE)), 45)

    def test_notes_for_a_dead_worker_do_not_reach_the_next(self) -> None:
        whole, cut = _frames.note_frames(1, ("act",))[0], _frames.note_frames(1, (bytes(_frames.PIECE),))[0]
        greetings = [_frames.frame(_frames.NOTE, 1, greeting) for greeting in (b"earlier", b"own")]
        stream = b"".join([greetings[0], whole, cut, greetings[1], *_frames.note_frames(1, ("reply",))])
        reader = _frames.Reader(b"own")
        notes = [reader.note(0, piece) for _, _, piece in reader.frames(stream)]
        self.assertEqual([note for note in notes if note], [("reply",)])

    def test_it_is_restored_when_its_worker_dies(self) -> None:
        for can_be_pickled in (True, False):
            counter = self.actor(pool_of(2), 0, can_be_pickled)
            first = counter.call(process).result(DEADLINE)
            calls = [counter.add(1) for _ in range(500)]
            counter.call(die_once, self.place / f"mark-{can_be_pickled}")
            calls += [counter.add(1) for _ in range(500)]
            self.assertEqual([call.result(DEADLINE) for call in calls], list(range(1, 1001)))
            self.assertNotEqual(counter.call(process).result(DEADLINE), first)
            # From a checkpoint the constructor does not run again.
            self.assertEqual(counter.get("born").result() == first, can_be_pickled)
            self.assertEqual(counter.add(0).result(), 1000)

    def test_a_method_that_kills_fails_alone(self) -> None:
        pool = pool_of(1)
        counter = self.actor(pool, 5)
        killer, task, after = counter.call(die), pool.submit(abs, -1), counter.add(1)
        self.assertRaises(WorkerDied, killer.result, DEADLINE)
        self.assertEqual((task.result(DEADLINE), after.result(DEADLINE)), (1, 6))

    def test_actors_have_processes_of_their_own_on_all_nodes(self) -> None:
        actors = [self.actor(pool_of(2), 0) for _ in range(4)]
        places = [it.call(lambda: (process(), os.environ["DC_SUBTASK"])).result(DEADLINE) for it in actors]
        self.assertEqual([len(set(it)) for it in zip(*places)], [4, 2])

    def test_a_restore_never_repeats_a_call_of_another_actor(self) -> None:
        pool = pool_of(2)
        for can_be_pickled in (True, False):
            ledger, desk = self.actor(pool, 0), self.actor(pool, 0, can_be_pickled)
            for _ in range(20):
                desk.call(lambda: ledger.add(1).result()).result(DEADLINE)
            last = desk.call(lambda: (ledger.add(1).result(), die()))
            self.assertRaisesRegex(WorkerDied, "not run again", last.result, DEADLINE)
            self.assertEqual(desk.add(1).exception(DEADLINE) is None, can_be_pickled)
            self.assertEqual(ledger.add(0).result(DEADLINE), 21)

    def test_a_task_that_has_called_an_actor_is_not_run_again(self) -> None:
        pool = pool_of(1)
        ledger = self.actor(pool, 0)
        call = pool.submit(lambda: (ledger.add(1).result(), die()))
        self.assertRaisesRegex(WorkerDied, "not run again", call.result, DEADLINE)
        results = pool.map(lambda x: (ledger.add(x).result(), x and die()), [0, 0, 0, 10, 0], timeout=DEADLINE)
        self.assertRaisesRegex(WorkerDied, "not run again", list, results)
        self.assertEqual(ledger.add(0).result(DEADLINE), 11)

    def test_a_method_starts_a_task_that_reports_back(self) -> None:
        pool = pool_of(1)
        boss = self.actor(pool, 0)
        boss.call(lambda: bool(pool.submit(lambda: boss.add(5).result()))).result(DEADLINE)
        until(lambda: boss.add(0).result() == 5)
