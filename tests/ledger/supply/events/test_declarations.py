"""A declaration is linked with its event in either order (invariant 13 of
docs/internals/ledger.md)."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger.schema.goods import SupplyCapture
from ledger.supply.events.declarations import UNDO_MS
from tests.ledger.harness import BLOCK_MS, digest
from tests.ledger.supply.harness import TAG, SupplyHarness, groups, pack


def dose(chain: SupplyHarness, **fields: Any) -> SupplyCapture:
    return chain.event("object", "OBSERVE", "dispensing", [pack("1")], tag=TAG, **fields)


def declaration_of(event: SupplyCapture, **changes: Any) -> SupplyCapture:
    return replace(event, declaration=digest("declaration"), **changes)


@pytest.mark.parametrize("is_early", [False, True], ids=["event first", "declaration first"])
@pytest.mark.parametrize(
    ("who", "is_event_binding", "is_declaration_binding", "is_linked"),
    [
        ("hospital", True, True, True),
        ("hospital", False, False, True),
        ("hospital", False, True, True),
        ("hospital", True, False, False),
        ("wholesaler", True, True, True),
        ("wholesaler", True, False, True),
    ],
)
def test_link_does_not_depend_on_the_order(
    chain: SupplyHarness,
    is_early: bool,
    who: str,
    is_event_binding: bool,
    is_declaration_binding: bool,
    is_linked: bool,
) -> None:
    """The wholesaler is no dispenser, so its dose is stored as a recording."""
    event = dose(chain, binding=is_event_binding)
    actions = [event, declaration_of(event, binding=is_declaration_binding)]
    if is_early:
        actions.reverse()

    for action in actions:
        assert chain.capture(who, action) == OK

    links = (chain.entry(1).error, chain.entry(2).error)
    assert links == ((2, 1) if is_linked else (None, None))
    assert chain.entry(1).declares_error == is_early


@pytest.mark.parametrize(
    ("changes", "code", "field"),
    [
        ({"items": groups([pack("2")])}, "supply.declaration_differs", "event"),
        ({"tag": b"u" * 16}, "supply.declaration_differs", "event"),
        ({"tag": None}, "supply.no_tag", "tag"),
        ({"part_of": None}, "supply.only_a_part", "event"),
    ],
)
def test_declaration_must_copy_its_event(
    chain: SupplyHarness, changes: dict[str, Any], code: str, field: str
) -> None:
    event = dose(chain, part_of=digest("whole"))
    assert chain.capture("hospital", event) == OK

    result = chain.capture("hospital", declaration_of(event, **changes))

    assert result == Result(code, f"actions[0].{field}")
    assert chain.entry(1).error is None


def test_early_declaration_withdraws_no_other_content(chain: SupplyHarness) -> None:
    event = dose(chain)
    assert chain.capture("hospital", declaration_of(event, items=groups([pack("2")]))) == OK
    assert chain.capture("hospital", event) == OK
    assert (chain.entry(1).error, chain.entry(2).error) == (None, None)


def test_declaration_skips_another_patients_recording_with_its_key(chain: SupplyHarness) -> None:
    event = dose(chain)
    assert chain.capture("hospital", replace(event, binding=False, tag=b"u" * 16)) == OK
    assert chain.capture("hospital", declaration_of(event)) == OK
    assert chain.capture("hospital", event) == OK
    assert [chain.entry(number).error for number in (1, 2, 3)] == [None, 3, 2]


def test_declaration_withdraws_no_other_members_event(chain: SupplyHarness) -> None:
    event = dose(chain)
    assert chain.declare("pharmacy", event) == OK
    assert chain.capture("hospital", event) == OK
    assert chain.declare("carrier", event) == OK
    assert chain.entry(2).error is None


@pytest.mark.parametrize("has_arrived", [True, False])
def test_event_is_declared_once(chain: SupplyHarness, has_arrived: bool) -> None:
    event = dose(chain)
    declaration = declaration_of(event)
    if has_arrived:
        assert chain.capture("hospital", event) == OK
    assert chain.capture("hospital", declaration) == OK

    repeated = chain.capture("hospital", declaration)
    assert repeated == Result("supply.event_exists", "actions[0].declaration")
    assert chain.declare("hospital", event).code == "supply.declared_already"
    as_event = replace(event, event=declaration.declaration)
    assert chain.declare("hospital", as_event).code == "supply.declared_already"


def test_withdrawn_recording_keeps_its_first_declaration(chain: SupplyHarness) -> None:
    event = dose(chain)
    assert chain.capture("wholesaler", event) == OK
    assert chain.declare("wholesaler", replace(event, binding=False)) == OK
    assert chain.declare("wholesaler", event).code == "supply.declared_already"


@pytest.mark.parametrize(
    ("delay_ms", "code"), [(UNDO_MS, "ok"), (UNDO_MS + 1, "supply.undo_too_late")]
)
def test_time_limit_counts_from_the_commit(chain: SupplyHarness, delay_ms: int, code: str) -> None:
    event = dose(chain, event_time_ms=0)
    assert chain.capture("hospital", event) == OK
    chain.pass_time(delay_ms - BLOCK_MS)
    assert chain.declare("hospital", event).code == code
