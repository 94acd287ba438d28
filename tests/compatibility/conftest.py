"""Runs commands in an empty folder, with free ports in place of those in the samples."""

from pathlib import Path

import pytest

from testnet.ports import free_ports
from tests.cli.terminal import Terminal, forget_settings


@pytest.fixture
def medlock(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Terminal:
    monkeypatch.chdir(tmp_path)
    forget_settings(monkeypatch)
    for name, port in zip(("API", "P2P", "HL7V2"), free_ports(3), strict=True):
        monkeypatch.setenv(f"MEDLOCK_{name}_LISTEN", f"127.0.0.1:{port}")
    monkeypatch.setenv("MEDLOCK_PASSPHRASE_FILE", str(tmp_path / "passphrase"))
    return Terminal(capsys)
