"""Shows what tasks and dcrun print, on the caller's streams."""

from __future__ import annotations

import codecs
import sys
from typing import Any, Callable, Dict, Optional, Set


class TaskOutput:
    def __init__(self, on_failure: Callable[[Exception], None]) -> None:
        self._on_failure = on_failure
        self._decoders: Dict[Optional[int], codecs.IncrementalDecoder] = {}
        self._warnings: Set[str] = set()
        # The end of dcrun's standard error.
        self.last_words = ""

    def on_print(self, worker: int, data: bytes) -> None:
        self._write(sys.stdout, self._decode(worker, data))

    def on_gone(self, worker: int) -> None:
        self._decoders.pop(worker, None)

    def show_errors(self, data: bytes) -> None:
        text = self._decode(None, data)
        self.last_words = (self.last_words + text)[-2000:]
        self._write(sys.stderr, text)

    def warn(self, text: str) -> None:
        """Once for each text."""
        if text not in self._warnings:
            self._warnings.add(text)
            self._write(sys.stderr, f"dc: {text}\n")

    def _decode(self, source: Optional[int], data: bytes) -> str:
        if source not in self._decoders:
            self._decoders[source] = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        return self._decoders[source].decode(data)

    def _write(self, stream: Any, text: str) -> None:
        if stream is not None:
            try:
                encoding = getattr(stream, "encoding", None) or "utf-8"
                stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
                stream.flush()
            except (OSError, ValueError) as error:
                self._on_failure(error)
