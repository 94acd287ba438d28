"""Runs the guide to finding a person against real nodes: a hit, an emergency and an allergy."""

import pytest

from testnet.transcript import console_blocks
from tests.network.transcript import ROOT, document_shell

pytestmark = [pytest.mark.network, pytest.mark.long]
BLOCKS = console_blocks((ROOT / "docs" / "reference" / "finding.md").read_text("utf-8"))


def test_f16_a_hit_and_an_emergency_show_another_hospitals_allergy(tmp_path):
    with document_shell(BLOCKS, tmp_path, tls=False) as shell:
        shell.check(BLOCKS[1])
        registered = shell.variables["PATIENT"]
        for block in BLOCKS[2:-1]:
            shell.check(block)
        assert shell.variables["PATIENT"] == registered
