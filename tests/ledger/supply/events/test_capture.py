"""Capturing an event: authorization, uniqueness and the stored entry."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.types import MINUTE_MS
from ledger.schema.goods import EventContent
from ledger.state import DecodedState
from ledger.supply.custody import custody_of
from ledger.supply.queries import items
from ledger.supply.queries.evidence import evidence_in
from tests.ledger.harness import BLOCK_MS, GENERAL, digest
from tests.ledger.supply.harness import SupplyHarness, groups, pack

ONE = pack("1")


def test_event_records_its_position_on_the_chain(chain: SupplyHarness) -> None:
    event = chain.event("object", "ADD", "commissioning", [ONE], disposition="active")
    prepared = chain.prepared(
        "manufacturer-service", chain.event("object", "ADD", "commissioning", [pack("2")]), event
    )
    assert chain.commit(prepared).results == (OK,)
    assert items.event_number(chain.state, event.event, "manufacturer", binding=True) == 2
    entry = items.event(chain.state, 2)
    assert entry is not None
    assert (entry.transaction, entry.action_index) == (prepared.id, 1)
    assert (entry.organization, entry.recorded_ms) == ("manufacturer", chain.timestamp_ms)
    assert (entry.kind, entry.action, entry.step, entry.disposition) == (
        "object",
        "ADD",
        "commissioning",
        "active",
    )
    assert (entry.binding, entry.error, entry.declares_error) == (True, None, False)
    assert entry.content == event.content


def test_administrators_clinicians_services_and_devices_capture(chain: SupplyHarness) -> None:
    for serial, who in enumerate(
        ("manufacturer-admin", "manufacturer-nurse", "manufacturer-service", "manufacturer-logger")
    ):
        event = chain.event("object", "ADD", "commissioning", [pack(str(serial))])
        assert chain.submit(who, event) == OK
    event = chain.event("object", "ADD", "commissioning", [pack("x")])
    assert chain.submit("manufacturer-auditor", event) == Result(
        "sender.wrong_kind", "actions[0].type"
    )
    assert chain.register("anna", "hospital-service") == OK
    assert chain.submit("anna", event).code == "sender.wrong_kind"


def test_event_ids_are_unique_per_organization(chain: SupplyHarness) -> None:
    event = chain.event("object", "ADD", "commissioning", [ONE])
    assert chain.capture("manufacturer", event) == OK
    again = replace(event, items=chain.event("object", "ADD", "x", [pack("2")]).items)
    assert chain.capture("manufacturer", again) == Result("supply.event_exists", "actions[0].event")
    stated = replace(event, binding=False)
    assert chain.capture("manufacturer", stated) == OK
    assert chain.capture("manufacturer", stated).code == "supply.event_exists"


@pytest.mark.parametrize(
    ("member", "first"),
    [
        ("rival", {"binding": False}),
        ("manufacturer", {"binding": False}),
        ("rival", {"items": groups(["urn:tote"]), "lot": None}),
    ],
)
def test_no_one_can_claim_the_id_of_a_binding_event(
    chain: SupplyHarness, member: str, first: dict[str, Any]
) -> None:
    """Neither recording the event first nor capturing another event under its id blocks it."""
    event = chain.event("object", "ADD", "commissioning", [ONE])
    assert chain.capture(member, replace(event, **first)) == OK
    assert chain.capture("manufacturer", event) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK


def test_duplicate_from_another_member_is_not_evidence(chain: SupplyHarness) -> None:
    event = chain.event("object", "ADD", "commissioning", [ONE])
    early = chain.capture("rival", event)
    assert early.code == "supply.not_manufacturer"
    assert chain.capture("manufacturer", event) == OK
    late = chain.capture("rival", event)
    assert late == Result("supply.captured_by_another", "actions[0].event")
    assert not list(evidence_in({0: event}, late))
    forged = replace(event, items=groups([ONE, pack("2")]))
    assert chain.capture("rival", forged) == early
    assert list(evidence_in({0: forged}, early))


def test_rejects_a_future_event(chain: SupplyHarness) -> None:
    ahead = chain.next_block.timestamp_ms + 10 * MINUTE_MS
    assert chain.commission("manufacturer", ONE, event_time_ms=ahead + 1) == Result(
        "supply.future_event", "actions[0].event_time_ms"
    )
    ahead += BLOCK_MS
    assert chain.commission("manufacturer", ONE, event_time_ms=ahead) == OK


def test_document_must_use_the_organizations_current_key(chain: SupplyHarness) -> None:
    content = EventContent(b"o" * 16, 0, digest("document"), digest("commitment"))
    assert chain.commission("manufacturer", ONE, content=content) == Result(
        "category.not_open", "actions[0].content.category"
    )
    content = EventContent(GENERAL, 1, digest("document"), digest("commitment"))
    assert chain.commission("manufacturer", ONE, content=content) == Result(
        "category.epoch_not_current", "actions[0].content.epoch"
    )


def test_non_binding_event_is_recorded_without_effect(chain: SupplyHarness) -> None:
    event = chain.event("object", "OBSERVE", "shipping", [pack("unknown")], binding=False)
    assert chain.capture("pharmacy", event) == OK
    entry = items.event(chain.state, 1)
    assert entry is not None
    assert not entry.binding
    assert custody_of(DecodedState(chain.state), pack("unknown")) is None
    assert chain.capture("pharmacy", event).code == "supply.event_exists"


def test_rejected_event_changes_nothing(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    before = dict(chain.state.entries)
    assert chain.ship("rival", "pharmacy", ONE).code == "supply.not_custodian"
    assert (
        chain.commission("manufacturer", pack("0"), ONE, lot="L2").code
        == "supply.already_commissioned"
    )
    assert chain.state.entries == before


def test_an_unrelated_member_can_neither_dispute_nor_take_in_a_pack(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", pack("1")).ok
    dispute = chain.observe("hospital", "inspecting", pack("1"), binding=False, disputes=True)
    intake = chain.commission("hospital", pack("1"), vouched=True, awaits_sale=True)
    assert (dispute.code, intake.code) == ("supply.not_taken", "supply.not_sold")
