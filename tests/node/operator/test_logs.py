"""Logs: structured lines without personal data or secrets."""

import json
import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from chain.errors import InvalidMessage
from node.operator.config import NodeConfig
from node.operator.logs import WAITING_LINES_MAX, configure, stderr_queue
from tests.support.waiting import TIMEOUT_S

NAME = "Marisol Quillfeather"


@pytest.fixture(autouse=True)
def untouched_logging() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    for handler in list(root.handlers):
        root.removeHandler(handler)
        if handler not in handlers:
            handler.close()
    for handler in handlers:
        root.addHandler(handler)
    root.setLevel(level)
    logging.captureWarnings(capture=False)


def lines(tmp_path: Path) -> list[str]:
    return (tmp_path / "node.log").read_text("utf-8").splitlines()


def log_to(tmp_path: Path, log_format: str = "json") -> logging.Logger:
    configure(NodeConfig(log_target="file", log_format=log_format), tmp_path)
    return logging.getLogger("medlock.test")


def caught(error: Exception) -> Exception:
    """Raises and catches `error` so that it has a traceback."""
    with pytest.raises(type(error)):
        raise error
    return error


def test_event_is_one_json_line_with_its_fields(tmp_path: Path) -> None:
    log_to(tmp_path).info("block %d committed", 7, extra={"height": 7, "peer": "hospital-b"})
    (line,) = lines(tmp_path)
    event = json.loads(line)
    assert event.pop("time").endswith("Z")
    assert event == {
        "level": "info",
        "logger": "medlock.test",
        "event": "block 7 committed",
        "height": 7,
        "peer": "hospital-b",
    }


@pytest.mark.guarantee("P6", "P61")
@pytest.mark.parametrize("log_format", ["json", "text"])
def test_bytes_long_strings_and_structures_are_redacted(tmp_path: Path, log_format: str) -> None:
    log = log_to(tmp_path, log_format)
    log.warning("%s", NAME.encode())
    log.warning("%s %r", "Q" * 300, [NAME])
    log.warning("%(who)s", {"who": NAME.encode()})
    log.warning("fields", extra={"a": NAME.encode(), "b": {"name": NAME}, "c": memoryview(b"xy")})
    text = "\n".join(lines(tmp_path))
    assert "Quillfeather" not in text
    assert "QQQ" not in text
    for shown in ("<20 bytes>", "<300 characters>", "<1 items>", "<dict>", "<2 bytes>"):
        assert shown in text


@pytest.mark.guarantee("P6")
def test_third_party_exceptions_show_location_but_no_message(tmp_path: Path) -> None:
    log = log_to(tmp_path)
    error = caught(KeyError(NAME))
    log.error("failed: %s", error, exc_info=error)
    event = json.loads(lines(tmp_path)[0])
    assert "Quillfeather" not in json.dumps(event)
    assert event["exception"].startswith("KeyError\n")
    assert "test_logs.py" in event["exception"]


def test_own_exceptions_show_their_code_even_in_groups(tmp_path: Path) -> None:
    log = log_to(tmp_path)
    group = ExceptionGroup(
        "tasks", [caught(InvalidMessage("codec.malformed", "block")), ValueError(NAME)]
    )
    log.error("failed", exc_info=group)
    text = lines(tmp_path)[0]
    assert "codec.malformed" in text
    assert "ValueError" in text
    assert "Quillfeather" not in text


def test_records_below_the_configured_level_are_dropped(tmp_path: Path) -> None:
    configure(NodeConfig(log_target="file", log_level="warning"), tmp_path)
    logging.getLogger("medlock").info("no")
    logging.getLogger("medlock").warning("yes")
    assert [json.loads(line)["event"] for line in lines(tmp_path)] == ["yes"]


def test_logs_can_go_to_stderr(capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    configure(NodeConfig(log_format="text"), tmp_path)
    logging.getLogger("medlock").error("over here")
    assert stderr_queue().drain(TIMEOUT_S)
    assert "ERROR   medlock: over here" in capfd.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("blocks", [True, False])
def test_each_line_for_a_stuck_pipe_is_written_later_or_counted(
    tmp_path: Path, blocks: bool
) -> None:
    configure(NodeConfig(), tmp_path)
    stderr, (reader, writer) = os.dup(2), os.pipe()
    os.set_blocking(writer, blocks)
    before, count = stderr_queue().dropped, 2 * WAITING_LINES_MAX
    with os.fdopen(reader) as pipe:
        os.dup2(writer, 2)
        try:
            for number in range(count):
                logging.getLogger("medlock").error("%d", number)
            assert not stderr_queue().drain(0.1)
            dropped = stderr_queue().dropped - before
            numbers = [int(json.loads(pipe.readline())["event"]) for _ in range(count - dropped)]
            assert stderr_queue().drain(TIMEOUT_S)
        finally:
            os.dup2(stderr, 2)
            os.close(stderr)
            os.close(writer)
        assert not pipe.read()
    assert 0 < dropped <= count - WAITING_LINES_MAX
    assert numbers == sorted(set(numbers))
