"""How much a block may carry, learnt from how long blocks took."""

import math
from itertools import cycle, islice

import pytest

from node.blocks.proposals import Pace


def learnt(*blocks: tuple[int, float], count: int = 30) -> Pace:
    pace = Pace()
    for weight, took_s in islice(cycle(blocks), count):
        pace.decided(weight, took_s)
    return pace


def test_nothing_is_known_of_a_new_node_nor_from_empty_blocks():
    assert Pace().weight_in(0.5) == math.inf
    assert learnt((0, 2.0)).weight_in(0.5) == math.inf


def test_after_one_block_that_took_too_long_the_next_one_is_in_time():
    assert learnt((1_000, 2.0), count=1).weight_in(0.5) == pytest.approx(250)


def test_what_smaller_blocks_do_not_save_does_not_make_them_small():
    """Links with 300 ms of delay: a block takes 0.9 s whatever it carries."""
    pace = learnt((1_000, 0.9), count=5)
    assert pace.weight_in(0.5) < 1_000
    pace.decided(500, 0.9)
    assert pace.weight_in(0.5) > 1_000_000


def test_the_fixed_part_is_told_from_the_part_in_proportion():
    blocks = [(weight, 0.1 + weight * 0.002) for weight in (50, 100, 400)]
    assert learnt(*blocks).weight_in(0.5) == pytest.approx(200)
    assert learnt(*blocks).weight_in(0.11) == pytest.approx(27.5), "half of it at least"


def test_a_node_that_was_slow_for_a_while_recovers():
    pace = learnt((100, 2.0))
    for _ in range(30):
        weight = min(1_000, pace.weight_in(0.5))
        pace.decided(round(weight), 0.01 + weight * 0.0001)
    assert pace.weight_in(0.5) > 1_000
