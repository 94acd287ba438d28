"""The rule of `gateway.store`. `senders.txt` shows who may send it."""

import pytest

from chain.errors import InvalidMessage
from ledger.access.patient_queries import is_erased
from ledger.governance import gateway_store
from ledger.schema.consortium import STORE_USAGE, GatewayStore
from tests.ledger.harness import Harness, digest

ONE, TWO, THREE = (bytes([number]) * 16 for number in (1, 2, 3))


def store(harness, member: str, key: bytes, replaces: str | None, value: str | None) -> str:
    action = GatewayStore(key, replaces and digest(replaces), value and digest(value))
    (result,) = harness.commit(harness.prepared(f"gateway-{member}", action)).results
    return result.code


def test_only_the_current_value_can_be_replaced_and_is_then_erased() -> None:
    harness = Harness()
    for member, replaces, value, outcome in (
        ("a", None, None, "gateway.store_unchanged"),
        ("a", "first", "second", "gateway.store_changed"),
        ("a", None, "first", "ok"),
        ("a", None, "second", "gateway.store_changed"),
        ("a", "first", "first", "gateway.store_unchanged"),
        ("b", "first", None, "gateway.store_changed"),
        ("b", None, "other", "ok"),
        ("a", "first", "second", "ok"),
        ("a", "first", None, "gateway.store_changed"),
        ("a", "second", "first", "attachment.erased"),
        ("a", "second", None, "ok"),
        ("a", None, "third", "ok"),
    ):
        assert store(harness, member, ONE, replaces, value) == outcome, (member, replaces, value)
    names = ("first", "second", "third", "other")
    assert [name for name in names if is_erased(harness.state, digest(name))] == ["first", "second"]


@pytest.mark.parametrize(("limit", "room_for_two"), [("ENTRIES_MAX", 2), ("BYTES_MAX", 200)])
def test_a_full_store_takes_only_replacements_and_removals(
    monkeypatch, limit: str, room_for_two: int
) -> None:
    monkeypatch.setattr(gateway_store, limit, room_for_two)
    harness = Harness()
    for member, key, replaces, value, outcome in (
        ("a", ONE, None, "1", "ok"),
        ("a", TWO, None, "2", "ok"),
        ("a", THREE, None, "3", "gateway.store_full"),
        ("b", THREE, None, "other", "ok"),
        ("a", TWO, "2", "new", "ok"),
        ("a", ONE, "1", None, "ok"),
        ("a", THREE, None, "3", "ok"),
        ("b", THREE, "other", None, "ok"),
    ):
        assert store(harness, member, key, replaces, value) == outcome, (member, key, value)
    assert [(usage.entries, usage.size) for _, usage in STORE_USAGE.scan(harness.state)] == [
        (2, 200)
    ]


def test_no_other_action_may_use_a_value() -> None:
    first, second = (GatewayStore(key, None, digest("value")) for key in (ONE, TWO))
    with pytest.raises(InvalidMessage, match="shared_attachment"):
        Harness().prepared("gateway-a", first, second)
