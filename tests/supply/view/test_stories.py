"""Each everyday story gives the same answers in 14 orders of its events."""

import pytest

from tests.supply.view.asking import wrong_answers
from tests.supply.view.orders import other_orders
from tests.supply.view.stories import STORIES
from tests.supply.view.telling import Chain


def told(entries, parked):
    chain = Chain(*entries)
    chain.park(*parked)
    chain.assert_equals_fold()
    return chain


@pytest.mark.parametrize("title", STORIES)
def test_story(title):
    story = STORIES[title]
    assert not wrong_answers(told(story.entries, story.parked), story.expect + story.as_listed)
    for entries in other_orders(story.entries):
        assert not wrong_answers(told(entries, story.parked), story.expect)
