"""The restricted category needs a permission that names it, and a record never leaves it."""

import pytest
from msgspec.structs import replace

from ledger import queries
from ledger.access import patient_queries
from ledger.ids import restricted_category
from ledger.schema.fields import StandingKey
from ledger.schema.record import RecordAmend, RecordReseal
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    consent_of,
    decision,
    emergency,
    grant,
    hold,
)
from tests.ledger.harness import GENERAL, Harness, digest, opening, put, record_of

RESTRICTED = restricted_category(ANNA)
RECORD = record_of("anna", "therapy")
LABELING = RecordAmend(RECORD, 2, RESTRICTED, 0, digest("labeled"), digest("k"))
RESEALING = RecordReseal(RECORD, 1, RESTRICTED, 0, digest("again"), digest("k"), digest("first"))


@pytest.fixture(autouse=True)
def written(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", put(RECORD, "first"), opening(ANNA, RESTRICTED)).ok


@pytest.mark.guarantee("G17", "P37")
def test_only_a_permission_that_names_the_category_covers_it(harness: Harness) -> None:
    assert harness.submit("gateway-a", LABELING).ok
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b", "general"))).ok
    assert harness.submit("doctor-b", emergency("crash")).ok
    for purpose in ("TREAT", "ETREAT"):
        assert decision(harness, "doctor-b", RECORD, purpose).why == "nothing_permits"
    key = StandingKey(RESTRICTED, HOSPITAL_A, 0, digest("sealed"))
    standing = grant(consent_of("anna", "hospital-b", "standing"), standing=(key,))
    assert harness.submit("anna", standing).code == "consent.standing_not_covered"
    assert harness.submit("anna", replace(standing, categories=(RESTRICTED,))).ok
    assert decision(harness, "doctor-b", RECORD).permit


def test_denial_without_categories_covers_it(harness: Harness) -> None:
    assert harness.submit("gateway-a", LABELING).ok
    assert decision(harness, "doctor-a", RECORD).permit
    assert harness.submit("anna", grant(consent_of("anna", "doctor-a"), "deny")).ok
    assert decision(harness, "doctor-a", RECORD).why == "consent.denies"


@pytest.mark.guarantee("G17")
def test_new_version_cannot_lift_the_restriction(harness: Harness) -> None:
    assert harness.submit("gateway-a", LABELING).ok
    lifting = replace(LABELING, version=3, category=GENERAL)
    assert harness.submit("gateway-a", lifting).code == "record.restricted"


def test_author_reseals_an_earlier_version_once(harness: Harness) -> None:
    before = queries.record(harness.state, RECORD)
    assert harness.submit("gateway-a", LABELING).ok
    for sender, action, code in (
        ("gateway-b", RESEALING, "record.not_author"),
        ("gateway-a", replace(RESEALING, version=2), "record.unknown"),
        ("gateway-a", replace(RESEALING, category=GENERAL), "record.not_resealable"),
        ("gateway-a", replace(RESEALING, replaces=digest("another's")), "record.not_resealable"),
        ("gateway-a", replace(RESEALING, epoch=1), "category.epoch_not_current"),
    ):
        assert harness.submit(sender, action).code == code
    assert harness.submit("gateway-a", RESEALING).ok
    after = queries.record_version(harness.state, RECORD, 1)
    assert before is not None
    assert after is not None
    assert after.content is not None
    assert (after.content.category, after.content.ciphertext) == (RESTRICTED, digest("again"))
    assert replace(after, content=before.content) == before
    assert patient_queries.is_erased(harness.state, digest("first"))
    again = replace(RESEALING, ciphertext=digest("forged"), replaces=digest("again"))
    assert harness.submit("gateway-a", again).code == "record.not_resealable"


def test_unrestricted_record_cannot_be_resealed(harness: Harness) -> None:
    assert harness.submit("gateway-a", replace(LABELING, category=GENERAL)).ok
    assert harness.submit("gateway-a", RESEALING).code == "record.not_resealable"


def test_legal_hold_blocks_resealing(harness: Harness) -> None:
    assert harness.submit("admin-a", hold(category=GENERAL)).ok
    assert harness.submit("gateway-a", LABELING).ok
    assert harness.submit("gateway-a", RESEALING).code == "erasure.on_hold"
