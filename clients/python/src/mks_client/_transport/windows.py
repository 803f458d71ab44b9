"""Queues the requests of one client that would harm each other if all ran at once."""

import os
import threading
from collections.abc import Hashable
from dataclasses import dataclass, field

from .runtime import Flag, Runtime


@dataclass
class _Line:
    """The requests of one name that have not ended, by their numbers. One that has to wait has a flag."""

    first: int = 0
    next: int = 0
    places: dict[int, Flag | None] = field(default_factory=dict)


class Windows:
    """A sliding window for each name: a request is admitted when fewer than `width` places are ahead of it."""

    def __init__(self, runtime: Runtime, width: int) -> None:
        self.runtime, self.width = runtime, width
        self._clear()

    def _clear(self) -> None:
        self.lines: dict[Hashable, _Line] = {}
        self.guard = threading.Lock()
        self._process = os.getpid()

    def place(self, name: Hashable) -> "Place":
        """A place at the end of the line, for a `with` block."""
        # The requests of the parent's threads never end in a forked child.
        if self._process != os.getpid():
            self._clear()
        self.runtime.enter()
        return Place(self, name)


class Place:
    def __init__(self, windows: Windows, name: Hashable) -> None:
        self._windows, self._name = windows, name

    def __enter__(self) -> "Place":
        windows = self._windows
        with windows.guard:
            self._line = line = windows.lines.setdefault(self._name, _Line())
            self._number = line.next
            self._admitted = line.places[line.next] = None if self.ahead < windows.width else windows.runtime.flag()
            line.next += 1
        return self

    def __exit__(self, *_: object) -> None:
        windows, line = self._windows, self._line
        with windows.guard:
            del line.places[self._number]
            while line.first < line.next and line.first not in line.places:
                if admitted := line.places.get(line.first + windows.width):
                    admitted.set()
                line.first += 1
            if not line.places:
                windows.lines.pop(self._name, None)

    @property
    def ahead(self) -> int:
        """How many places lie between this request and the oldest one that has not ended."""
        return self._number - self._line.first

    @property
    def must_wait(self) -> bool:
        """Whether the request was not admitted at once."""
        return self._admitted is not None

    async def wait(self, timeout: float) -> bool:
        """Returns false if the request is not admitted within `timeout`."""
        return self._admitted is None or await self._admitted.wait(min(timeout, threading.TIMEOUT_MAX))
