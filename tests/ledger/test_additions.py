"""Until the members activate its rules, newer software decodes exactly like older software."""

from itertools import product
from typing import Annotated, Literal

import pytest
from msgspec import Meta

from chain.codec import Codec, Record, pack
from chain.errors import InvalidMessage
from ledger.additions import ADDITIONS, in_version
from ledger.versions import RULE_SETS

Color = Literal["red", "blue"]


class OldItem(Record, frozen=True):
    color: Literal["red"] | None


class OldPut(Record, frozen=True, tag="put"):
    items: Annotated[tuple[OldItem, ...], Meta(max_length=2)]


class Item(Record, frozen=True):
    color: Color | None
    size: int = 0


class Put(Record, frozen=True, tag="put"):
    items: Annotated[tuple[Item, ...], Meta(max_length=2)]


class Take(Put, frozen=True, tag="take"):
    pass


def answer(codec: Codec, raw: bytes) -> object:
    try:
        return codec.encode(codec.decode(raw))
    except InvalidMessage as error:
        return error.code, error.field, error.cause, codec.decode_all([raw])


def test_additions_are_hidden_at_every_depth(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(ADDITIONS, 2, (Take, (Item, "size"), (Color, "blue")))
    old, new = (Codec(each, name="action", bytes_max=99) for each in (OldPut, Put | Take))
    items = ([], [None], ["red"], ["blue"], ["red", 0], ["red", 1], ["red", "x"], ["blue", 1, 1])
    for tag, first, second, count in product(("put", "take"), items, items, (1, 2)):
        raw = b"\1" + pack([tag, [first, second] * count])
        assert answer(in_version(new, 1), raw) == answer(old, raw)
    usual = Put((Item("red"),))
    assert in_version(new, 1).decode_all([new.encode(usual)]) == [usual]
    assert in_version(new, 2) is new


def test_the_software_has_the_current_and_the_previous_rules() -> None:
    current = max(RULE_SETS)
    assert set(RULE_SETS) == {max(1, current - 1), current}
