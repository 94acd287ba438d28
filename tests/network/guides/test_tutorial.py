"""Runs the tutorial against a network of real nodes."""

from collections.abc import Iterator

import pytest

from testnet.transcript import Command, Shell, console_blocks, output_pattern
from tests.network.harness import NODES
from tests.network.transcript import ROOT, document_shell

pytestmark = pytest.mark.network
BLOCKS = console_blocks((ROOT / "docs" / "tutorial.md").read_text("utf-8"))


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with document_shell(BLOCKS, tmp_path_factory.mktemp("tutorial"), tls=False) as shell:
        yield shell


@pytest.mark.gate
def test_the_tutorial_prints_the_documented_output(shell: Shell) -> None:
    assert len(BLOCKS) > 15
    for block in BLOCKS[1:-1]:
        shell.check(block)
    directory = shell.folder / ".medlock" / "testnet"
    assert {path.name for path in directory.iterdir()} >= set(NODES)


def test_output_that_differs_from_the_document_is_detected() -> None:
    (block,) = console_blocks("x\n```console\n$ a\none  <ID> …\n…\nend\n$ b\n```\n")
    assert block == [Command("a", ("one  <ID> …", "…", "end")), Command("b", ())]
    pattern = output_pattern(block[0].output)
    match = pattern.fullmatch("one   7f and more\nx\ny\nend\n")
    assert match is not None
    assert match["ID"] == "7f"
    for printed in ("one 7f\nend\n", "one 7f and more\nend\nmore\n", "two 7f x\nend\n", ""):
        assert pattern.fullmatch(printed) is None
