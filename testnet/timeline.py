"""Merges the logs of a test network's nodes and its faults into one text, ordered by time."""

import json
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from testnet.faults import HISTORY_FILE
from testnet.processes import LOG
from testnet.state import Testnet

_TEXT_LINE: Final = re.compile(r"(\d{4}-\S+Z) (\w+) +\S+: (.*)")
"""Matches the first line of an event that a node has logged with `log.format = "text"`."""
_NETWORK: Final = "testnet"


@dataclass(slots=True)
class Event:
    """One event of a node or, with the level "fault", of the network."""

    time: str
    source: str
    level: str
    text: str

    def __str__(self) -> str:
        text = self.text.replace("\n", "\n    ")
        return f"{self.time} {self.source:<12} {self.level:<7} {text}"


class LogReader:
    """Reads the lines that are appended to a file, even if it is rotated or does not exist yet."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def read(self) -> list[str]:
        """Returns the complete lines that no earlier call has returned."""
        try:
            with self._path.open("rb") as file:
                if os.fstat(file.fileno()).st_size < self._position:
                    self._position = 0
                file.seek(self._position)
                *lines, unfinished = file.read().split(b"\n")
                self._position = file.tell() - len(unfinished)
        except FileNotFoundError:
            return []
        return [line.decode("utf-8", "replace") for line in lines]


class Timeline:
    """The faults of `testnet`, and the events of the nodes `names`."""

    def __init__(self, testnet: Testnet, names: Sequence[str]) -> None:
        # Faults come first, so that they precede their effects within a millisecond.
        self._readers = {_NETWORK: LogReader(testnet.path / HISTORY_FILE)}
        for name in names:
            self._readers[name] = LogReader(testnet.directory(name).log_path / LOG)

    def read(self) -> list[Event]:
        """Returns the events that no earlier call has returned, oldest first."""
        events: list[Event] = []
        for source, reader in self._readers.items():
            events += _events(source, reader.read())
        return sorted(events, key=lambda event: event.time)


def _events(source: str, lines: Sequence[str]) -> list[Event]:
    events: list[Event] = []
    for line in lines:
        if (event := _parse(source, line)) is not None:
            events.append(event)
        elif events:  # A traceback in the text format, or a line that a kill has cut short.
            events[-1].text += f"\n{line}"
    return events


def _parse(source: str, line: str) -> Event | None:
    if match := _TEXT_LINE.fullmatch(line):
        return Event(match[1], source, match[2].lower(), match[3])
    try:
        fields = json.loads(line)
    except ValueError:
        return None
    match fields:
        case {"time": str(time), "level": str(level), "event": str(text), **extras}:
            extras.pop("logger", None)
            exception = extras.pop("exception", None)
            for name, value in extras.items():
                text += f" {name}={value}"
            if exception:
                text += f"\n{exception}"
            return Event(time, source, level, text)
    return None
