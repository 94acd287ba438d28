"""A recall's list of patient numbers, as people save it."""

import pytest

from client.supply.recipients import split_numbers


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_every_line_end_gives_the_same_numbers(end):
    assert split_numbers(f"4711{end}4712{end}") == ("4711", "4712")
