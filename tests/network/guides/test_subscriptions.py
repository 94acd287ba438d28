"""Runs the guide to FHIR Subscriptions against real nodes."""

from pathlib import Path

import pytest

from testnet.transcript import console_blocks
from tests.network.transcript import ROOT, document_shell

pytestmark = [pytest.mark.network, pytest.mark.long]
BLOCKS = console_blocks((ROOT / "docs" / "reference" / "fhir-subscriptions.md").read_text("utf-8"))


def test_a_receiver_at_b_is_told_of_an_admission_at_a(tmp_path: Path) -> None:
    with document_shell(BLOCKS, tmp_path, tls=False) as shell:
        printed = "".join(shell.check(block) for block in BLOCKS[1:-1])
    assert f'"lastUpdated":"{shell.variables["SINCE"]}"' in printed
