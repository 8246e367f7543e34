"""A build backend that forwards to the one in python/."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "python"))

import build_wheel as backend

build_wheel = backend.build_wheel
build_sdist = backend.build_sdist
