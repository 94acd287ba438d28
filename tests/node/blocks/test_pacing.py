"""The target block weight, which is estimated from the duration of recent blocks."""

import math
from itertools import cycle, islice

import pytest

from node.blocks.proposals import Pace


def trained(*blocks: tuple[int, float], count: int = 30) -> Pace:
    pace = Pace()
    for weight, took_s in islice(cycle(blocks), count):
        pace.decided(weight, took_s)
    return pace


def test_no_limit_without_measurements_or_from_empty_blocks():
    assert Pace().weight_in(0.5) == math.inf
    assert trained((0, 2.0)).weight_in(0.5) == math.inf


def test_one_slow_block_shrinks_the_next():
    assert trained((1_000, 2.0), count=1).weight_in(0.5) == pytest.approx(250)


def test_fixed_latency_does_not_shrink_blocks():
    """With 300 ms links, a block takes 0.9 s whatever it contains."""
    pace = trained((1_000, 0.9), count=5)
    assert pace.weight_in(0.5) < 1_000
    pace.decided(500, 0.9)
    assert pace.weight_in(0.5) > 1_000_000


def test_separates_fixed_cost_from_cost_per_weight():
    blocks = [(weight, 0.1 + weight * 0.002) for weight in (50, 100, 400)]
    assert trained(*blocks).weight_in(0.5) == pytest.approx(200)
    assert trained(*blocks).weight_in(0.11) == pytest.approx(27.5), "at least half of the time"


def test_recovers_after_a_slow_period():
    pace = trained((100, 2.0))
    for _ in range(30):
        weight = min(1_000, pace.weight_in(0.5))
        pace.decided(round(weight), 0.01 + weight * 0.0001)
    assert pace.weight_in(0.5) > 1_000
