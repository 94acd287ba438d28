"""Runs the console blocks of the guide to stolen keys against real nodes."""

from pathlib import Path

import pytest

from testnet.transcript import console_blocks
from tests.network.transcript import ROOT, document_shell

pytestmark = [pytest.mark.network, pytest.mark.long]


@pytest.mark.guarantee("L10", "G24")
def test_the_keys_guide_prints_the_documented_output_and_keys_survive_a_restart(
    tmp_path: Path,
) -> None:
    blocks = console_blocks((ROOT / "docs" / "keys.md").read_text("utf-8"))
    with document_shell(blocks, tmp_path) as shell:
        for block in blocks[1:-1]:
            shell.check(block)
        restarted = shell.run("medlock testnet restart hospital-a && echo done")
        assert restarted.endswith("done\n"), restarted
        assert "valueQuantity" in shell.run("medlock record get $LATER --as doctor-again")
        assert "key was replaced" in shell.run("medlock status --node hospital-a")
