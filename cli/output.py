"""Command output: one result on stdout, as text or JSON, and progress on stderr.

`medlock --help` imports this module, so rich is imported only when a progress bar is shown.
"""

import datetime as dt
import functools
import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, TextIO

import click
lazy from rich.console import Console
lazy from rich.progress import Progress, TaskID

from node.operator.errors import OperatorError

SHOW_PROGRESS_AFTER_S: Final = 2.0
_LAST_SECOND: Final = 253_402_300_799
"""The end of the year 9999, which is the latest time that `datetime` supports."""
Column = str | Callable[[Any], object]
"""A table column: the key of a field, or a function that computes the cell from an item."""


def json_option[**P, R](command: Callable[P, R]) -> Callable[P, R]:
    """Adds `--json` and stores it in the click context, where `wants_json` finds it."""

    @click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
    @functools.wraps(command)
    def wrapped(*args: P.args, **kwargs: P.kwargs) -> R:
        click.get_current_context().meta["medlock.json"] = kwargs.pop("as_json")
        return command(*args, **kwargs)

    return wrapped


def wants_json() -> bool:
    context = click.get_current_context(silent=True)
    return bool(context and context.meta.get("medlock.json"))


def print_document(document: object, text: str | None = None) -> None:
    """Prints `document` as JSON if `--json` was given. Otherwise prints `text`, which defaults to
    the document's fields, one per line."""
    if wants_json():
        click.echo(_escaped(json.dumps(document, ensure_ascii=False)))
    elif text is None:
        click.echo(_sanitize(lines(document)))
    elif text:
        click.echo(_sanitize(text))


def print_content(content: bytes) -> None:
    """Prints a decrypted record. Files and pipes get the exact bytes that were stored. On a
    terminal, control characters are escaped."""
    sys.stdout.flush()
    if sys.stdout.isatty():
        content = f"{_escaped(content.decode(errors='replace'))}\n".encode()
    sys.stdout.buffer.write(content)
    sys.stdout.buffer.flush()


def lines(document: object) -> str:
    """Formats a dict as aligned names and values, one per line, with nested values indented."""
    if not isinstance(document, dict) or not document:
        return str(document)
    width = max(len(str(name)) for name in document)
    return "\n".join(f"{name!s:<{width}}  {_value(value)}" for name, value in document.items())


def table(
    titles: Sequence[str], rows: Sequence[Sequence[object]], *, empty: str | None = None
) -> str:
    """Formats left-aligned columns. Returns `empty`, if given, when there are no rows."""
    if empty is not None and not rows:
        return empty
    cells = [[_sanitize(str(cell), keep="") for cell in row] for row in (titles, *rows)]
    widths = [max(len(row[column]) for row in cells) for column in range(len(titles))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in cells
    )


def column_table(
    items: Iterable[Mapping[str, Any]], empty: str | None = None, /, **columns: Column
) -> str:
    """Formats `items` as a table, or returns `empty`, if given, when there are none.

    Each keyword argument is a column: its name is the title (`_` for a space), and its value is a
    field name or a function of the item. `*_ms` fields appear as times, lists are joined by commas,
    and None is "-".
    """
    rows = [[_cell(item, column) for column in columns.values()] for item in items]
    return table([title.replace("_", " ").strip() for title in columns], rows, empty=empty)


def print_list(
    name: str, items: Sequence[Mapping[str, Any]], empty: str | None = None, /, **columns: Column
) -> None:
    """Prints `items` as a table or, with `--json`, as a JSON object with the key `name`."""
    print_document({name: items}, column_table(items, empty or f"no {name}", **columns))


def _cell(item: Mapping[str, Any], column: Column) -> object:
    value = column(item) if callable(column) else item[column]
    if isinstance(column, str) and column.endswith("_ms"):
        return format_time(item[column])
    if isinstance(value, list):
        return ", ".join(value) or "-"
    return "-" if value is None else value


def format_time(timestamp_ms: int | None) -> str:
    """Formats a timestamp as UTC to the second, capped at the year 9999. Returns "-" for None."""
    if timestamp_ms is None:
        return "-"
    seconds = min(timestamp_ms // 1_000, _LAST_SECOND)
    return dt.datetime.fromtimestamp(seconds, dt.UTC).isoformat(timespec="seconds")


def one_line(text: str | None) -> str:
    """Replaces newlines and control characters in untrusted text. Returns "-" for None."""
    return "-" if text is None else _sanitize(text, keep="")


def print_line(text: str) -> None:
    """Prints one line of a command's streaming output."""
    click.echo(_sanitize(text))


def print_progress(text: str) -> None:
    click.echo(_sanitize(text), err=True)


def print_error(error: OperatorError, *, as_json: bool) -> int:
    """Prints the error and returns its exit code, even if stderr is unwritable (a full disk)."""
    if as_json:
        text = _escaped(json.dumps(error.document(), ensure_ascii=False))
    else:
        text = _sanitize(f"error{error}\n  why: {error.why}\n  fix: {error.fix}")
    try:
        click.echo(text, err=True)
    except OSError:
        discard_buffer(sys.stderr)
    return int(error.exit_code)


def discard_buffer(stream: TextIO) -> None:
    """Redirects a broken stream to /dev/null, so that Python's flush at exit cannot fail."""
    descriptor = os.open(os.devnull, os.O_WRONLY)
    os.dup2(descriptor, stream.fileno())
    os.close(descriptor)


class Bar:
    """A progress bar on stderr that appears at the first update after two seconds of work.

    Prints nothing if stderr is not a terminal.
    """

    def __init__(self, label: str, total: int | None = None) -> None:
        self._label = label
        self._total = total
        self._done = 0
        self._started_s = time.monotonic()
        self._bar: Progress | None = None
        self._task: TaskID | None = None

    def __enter__(self) -> Bar:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._bar is not None:
            self._bar.stop()

    def to(self, done: int, label: str | None = None) -> None:
        """Moves the progress bar to `done` completed units. Fast enough to call per item."""
        self._done = done
        self._label = label or self._label
        if self._bar is None and self._due():
            self._show()
        if self._bar is not None and self._task is not None:
            self._bar.update(self._task, completed=done, description=self._label)

    def advance(self, by: int = 1) -> None:
        self.to(self._done + by)

    def _due(self) -> bool:
        return sys.stderr.isatty() and time.monotonic() - self._started_s > SHOW_PROGRESS_AFTER_S

    def _show(self) -> None:

        self._bar = Progress(console=Console(stderr=True), transient=True)
        self._bar.start()
        self._task = self._bar.add_task(self._label, total=self._total)


def _sanitize(text: str, keep: str = "\n") -> str:
    """Replaces control characters, except those in `keep`, with spaces.

    Text written by others could otherwise control the terminal or fake lines of output.
    """
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() or character in keep else " " for character in text
    )


def _escaped(document: str) -> str:
    """Escapes the control characters that `json.dumps` leaves in a JSON text."""
    if document.isprintable():
        return document
    return "".join(
        character if character.isprintable() else json.dumps(character)[1:-1]
        for character in document
    )


def _value(value: object) -> str:
    match value:
        case dict() | list() if value:
            inner: Any = lines(value) if isinstance(value, dict) else "\n".join(map(_value, value))
            return "\n" + "\n".join(f"  {line}" for line in inner.splitlines())
        case dict() | list() | None:
            return "-"
        case bool():
            return "yes" if value else "no"
        case _:
            return _sanitize(str(value), keep="")
