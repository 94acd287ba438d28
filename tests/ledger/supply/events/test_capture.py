"""The way of one event: who may say it, that it is new, and what of it stays."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger.schema.goods import EventContent
from ledger.schema.policies import MINUTE_MS, SupplyPolicies
from ledger.state import DecodedState
from ledger.supply.custody import custody_of
from ledger.supply.queries import items
from ledger.supply.queries.evidence import evidence_in
from tests.ledger.harness import BLOCK_MS, GENERAL, digest, registration
from tests.ledger.harness import key as signing_key
from tests.ledger.supply.harness import SupplyHarness, groups, pack

ONE = pack("1")


def test_an_event_stands_where_it_was_said(chain: SupplyHarness) -> None:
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
        "supply.not_capturer", "actions[0].event"
    )
    approvals = [("anna", signing_key("anna"))]
    assert chain.submit("hospital-nurse", registration("anna"), approvals=approvals) == OK
    assert chain.submit("anna", event).code == "supply.not_capturer"


def test_an_id_names_one_event_of_an_organization_for_ever(chain: SupplyHarness) -> None:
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
def test_nobody_takes_an_id_from_an_event_that_takes_effect(
    chain: SupplyHarness, member: str, first: dict[str, Any]
) -> None:
    """Neither by recording the event first, nor by capturing something else under its id."""
    event = chain.event("object", "ADD", "commissioning", [ONE])
    assert chain.capture(member, replace(event, **first)) == OK
    assert chain.capture("manufacturer", event) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK


def test_the_same_event_of_another_member_is_no_attempt(chain: SupplyHarness) -> None:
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


def test_an_event_is_not_of_the_future(chain: SupplyHarness) -> None:
    ahead = chain.next_block.timestamp_ms + 10 * MINUTE_MS
    assert chain.commission("manufacturer", ONE, event_time_ms=ahead + 1) == Result(
        "supply.future_event", "actions[0].event_time_ms"
    )
    ahead += BLOCK_MS
    assert chain.commission("manufacturer", ONE, event_time_ms=ahead) == OK


def test_policies_of_the_supply_chain_have_a_key_of_their_own(chain: SupplyHarness) -> None:
    chain.set_supply_policies(SupplyPolicies(future_ms=0))
    now_ms = chain.next_block.timestamp_ms
    assert (
        chain.commission("manufacturer", ONE, event_time_ms=now_ms + 1).code
        == "supply.future_event"
    )
    assert chain.commission("manufacturer", ONE, event_time_ms=now_ms) == OK


def test_the_document_is_under_a_current_key_of_the_organizations_own(chain: SupplyHarness) -> None:
    content = EventContent(b"o" * 16, 0, digest("document"), digest("commitment"))
    assert chain.commission("manufacturer", ONE, content=content) == Result(
        "category.not_open", "actions[0].content.category"
    )
    content = EventContent(GENERAL, 1, digest("document"), digest("commitment"))
    assert chain.commission("manufacturer", ONE, content=content) == Result(
        "category.epoch_not_current", "actions[0].content.epoch"
    )


def test_what_does_not_bind_is_kept_and_moves_nothing(chain: SupplyHarness) -> None:
    event = chain.event("object", "OBSERVE", "shipping", [pack("unknown")], binding=False)
    assert chain.capture("pharmacy", event) == OK
    entry = items.event(chain.state, 1)
    assert entry is not None
    assert not entry.binding
    assert custody_of(DecodedState(chain.state), pack("unknown")) is None
    assert chain.capture("pharmacy", event).code == "supply.event_exists"


def test_a_refused_event_changes_nothing(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    before = dict(chain.state.entries)
    assert chain.ship("rival", "pharmacy", ONE).code == "supply.not_custodian"
    assert chain.commission("manufacturer", pack("0"), ONE).code == "supply.already_commissioned"
    assert chain.state.entries == before
