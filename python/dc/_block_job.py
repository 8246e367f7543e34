"""Runs the dcrun of `map_blocks`, and passes on its output, its progress and the function's exception."""

from __future__ import annotations

import codecs
import json
import os
import pickle
import selectors
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Callable, Dict, List, Sequence

from . import _job
from ._calls import RemoteTraceback

# The directory is given in hexadecimal. dcrun would take its files for inputs, and refuse a resume, which writes them anew.
_WORKER = (
    "import json, os, sys; sys.argv[1] = os.fsdecode(bytes.fromhex(sys.argv[1])); "
    "sys.path[:] = json.load(open(sys.argv[1] + '/path')); from dc._block_worker import main; main()"
)
# The jobs of 1.0.0 and earlier lack this file. They have another command, with which they go on.
_COMMAND_MARK = "command-2"
# In a log, progress gets a line this often.
_LOG_SECONDS = 30


class _ProgressLine:
    def __init__(self, dims: Sequence[str]) -> None:
        self._axes = " and ".join(map(str, dims))
        self._is_live = sys.stderr.isatty() or "ipykernel" in sys.modules
        self._shown_at, self._shown, self._unread = time.monotonic(), "", ""

    def on_events(self, text: str) -> None:
        *lines, self._unread = (self._unread + text).split("\n")
        for event in (json.loads(line) for line in lines if '"progress"' in line):
            if event["event"] == "progress" and (self._is_live or time.monotonic() > self._shown_at + _LOG_SECONDS):
                left = "" if event["left_ns"] is None else f", about {event['left_ns'] / 1e9:,.0f} s left"
                share = event["cells_done"] / event["cells_total"]
                if event["left_ns"]:  # The last few cells may take most of the time.
                    share = min(share, event["t_ns"] / (event["t_ns"] + event["left_ns"]))
                self._show(f"map_blocks: {share:.0%} of {event['cells_total']:,} cells along {self._axes}{left}")

    def _show(self, text: str) -> None:
        print(f"\r{text:{len(self._shown)}}" if self._is_live else f"{text}\n", end="", file=sys.stderr, flush=True)
        self._shown_at, self._shown = time.monotonic(), text

    def clear(self) -> None:
        if self._is_live and self._shown:
            self._show("")
            print("\r", end="", file=sys.stderr, flush=True)


def run(directory: Path, domain: Path, options: List[str], shows_progress: bool, dims: Sequence[str]) -> None:
    """Starts or resumes the job, which writes the file `results`. `dims` are the axes that it cuts."""
    with suppress(FileNotFoundError):
        (directory / "error").unlink()
    if not (directory / "job").exists():
        (directory / _COMMAND_MARK).touch()
    if not (directory / _COMMAND_MARK).exists() and "--force" not in options:
        options = [*options, "--force"]
    events, theirs = os.pipe()
    command = [_job.find_dcrun(), "--quiet", "--die-with-parent", "--mpi=none", f"--json=/dev/fd/{theirs}"]
    command += ["--continue", str(directory / "job"), "--domain", str(domain), "--split", "dynamic"]
    command += ["--merge", f"concat:{directory / 'results'}", *options, "--", sys.executable, "-c", _WORKER, os.fsencode(directory).hex()]
    pipe, line = subprocess.PIPE, _ProgressLine(dims)
    said: List[str] = []
    with open(events, "rb", 0) as event_file:
        with open(theirs, "wb", 0):
            # In a session of its own, so that Ctrl-C reaches the caller alone.
            process = subprocess.Popen(
                command, 0, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, pass_fds=[theirs], start_new_session=True
            )

        def on_error_text(text: str) -> None:
            # dcrun's messages about a failure become the exception.
            for part in text.splitlines(keepends=True):
                (said.append if part.startswith("dcrun: ") else sys.stderr.write)(part)

        handlers: Dict[Any, Callable[[str], object]] = {process.stdout: sys.stdout.write, process.stderr: on_error_text}
        with process:
            try:
                _relay({**handlers, event_file: line.on_events if shows_progress else len}, process.stderr)
            except BaseException:
                process.terminate()
                process.communicate()
                raise
            finally:
                line.clear()
    if process.returncode != 0:
        raise _failure(directory, said, process.returncode)
    sys.stderr.writelines(said)


def _relay(handlers: Dict[Any, Callable[[str], object]], last: Any) -> None:
    """Passes the text of each pipe to its handler, until `last` has ended and the others are empty."""
    with selectors.DefaultSelector() as selector:
        for file in handlers:
            selector.register(file, selectors.EVENT_READ, codecs.getincrementaldecoder("utf-8")("replace"))
        timeout = None
        while selector.get_map() and (ready := selector.select(timeout)):
            for key, _ in ready:
                data = os.read(key.fd, 1 << 16)
                handlers[key.fileobj](key.data.decode(data, not data))
                if not data:
                    selector.unregister(key.fileobj)
                    timeout = 0 if key.fileobj is last else timeout


def _failure(directory: Path, said: List[str], status: int) -> BaseException:
    if not (directory / "error").exists():
        # The way to resume is the same call with `keep`.
        return RuntimeError("".join(it for it in said if not it.startswith("dcrun: resume with")).strip() or f"dcrun has ended with status {status}")
    pickled, text = pickle.loads((directory / "error").read_bytes())
    try:
        error: BaseException = pickle.loads(pickled)
    except Exception:
        error = RuntimeError(text.strip().splitlines()[-1])
    error.__cause__ = RemoteTraceback(f"\n{text}")
    return error
