"""Stateless properties of quality actions: lanes, weights, notes and encoding."""

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.genesis import Parameters
from ledger.actions import ACTION, Action, decode_action, kind_of
from ledger.prepare import prepare
from ledger.rules import Lane, attachments_of, lane_of, weight_of
from ledger.schema.goods import SupplyCapture
from ledger.schema.quality import RecallOpen
from ledger.schema.supply_fields import RECALLED_MAX
from ledger.supply.quality.recalls import FOLLOWED_MAX
from tests.ledger.harness import digest, encoded
from tests.ledger.supply.harness import COLD, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    acknowledgment,
    closing,
    disposal,
    quarantine,
    quarantine_lift,
    recall,
    suspect_report,
    verification_request,
    verification_response,
)

ONE = pack("1")
NOTED = (
    recall(lot()),
    quarantine(ONE),
    disposal(ONE),
    suspect_report(ONE),
    verification_response("genuine"),
)
OTHERS = (
    acknowledgment(),
    closing(),
    quarantine_lift(ONE, "manufacturer"),
    verification_request(ONE),
)


@pytest.mark.parametrize(
    "action",
    [recall(lot()), closing(), quarantine(ONE), suspect_report(ONE)],
    ids=lambda each: type(each).__name__,
)
def test_actions_that_stop_goods_are_urgent(action: Action) -> None:
    assert lane_of([action]) == Lane.URGENT


@pytest.mark.parametrize(
    "action",
    [
        acknowledgment(),
        quarantine_lift(ONE, "manufacturer"),
        disposal(ONE),
        verification_request(ONE),
        verification_response("genuine"),
    ],
    ids=lambda each: type(each).__name__,
)
def test_actions_that_free_goods_are_not_urgent(action: Action) -> None:
    assert lane_of([action]) == Lane.NORMAL
    assert lane_of([action, quarantine(ONE)]) == Lane.NORMAL


def test_large_recall_fits_a_transaction_and_its_weight(
    chain: SupplyHarness,
) -> None:
    many = recall(*(lot(f"L{number}") for number in range(RECALLED_MAX)))
    assert weight_of(many) > RECALLED_MAX
    assert weight_of(many) < Parameters().transaction_weight_max
    execution = chain.commit(chain.prepared("manufacturer-admin", many))
    assert execution.results[0].ok
    assert len(execution.writes) <= weight_of(many)


def test_recall_weight_covers_following_derived_lots(
    chain: SupplyHarness,
) -> None:
    used = quantities((lot("API"), 1_000, 0, "KGM"))
    assert chain.commission("manufacturer", quantities=used).ok
    for first in range(0, 2 * FOLLOWED_MAX, 60):
        made = [(lot(f"{first + number}", COLD), 1, 0, "KGM") for number in range(60)]
        event = chain.event(
            *("transformation", None, "commissioning"),
            quantities=quantities((lot("API"), 1, 0, "KGM")),
            output_quantities=quantities(*made),
        )
        assert chain.capture("manufacturer", event).ok
    wide = recall(lot("API"))
    execution = chain.commit(chain.prepared("manufacturer-admin", wide))
    assert execution.results[0].ok
    assert FOLLOWED_MAX < len(execution.writes) <= weight_of(wide)
    assert weight_of(wide) < Parameters().transaction_weight_max


def test_oversized_recall_is_malformed() -> None:
    many = recall(*(lot(f"L{number}") for number in range(RECALLED_MAX + 1)))
    with pytest.raises(InvalidMessage) as caught:
        decode_action(ACTION.encode(many), "actions[0]")
    assert (caught.value.code, caught.value.field) == ("codec.wrong_type", "actions[0].scope")


@pytest.mark.parametrize("action", NOTED, ids=lambda each: type(each).__name__)
def test_note_is_listed_as_an_attachment(chain: SupplyHarness, action: Action) -> None:
    assert attachments_of(action) == ()
    noted = replace(action, note=digest("why"))  # type: ignore[type-var]
    assert attachments_of(noted) == (("note", digest("why")),)
    bare = replace(chain.transaction("manufacturer-admin", noted), attachments=())
    with pytest.raises(InvalidMessage) as caught:
        prepare(encoded(bare), Parameters())
    assert caught.value.code == "transaction.unlisted_attachment"
    assert caught.value.field == "actions[0].note"


@pytest.mark.parametrize("action", OTHERS, ids=lambda each: type(each).__name__)
def test_other_actions_have_no_attachments(action: Action) -> None:
    assert attachments_of(action) == ()


def test_identifies_action_type_with_any_number_of_fields(chain: SupplyHarness) -> None:
    event = chain.event("object", "OBSERVE", "inspecting", [ONE])
    assert kind_of(ACTION.encode(event)) is SupplyCapture
    assert kind_of(ACTION.encode(recall(lot()))) is RecallOpen
    crooked = replace(event, step="")
    with pytest.raises(InvalidMessage) as caught:
        decode_action(ACTION.encode(crooked), "actions[0]")
    assert caught.value.field == "actions[0].step"
    assert kind_of(b"\x01\xdc") is None
