"""Every state entry and every result that a rule can write can be read back."""

import re
from collections.abc import Callable
from typing import Annotated, Any, Final

import pytest
from msgspec import Meta, inspect

from chain.block import BLOCK_TRANSACTIONS_MAX, RESULT
from chain.card import CARD_PRINCIPALS_MAX, Card
from chain.codec import Codec
from chain.errors import InvalidMessage, Rejected
from chain.keys import ENCRYPTION_KEY_BYTES, EncryptionKey
from ledger.execute import ExecutionFailed, check
from ledger.request import Request
from ledger.rules import TABLES
from ledger.schema.goods import EVENT_COUNT, PARTY, NumberEntry, PartyEntry, PartyRegister
from ledger.schema.identity import REKEYINGS, Rekeying, RekeyingsEntry
from ledger.schema.table import ENTRY_BYTES_MAX
from storage.blocks import RESULTS, BlockResults
from tests.ledger.harness import Harness
from tests.ledger.planted import plant
from tests.ledger.supply.harness import SupplyHarness
from tests.ledger.supply.large_goods import largest_shipment

LIMITED_BY_CHECKS: Final[dict[tuple[type, str], int]] = {
    (Card, "principals"): CARD_PRINCIPALS_MAX,
    (EncryptionKey, "public"): ENCRYPTION_KEY_BYTES,
}
"""Lengths that a stateless check limits instead of the type, so as to give a better error."""
_CHARACTERS: Final = "\U0001f600a0A"
"""The characters from which the longest text is made. The first takes four bytes."""
_SIZE: Final = Codec[Any](Any, name="", bytes_max=0).encode


class UnboundedError(Exception):
    """A type has no largest value."""


def largest(kind: inspect.Type, field: str, length: int | None = None) -> Any:  # noqa: C901, PLR0911
    """Returns the value of the type `kind` that has the longest encoding."""
    match kind:
        case inspect.Metadata():
            return largest(kind.type, field, length)
        case inspect.StructType(cls=cls):
            name = cls.__name__
            return cls(
                *[
                    largest(it.type, f"{name}.{it.name}", LIMITED_BY_CHECKS.get((cls, it.name)))
                    for it in kind.fields
                ]
            )
        case inspect.UnionType():
            return _longest(*[largest(each, field) for each in kind.types])
        case inspect.LiteralType():
            return _longest(*kind.values)
        case inspect.TupleType():
            return tuple(largest(each, field) for each in kind.item_types)
        case inspect.VarTupleType():
            return (largest(kind.item_type, field),) * _limit(length or kind.max_length, field)
        case inspect.BytesType():
            return bytes(_limit(length or kind.max_length, field))
        case inspect.StrType():
            return _longest_text(kind, field)
        case inspect.IntType(le=highest, lt=above):
            return highest if highest is not None else (above or 2**63) - 1
        case inspect.BoolType():
            return True
        case inspect.NoneType():
            return None
        case _:
            raise UnboundedError(f"{field} has a type that this test does not know")


def _longest(*values: Any) -> Any:
    return max(values, key=lambda value: len(_SIZE(value)))


def _limit(length: int | None, field: str) -> int:
    if length is None:
        raise UnboundedError(f"{field} needs a max_length")
    return length


def _longest_text(kind: inspect.StrType, field: str) -> str:
    matches = re.compile(kind.pattern or "").search
    if any(matches(each * ENTRY_BYTES_MAX) for each in _CHARACTERS):
        _limit(kind.max_length, field)
    lengths = range((kind.max_length or 256) + 1)
    found = [each * n for each in _CHARACTERS for n in lengths if matches(each * n)]
    assert found, f"the pattern of {field} needs a character that is not in _CHARACTERS"
    return str(_longest(*found))


@pytest.mark.parametrize("name", TABLES)
def test_largest_entry_of_every_table_can_be_read(name: str) -> None:
    table = TABLES[name]
    entry = largest(inspect.type_info(table.shape), name)
    assert table.decode(table.encode(entry)) == entry


@pytest.mark.parametrize(
    "shape",
    [str, bytes, tuple[bool, ...], Annotated[str, Meta(pattern=r"^[a-z]+\Z")], str | None, dict],
)
def test_field_without_a_limit_is_reported(shape: Any) -> None:
    with pytest.raises(UnboundedError):
        largest(inspect.type_info(shape), "field")


def test_full_block_of_the_longest_results_can_be_read() -> None:
    # Codes and field paths are ASCII, and execution checks each result against `RESULT`.
    result = RESULT.shape("c" * 64, "f" * 256)
    assert RESULT.decode(RESULT.encode(result)) == result
    results = BlockResults((result,) * BLOCK_TRANSACTIONS_MAX)
    assert RESULTS.decode(RESULTS.encode(results)) == results


@pytest.mark.parametrize("characters", [61, 100])
def test_overlong_lot_number_is_invalid(characters: int) -> None:
    chain = SupplyHarness()
    _, events = largest_shipment(chain, characters)
    with pytest.raises(InvalidMessage) as refused:
        chain.capture("manufacturer", events[0])
    assert refused.value.code == "capture.unclear_item"
    assert refused.value.field == "actions[0].quantities[0].item_class"


def _rejects(code: str, field: str) -> Callable[[Request], None]:
    def rule(_: Request) -> None:
        raise Rejected(code, field)

    return rule


_TOO_MANY: Final = RekeyingsEntry((Rekeying("a", 1, 1, 1),) * 10_000)
UNREADABLE: Final[dict[str, Callable[[Request], None]]] = {
    "too large": lambda it: REKEYINGS.put(it.state, entry=_TOO_MANY),
    "out of range": lambda it: EVENT_COUNT.put(it.state, entry=NumberEntry(-1)),
    "not encodable": lambda it: EVENT_COUNT.put(it.state, entry=NumberEntry(2**64)),
    "wrong pattern": lambda it: PARTY.put(it.state, "1" * 13, entry=PartyEntry("A B")),
    "long code": _rejects("c" * 65, ""),
    "long field": _rejects("party.exists", "f" * 256),
}


@pytest.mark.parametrize("name", UNREADABLE)
def test_transaction_fails_if_it_writes_what_cannot_be_read(name: str) -> None:
    chain = Harness()
    before = dict(chain.state.entries)
    action = PartyRegister("1" * 13)
    with plant(PartyRegister, apply=lambda request, _: UNREADABLE[name](request)):
        prepared = chain.prepared("admin-a", action)
        with pytest.raises(ExecutionFailed):
            check(chain.state, chain.next_block, prepared)
        with pytest.raises(ExecutionFailed) as failure:
            chain.commit(prepared)
    assert list(failure.value.errors) == [0]
    assert chain.state.entries == before
