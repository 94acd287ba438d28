"""No parameter value that a vote can set disables a safety function (invariant 15 of
docs/internals/ledger.md). tests/simulator/test_parameter_ranges.py checks that the chain keeps
running."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.genesis import PARAMETER_RANGES, TESTNET_PARAMETERS, Parameters, check_genesis
from chain.types import DAY_MS, HOUR_MS
from chain.validators import VALIDATORS_MAX
from client import api
from client.crypto import category, note
from gateway.core import chain
from ledger.governance.membership import READY_MS_MAX
from ledger.rules import RULES, Lane, weight_of
from ledger.schema.consent import AccessLog, ConsentGrant
from ledger.schema.consortium import ProposalRecount, ProposalVote
from ledger.schema.discovery import HITS_MAX, DiscoveryAnswer
from ledger.schema.fields import ACCESSED_RECORDS_MAX, STANDING_KEYS_MAX
from ledger.schema.identity import KeyRotate, OrganizationRekey
from ledger.schema.quality import RecallOpen
from ledger.schema.supply_fields import RECALLED_MAX
from supply.view.order import SKEW_MS
from tests.ledger.consent_harness import ANNA, access, answer, consent_of, grant
from tests.ledger.governance_harness import change, recount, vote
from tests.ledger.harness import ENCRYPTION, GENERAL, Harness, genesis, key, person
from tests.ledger.supply.harness import SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import recall
from tests.support.encryption import hybrid_key
from tests.support.randomness import random_bytes

LOWEST = Parameters(**{name: each.lowest for name, each in PARAMETER_RANGES.items()})
HIGHEST = Parameters(**{name: each.highest for name, each in PARAMETER_RANGES.items()})
LARGEST = {
    RecallOpen: recall(*(lot(str(each)) for each in range(RECALLED_MAX))),
    ProposalVote: replace(vote("v"), readiness=(None,) * VALIDATORS_MAX),
    ProposalRecount: replace(recount("v"), readiness=(None,) * VALIDATORS_MAX),
    DiscoveryAnswer: replace(answer(), hits=(None,) * HITS_MAX),
    AccessLog: replace(access("read"), records=(None,) * ACCESSED_RECORDS_MAX),
    ConsentGrant: replace(
        grant(consent_of("anna", "hospital-b")), effect="deny", standing=(None,) * STANDING_KEYS_MAX
    ),
}
"""The heaviest form of each urgent action with a variable weight, of a read, and of a denial."""


def test_lowest_weight_admits_every_urgent_action_and_every_fixed_weight() -> None:
    variable = {kind for kind, rule in RULES.items() if rule.lane == Lane.URGENT and rule.more}
    assert variable <= set(LARGEST), "add the heaviest form of each new urgent action to LARGEST"
    weights = [*map(weight_of, LARGEST.values()), *(rule.weight for rule in RULES.values())]
    assert max(weights) <= min(LOWEST.transaction_weight_max, LOWEST.block_weight_max)


def test_lot_and_its_outcomes_are_recalled_under_the_lowest_limits() -> None:
    chain = SupplyHarness(LOWEST)
    assert chain.commission("manufacturer", pack("1")).ok
    assert chain.submit("manufacturer-admin", recall(lot(), outcomes=True)) == OK


def test_largest_key_rotation_and_note_fit_the_lowest_attachment_limits() -> None:
    def recipients(count: int) -> list[category.Recipient]:
        return [category.Recipient(person(str(each)), ENCRYPTION) for each in range(count)]

    name = category.CategoryName(ANNA, GENERAL, ANNA, 0)
    new_key = category.new_category_key(name, random_bytes)
    seals = category.seal_category_key(new_key, "net", recipients(category.RECIPIENTS_MAX))
    assert len(seals.raw) <= LOWEST.attachment_bytes_max
    text = "x" * note.NOTE_BYTES_MAX
    sealed = note.seal_note(text, "net", ANNA, recipients(note.RECIPIENTS_MAX), random_bytes)
    # The web app always sends a note together with its transaction.
    assert len(sealed.raw) <= LOWEST.inline_attachment_bytes_max


def test_keys_are_replaced_with_the_default_overlap_under_the_lowest_limits() -> None:
    harness = Harness(LOWEST)
    rotation = KeyRotate(person("doctor-a"), key("new").public, None, HOUR_MS)
    rekeying = OrganizationRekey(hybrid_key(b"f" * 32), HOUR_MS)
    assert harness.submit("admin-a", rotation, rekeying) == OK


def test_faulty_primary_is_replaced_before_a_transaction_expires() -> None:
    delay_ms = HIGHEST.timestamp_drift_ms_max + HIGHEST.censorship_ms + HIGHEST.timeout_base_ms
    assert delay_ms < min(chain.VALIDITY_MS, api.VALIDITY_MS)
    assert max(chain.VALIDITY_MS, api.VALIDITY_MS) <= LOWEST.validity_ms_max


def test_block_time_drift_redates_no_current_event_and_rejects_no_readiness_statement() -> None:
    assert 2 * HIGHEST.timestamp_drift_ms_max < min(SKEW_MS, READY_MS_MAX)


def test_patients_have_a_day_to_object_to_a_recovery_that_takes_at_most_a_month() -> None:
    assert DAY_MS <= LOWEST.recovery_wait_ms <= HIGHEST.recovery_wait_ms <= 30 * DAY_MS


@pytest.mark.parametrize(("name", "value"), TESTNET_PARAMETERS.items())
def test_only_a_genesis_file_can_set_a_test_network_value(name: str, value: int) -> None:
    parameters = replace(Parameters(), **{name: value})
    check_genesis(genesis(parameters))
    assert Harness(parameters).submit("admin-a", change("other", term_blocks=5)) == OK
    rejected = Harness().submit("admin-a", change("short", **{name: value}))
    reason = "out_of_range" if name in PARAMETER_RANGES else "not_changeable"
    assert rejected.code == f"parameters.{reason}"
