"""Logging without personal data, one event per line, as JSON or text.

Only constant messages and short scalars are logged. Bytes and long strings are replaced by their
size. Third-party exceptions show only their type and location, as their messages may quote input.
"""

import datetime as dt
import functools
import json
import logging
import logging.handlers
import os
import queue
import select
import signal
import threading
import traceback
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from chain.errors import InvalidMessage, Rejected
from node.operator.config import NodeConfig
from node.operator.errors import OperatorError

LOG_FILE_BYTES_MAX: Final = 16 << 20
LOG_FILES_MAX: Final = 5
STRING_CHARACTERS_MAX: Final = 200
FRAMES_MAX: Final = 20
WAITING_LINES_MAX: Final = 4_096
"""How many lines may wait for the reader of stderr. Further lines are dropped."""
_STDERR: Final = 2
_SAFE_EXCEPTIONS: Final = (InvalidMessage, Rejected, OperatorError, AssertionError, OSError)
"""Exceptions whose messages never quote input: Medlock's own and the operating system's."""
_STANDARD: Final = frozenset(
    (*logging.LogRecord("", 0, "", 0, "", (), None).__dict__, "message", "asctime", "taskName")
)


class RedactingFilter(logging.Filter):
    """A log filter that replaces bytes, long strings and objects with placeholders (`redact`)."""

    def filter(self, record: logging.LogRecord) -> bool:
        if isinstance(record.args, dict):
            record.args = {name: redact(argument) for name, argument in record.args.items()}
        elif record.args:
            record.args = tuple(redact(argument) for argument in record.args)
        for name, value in list(record.__dict__.items()):
            if name not in _STANDARD:
                record.__dict__[name] = redact(value)
        if record.exc_info:
            record.exc_text = _exception(record.exc_info)
            record.exc_info = None
        return True


def redact(value: object) -> Any:  # noqa: PLR0911 - one visible match
    """Returns numbers, booleans and short strings as they are, and a placeholder for the rest."""
    match value:
        case None | bool() | int() | float():
            return value
        case str():
            return value if len(value) <= STRING_CHARACTERS_MAX else f"<{len(value)} characters>"
        case bytes() | bytearray() | memoryview():
            return f"<{len(value)} bytes>"
        case BaseException():
            return _describe(value)
        case Path():
            return redact(str(value))
        case list() | tuple():
            return f"<{len(value)} items>"
        case _:
            return f"<{type(value).__name__}>"


class JsonLines(logging.Formatter):
    """A formatter for one JSON object per line: time, level, logger, event and extra fields."""

    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": _time(record),
            "level": record.levelname.lower(),
            "logger": record.name,
            "event": record.getMessage(),
        } | _extras(record)
        if record.exc_text:
            line["exception"] = record.exc_text
        return json.dumps(line, ensure_ascii=False)


class TextLines(logging.Formatter):
    """A formatter for human-readable lines, with any exception printed below."""

    def format(self, record: logging.LogRecord) -> str:
        extras = "".join(f" {name}={value}" for name, value in _extras(record).items())
        line = f"{_time(record)} {record.levelname:<7} {record.name}: {record.getMessage()}{extras}"
        return f"{line}\n{record.exc_text}" if record.exc_text else line


class StderrQueue:
    """Writes lines to stderr from a thread, so that a stuck log collector blocks nothing else.
    `dropped` counts the lines that did not fit into the queue or could not be written."""

    def __init__(self) -> None:
        self.dropped = 0
        self._lines = queue.Queue[str](WAITING_LINES_MAX)
        # The thread inherits this mask. If it received SIGTERM, the node would not stop cleanly.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        threading.Thread(target=self._write, name="log", daemon=True).start()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def put(self, line: str) -> None:
        try:
            self._lines.put_nowait(line)
        except queue.Full:
            self.dropped += 1

    def drain(self, timeout_s: float) -> bool:
        """Waits until no line is left to write. Returns False if `timeout_s` passes first."""
        lines = self._lines
        with lines.all_tasks_done:
            return lines.all_tasks_done.wait_for(lambda: not lines.unfinished_tasks, timeout_s)

    def _write(self) -> None:
        while True:
            rest = f"{self._lines.get()}\n".encode(errors="backslashreplace")
            try:
                # `sys.stderr` would hold a lock that Python needs in order to exit.
                while rest:
                    try:
                        rest = rest[os.write(_STDERR, rest) :]
                    except BlockingIOError:  # The parent process made stderr non-blocking.
                        select.select((), (_STDERR,), ())
            except OSError:
                self.dropped += 1
            self._lines.task_done()


@functools.cache
def stderr_queue() -> StderrQueue:
    """Returns the process's only queue for stderr, which outlasts reloads."""
    return StderrQueue()


class _StderrHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        try:
            stderr_queue().put(self.format(record))
        except TypeError, ValueError, KeyError:  # The arguments do not match the message.
            stderr_queue().put(f"cannot format the log line of {record.filename}:{record.lineno}")


def configure(config: NodeConfig, log_path: Path) -> None:
    """Sends all logging to stderr or to a file in the directory `log_path`, as `config` says."""
    install(open_sink(config, log_path), config.log_level)


def open_sink(config: NodeConfig, log_path: Path) -> logging.Handler:
    """Opens a logging handler for stderr or a file in `log_path`. Raises `OSError`."""
    sink: logging.Handler
    if config.log_target == "file":
        sink = logging.handlers.RotatingFileHandler(
            log_path / "node.log",
            maxBytes=LOG_FILE_BYTES_MAX,
            backupCount=LOG_FILES_MAX - 1,
            encoding="utf-8",
        )
    else:
        sink = _StderrHandler()
    sink.addFilter(RedactingFilter())
    sink.setFormatter(JsonLines() if config.log_format == "json" else TextLines())
    return sink


def install(sink: logging.Handler, level: str) -> None:
    """Sends log records of `level` and above to the handler `sink`, and closes the previous
    handlers."""
    root = logging.getLogger()
    for other in list(root.handlers):
        root.removeHandler(other)
        other.close()
    root.addHandler(sink)
    root.setLevel(level.upper())
    logging.getLogger("aiohttp.access").setLevel(logging.WARNING)
    logging.captureWarnings(capture=True)


def _time(record: logging.LogRecord) -> str:
    created = dt.datetime.fromtimestamp(record.created, dt.UTC)
    return created.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _extras(record: logging.LogRecord) -> dict[str, Any]:
    return {name: value for name, value in record.__dict__.items() if name not in _STANDARD}


def _describe(error: BaseException) -> str:
    name = type(error).__name__
    if isinstance(error, BaseExceptionGroup):
        return f"{name}[{', '.join(_describe(inner) for inner in error.exceptions[:FRAMES_MAX])}]"
    return f"{name}: {redact(str(error))}" if isinstance(error, _SAFE_EXCEPTIONS) else name


def _exception(
    info: tuple[type[BaseException], BaseException, TracebackType | None] | tuple[None, None, None],
) -> str:
    error = info[1]
    if error is None:
        return ""
    frames = traceback.extract_tb(error.__traceback__)[-FRAMES_MAX:]
    locations = [f"  {Path(frame.filename).name}:{frame.lineno} {frame.name}" for frame in frames]
    lines = [_describe(error), *locations]
    if isinstance(error, BaseExceptionGroup):
        lines.extend(
            _exception((type(inner), inner, inner.__traceback__))
            for inner in error.exceptions[:FRAMES_MAX]
        )
    cause = error.__cause__
    if cause is not None:
        lines.append("caused by " + _exception((type(cause), cause, cause.__traceback__)))
    return "\n".join(lines)
