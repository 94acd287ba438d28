"""Runs the supply chain guide on real nodes."""

from collections.abc import Iterator

import pytest

from testnet.transcript import Shell, console_blocks
from tests.network.transcript import ROOT, document_shell

pytestmark = pytest.mark.network
BLOCKS = console_blocks((ROOT / "docs" / "supply.md").read_text("utf-8"))


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with document_shell(BLOCKS, tmp_path_factory.mktemp("supply"), tls=False) as shell:
        yield shell


@pytest.mark.gate
def test_the_supply_guide_prints_the_documented_output(shell: Shell) -> None:
    assert len(BLOCKS) > 10
    for block in BLOCKS[1:-1]:
        shell.check(block)
