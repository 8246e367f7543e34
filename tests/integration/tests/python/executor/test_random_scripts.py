"""Generated scripts print the same with dc as without. DC_PYTHON_SCRIPTS is their number, and DC_TEST_SEED the first seed."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import List

import random_scripts
from support import DEADLINE, Case


class RandomScripts(Case):
    def output(self, pool: str) -> List[str]:
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
        command = [sys.executable, "script.py", pool]
        ended = subprocess.run(command, cwd=self.place, env=environment, capture_output=True, text=True, timeout=DEADLINE)
        self.assertEqual(ended.returncode, 0, f"{pool}: {ended.stderr}")
        return ended.stdout.splitlines()

    def test_results_equal_those_of_a_serial_run_or_a_process_pool(self) -> None:
        first = int(os.environ.get("DC_TEST_SEED", 0))
        for seed in range(first, first + int(os.environ.get("DC_PYTHON_SCRIPTS", 6))):
            with self.subTest(seed=seed):
                random_scripts.write(seed, self.place)
                self.assertEqual(self.output("dc"), self.output(random_scripts.reference_pool(seed)))
