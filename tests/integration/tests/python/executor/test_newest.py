"""What only Python 3.15 has."""

from __future__ import annotations

import test_scripts


class Newest(test_scripts.ScriptCase):
    def test_lazy_imports_reach_tasks_and_kept_results_follow_them(self) -> None:
        script = """
            lazy import colorsys, missing, own, xml.dom.minidom
            lazy from fractions import Fraction
            def look(_): return colorsys.rgb_to_hsv(1, 0, 0)[0], str(Fraction(3, 2)), xml.dom.minidom.__name__, own.rate(), _ and missing
            __import__("warnings").simplefilter("ignore")
            with Executor(1) as pool:
                print(*next(pool.map(look, [0], keep="kept")))
                own.SCALE = 2
                print(pool.submit(look, 0).result()[3], "No module named 'missing'" in str(pool.submit(look, 1).exception()))
        """
        for rate in (1, 10):
            (self.place / "own.py").write_text(f"lazy from math import floor\nSCALE = 1\ndef rate():\n import os\n return floor(SCALE * {rate})")
            self.prints(script, f"0.0 3/2 xml.dom.minidom {rate} 0 | {2 * rate} True")

    def test_a_sentinel_is_itself_in_arguments_globals_and_results(self) -> None:
        script = """
            ABSENT = sentinel("ABSENT")
            class Options:
                UNSET = sentinel("UNSET")
            def look(value, default=ABSENT): return value is ABSENT, default is ABSENT, value is Options.UNSET
            pool = Executor(1)
            for value in (ABSENT, Options.UNSET):
                print(*pool.submit(look, value).result(), pool.submit(lambda it: it, value).result() is value)
        """
        self.prints(script, "True True False True | False True True True")
