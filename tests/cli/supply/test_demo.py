"""The supply demo, against a single validator."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.supply.demo import run_supply_demo
from testnet.state import load_testnet
from tests.cli.member_commands import settings
from tests.cli.supply_commands import serve_supply_node

SAMPLES = Path(__file__).parents[3] / "configs" / "samples" / "supply"


@pytest.fixture
def supply_node(tmp_path: Path) -> Iterator[Path]:
    with serve_supply_node(tmp_path) as (_, address), settings(tmp_path, address):
        yield tmp_path


def test_the_demo_succeeds_and_can_be_repeated(supply_node: Path) -> None:
    for _ in range(2):
        results = run_supply_demo(load_testnet(supply_node), SAMPLES, lambda _: None)
        broken = [each for each in results if not each.as_expected]
        assert not broken, broken[0]
        assert len(results) > 40
