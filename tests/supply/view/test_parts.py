"""Decisions, recalls, devices, units and lots (invariants 7, 11, 12 and 14 of
docs/internals/ledger.md)."""

import pytest

from tests.supply.view.asking import wrong_answers
from tests.supply.view.parts import PARTS
from tests.supply.view.telling import Chain


@pytest.mark.guarantee("G23", "P72")
@pytest.mark.parametrize("title", PARTS)
def test_story(title):
    entries, expect = PARTS[title]
    chain = Chain(*entries)
    chain.assert_equals_fold()
    assert not wrong_answers(chain, expect)
