"""Tests reading passphrases from a file descriptor, a file or a terminal."""

import io
import os
import resource
from pathlib import Path

import pytest

from client.errors import WalletError
from client.wallets.passphrase import FILE_VARIABLE, read_passphrase


def failure(*, environment: dict[str, str] | None = None, **how: object) -> str:
    with pytest.raises(WalletError) as caught:
        read_passphrase("Passphrase", environment or {}, **how)  # type: ignore[arg-type]
    assert "CANARY" not in str(caught.value)
    return caught.value.code


def test_reads_the_file_named_in_the_environment(tmp_path: Path) -> None:
    path = tmp_path / "phrase"
    for content in (b"with spaces \n", b"with spaces \r\n", b"with spaces "):
        path.write_bytes(content)
        assert read_passphrase("", {FILE_VARIABLE: str(path)}) == b"with spaces "


def test_descriptor_takes_precedence_over_the_file(tmp_path: Path) -> None:
    reading, writing = os.pipe()
    os.write(writing, b"from the pipe\n")
    os.close(writing)
    environment = {FILE_VARIABLE: str(tmp_path / "none")}
    assert read_passphrase("", environment, descriptor=reading) == b"from the pipe"
    os.close(reading)


def test_prompts_twice_for_a_new_passphrase() -> None:
    asked: list[str] = []

    def ask(prompt: str) -> str:
        asked.append(prompt)
        return "grün"

    assert read_passphrase("New", {}, confirm=True, ask=ask) == "grün".encode()
    assert asked == ["New: ", "New (again): "]


def test_rejects_a_mismatched_confirmation() -> None:
    answers = iter(("CANARY one", "CANARY two"))
    assert failure(confirm=True, ask=lambda _: next(answers)) == "passphrase.differs"


@pytest.mark.parametrize(
    ("typed", "code"),
    [("", "passphrase.empty"), ("\n", "passphrase.empty"), ("C" * 1_025, "passphrase.too_long")],
)
def test_rejects_empty_and_overlong_passphrases(typed: str, code: str) -> None:
    assert failure(ask=lambda _: typed) == code


def test_reports_unreadable_sources(tmp_path: Path) -> None:
    missing = {FILE_VARIABLE: str(tmp_path / "none")}
    assert failure(environment=missing) == "passphrase.unreadable"
    never_open, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert failure(descriptor=never_open) == "passphrase.unreadable"


def test_fails_without_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("piped"))
    assert failure() == "passphrase.none"


def test_disables_core_dumps(monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[tuple[int, tuple[int, int]]] = []
    monkeypatch.setattr(resource, "setrlimit", lambda *limit: limits.append(limit))
    read_passphrase("", {}, ask=lambda _: "secret")
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    assert limits == [(resource.RLIMIT_CORE, (0, hard))]
