"""The process of dcrun that runs an executor's workers."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import List, Optional, Sequence

# The imports leave little garbage, so the collector waits for `main`.
_WORKER = "import gc, sys; gc.disable(); sys.path[:] = sys.argv[1:]; from dc._worker import main; main()"


def find_dcrun() -> str:
    """The wheel's dcrun, else the installation's, else the one in PATH."""
    package = os.path.dirname(os.path.realpath(__file__))
    prefix, _, rest = package.rpartition("/lib/dc/python/")
    for directory in [f"{package}/bin", *([f"{prefix}/bin"] if rest == "dc" else []), *os.get_exec_path()]:
        if os.access(os.path.join(directory, "dcrun"), os.X_OK):
            return os.path.join(directory, "dcrun")
    raise FileNotFoundError(f"dcrun is neither in {package}/bin nor in PATH: install dc")


def search_path() -> List[str]:
    return [entry for entry in sys.path if isinstance(entry, str)]


def start(workers: Optional[int], options: Sequence[str]) -> subprocess.Popen[bytes]:
    command = [find_dcrun(), "--items", "-", "--frames", "--unordered", "--elastic", "--quiet", "--die-with-parent"]
    if workers is not None:
        command += ["-n", str(workers)]
    command += [*options, "--", sys.executable, "-c", _WORKER, *search_path()]
    pipe = subprocess.PIPE
    # In a session of its own, so that Ctrl-C reaches the caller alone: a notebook keeps its workers.
    process = subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True)
    assert process.stdin is not None
    os.set_blocking(process.stdin.fileno(), False)
    return process
