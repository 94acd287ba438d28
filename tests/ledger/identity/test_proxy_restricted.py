"""An appointment can leave out the restricted category. A stored one still covers it."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.codec import pack
from ledger.ids import restricted_category
from ledger.schema.consent import APPOINTMENT
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    appointment,
    consent_of,
    decision,
    everything,
    grant,
    revoke,
)
from tests.ledger.harness import GENERAL, Harness, key, person

RESTRICTED = restricted_category(ANNA)
FOR_B = consent_of("anna", "hospital-b")


def appointed(categories=(), **terms):
    harness = Harness()
    harness.register("anna")
    action = replace(appointment("carol", new=True, categories=categories), **terms)
    assert harness.submit("anna", action, approvals=[("carol", key("carol"))]) == OK
    return harness


@pytest.mark.parametrize("categories", [(), (GENERAL, RESTRICTED)])
@pytest.mark.parametrize("is_excepted", [False, True])
def test_a_proxy_reads_and_shares_restricted_records_unless_excepted(categories, is_excepted):
    harness = appointed(categories, except_restricted=is_excepted)
    assert decision(harness, "carol", everything()).permit
    assert decision(harness, "carol", everything(category=RESTRICTED)).permit != is_excepted
    shared = harness.submit("carol", grant(FOR_B, categories=[GENERAL, RESTRICTED]))
    assert shared.code == ("proxy.beyond_scope" if is_excepted else OK.code)


def test_such_a_proxy_can_share_the_rest_and_close_restricted_records():
    harness = appointed(except_restricted=True)
    assert harness.submit("anna", grant(FOR_B, categories=[RESTRICTED])) == OK
    assert harness.submit("carol", revoke(FOR_B)) == OK
    assert harness.submit("carol", grant(consent_of("anna", "hospital-b", "rest"))) == OK
    denial = grant(consent_of("anna", "doctor-b"), "deny", categories=[RESTRICTED])
    assert harness.submit("carol", denial) == OK


def test_an_appointment_without_the_field_covers_restricted_records():
    harness = appointed()
    entry = APPOINTMENT.get(decoded(harness.state), ANNA, person("carol"))
    released = [entry.permissions, (), entry.valid_from_ms, None, False, entry.appointed_ms, None]
    assert APPOINTMENT.decode(b"\x01" + pack(released)) == entry
    assert decision(harness, "carol", everything(category=RESTRICTED)).permit
