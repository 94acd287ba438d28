"""`keys.passphrase_command` supplies the passphrase, or fails without showing its output."""

import os
from pathlib import Path

import pytest

from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import KeysUnavailable


def passphrase(folder: Path, *command: str) -> bytes:
    return Directory(folder).passphrase(NodeConfig(keys_passphrase_command=command))


def test_the_output_is_the_passphrase(tmp_path: Path) -> None:
    assert passphrase(tmp_path, "echo", " two words") == b" two words"


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("echo canary; echo canary >&2; exit 3", "exited with status 3"),
        ("echo canary; kill $$", "signal 15"),
        ("echo", "printed nothing"),
        ("read -r canary", "exited with status 1"),
        ("echo canary; echo canary", "more than one line"),
        ("yes canary", "more than 1024 bytes"),
        ("echo canary; sleep 600", "did not finish"),
        ("echo canary; exec >&-; sleep 600", "did not finish"),
    ],
)
def test_a_failure_has_a_cause_and_no_output(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    script: str,
    cause: str,
) -> None:
    if "sleep" in script:
        monkeypatch.setattr("node.operator.passphrase_command.TIMEOUT_S", 0.1)
    with pytest.raises(KeysUnavailable, match=cause) as raised:
        passphrase(tmp_path, "sh", "-c", script)
    assert "canary" not in f"{raised.value.document()}{capfd.readouterr()}"


def test_a_missing_program_is_named(tmp_path: Path) -> None:
    with pytest.raises(KeysUnavailable, match=r"no-such-vault.*No such file"):
        passphrase(tmp_path, "no-such-vault")


def test_another_users_command_is_never_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if os.geteuid() == 0:
        os.chown(tmp_path, 12_345, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(KeysUnavailable, match="another user"):
        passphrase(tmp_path, "touch", str(tmp_path / "ran"))
    assert not (tmp_path / "ran").exists()
