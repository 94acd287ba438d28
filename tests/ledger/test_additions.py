"""Until the members activate its rules, newer software decodes exactly like older software."""

from hashlib import sha256
from itertools import product
from typing import Annotated, Literal

import pytest
from msgspec import Meta, inspect, structs

from chain.codec import Codec, Record, pack
from chain.errors import InvalidMessage
from chain.genesis import GENESIS
from chain.transaction import BODY, SIGNED
from ledger.actions import ACTION
from ledger.additions import ADDITIONS, in_version
from ledger.switch import RETIRED_VERSION
from ledger.versions import RULE_SETS

Color = Literal["red", "blue"]
FINGERPRINTS = {1: "d23e75ba0ab3bb69", 2: "31f4dc63ca8dc779", 3: "bb71a5629d0ecfcf"}
"""Identifies the input that each rules version decodes. A released entry must never change."""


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
    assert set(RULE_SETS) == {current - 1, current} - {RETIRED_VERSION}


def layout(part: object) -> object:
    """Returns a type's fields, defaults, values and limits at every depth, without class names."""
    if isinstance(part, inspect.UnionType):
        return sorted(repr(layout(each)) for each in part.types)
    if isinstance(part, inspect.Type | inspect.Field):
        details = (layout(it) for name, it in structs.asdict(part).items() if name != "cls")
        return [type(part).__name__, *details]
    if isinstance(part, tuple):
        return [layout(each) for each in part]
    return part


@pytest.mark.parametrize("version", [RETIRED_VERSION, *RULE_SETS])
def test_every_addition_is_listed(version: int) -> None:
    """The retired version counts too, because its blocks are still read."""
    codecs = [in_version(each, version) for each in (GENESIS, SIGNED, BODY, ACTION)]
    types = inspect.multi_type_info(each.shape for each in codecs)
    assert sha256(repr(layout(types)).encode()).hexdigest()[:16] == FINGERPRINTS.get(version), (
        f"rules {version} now decode other input, so nodes would disagree during an upgrade; list "
        "the change in ADDITIONS, or update FINGERPRINTS if these rules are not released yet"
    )
