"""Checks which of Slurm's answers the recorder takes for complete."""

import unittest
from pathlib import Path

from books import ALL_RUNS, XDMOD, Books
from compare import Recording, are_complete
from model import Job


def recorded_books() -> list[tuple[Books, Job]]:
    found = []
    for line in Path(__file__).with_name("slurm.jsonl").read_text().splitlines():
        recording = Recording.from_json(line)
        model = Job(recording.sequence.submission)
        for operation in recording.sequence.operations:
            model.apply(operation)
        found.append((recording.books, model))
    return found


class Completeness(unittest.TestCase):
    def test_recorded_answers_are_complete(self) -> None:
        self.assertEqual({are_complete(books, model) for books, model in recorded_books()}, {True})

    def test_a_lost_value_is_incomplete(self) -> None:
        for name, value, lost in [(ALL_RUNS, "FAILED 3:0", "FAILED 0:0"), (XDMOD, "|START|", "|None|")]:
            verdicts = set()
            for books, model in recorded_books():
                lines = [line.replace(value, lost) for line in books.get(name, [])]
                if lines != books.get(name, []):
                    verdicts.add(are_complete({**books, name: lines}, model))
            self.assertEqual(verdicts, {False}, lost)


if __name__ == "__main__":
    unittest.main()
