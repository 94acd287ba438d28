"""Granting, revoking and ranking consents, which never apply retroactively (invariants 2 and 3 of
docs/internals/ledger.md)."""

from itertools import pairwise

import pytest

from chain.block import OK, Result
from ledger.access import patient_queries as queries
from ledger.ids import new_consent_id
from ledger.schema.consent import ACCESS_REQUEST, CONSENT, AccessDecide
from ledger.schema.fields import Effect, Period, StandingKey
from ledger.schema.record import SCOPED_CATEGORIES_MAX, RecordAmend, RecordPut, RecordRetract
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    HOSPITAL_B,
    IMAGING,
    access,
    case_of,
    consent_of,
    decision,
    everything,
    grant,
    key_grant,
    logged,
    request,
    revoke,
    rotation,
)
from tests.ledger.harness import (
    GENERAL,
    START_MS,
    Harness,
    digest,
    opening,
    person,
    put,
    record_of,
)

RECORD = record_of("anna", "x-ray")
FOR_B = consent_of("anna", "hospital-b")
DAY_MS = 24 * 3_600_000


@pytest.fixture
def harness() -> Harness:
    """Sets up Anna as a patient of hospital A, with one record."""
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", put(RECORD)) == OK
    return harness


@pytest.mark.guarantee("P18", "C15", "C22")
def test_request_grant_read_and_revoke_across_hospitals(
    harness: Harness,
) -> None:
    nothing = access("a", RECORD, cited=FOR_B)
    assert not decision(harness, "doctor-b", RECORD).permit
    assert decision(harness, "doctor-b", RECORD).why == "nothing_permits"
    assert harness.submit("doctor-b", nothing) == Result(
        "access.basis_not_active", "actions[0].basis"
    )

    assert harness.submit("doctor-b", request("please")) == OK
    ((asked, entry),) = ACCESS_REQUEST.page(harness.state, ANNA, limit=9)
    assert (entry.organization, entry.effect) == ("hospital-b", None)

    permission = grant(FOR_B, purposes=("TREAT",), categories=[GENERAL])
    answer = AccessDecide(asked, "permit", FOR_B)
    assert harness.submit("anna", permission, answer) == OK
    ((_, entry),) = ACCESS_REQUEST.page(harness.state, ANNA, limit=9)
    assert (entry.effect, entry.consent) == ("permit", FOR_B)

    answer_now = decision(harness, "doctor-b", RECORD)
    assert (answer_now.permit, answer_now.basis, answer_now.cited) == (True, "consent", FOR_B)
    reading = access("b", RECORD, cited=FOR_B)
    assert harness.submit("gateway-b", reading) == OK
    ((access_id, seen),) = queries.accesses_of(harness.state, ANNA, limit=9)
    assert (seen.actor, seen.signer) == (person("doctor-b"), person("gateway-b"))
    assert access_id == logged(harness, reading)
    assert harness.submit("gateway-a", key_grant(access_id)) == OK
    granted = queries.key_grants_of(harness.state, ANNA, limit=9)
    assert [each.entry.access for each in granted] == [access_id]

    assert harness.submit("anna", revoke(FOR_B)) == OK
    assert decision(harness, "doctor-b", RECORD).why == "nothing_permits"
    assert harness.submit("gateway-b", access("c", RECORD, cited=FOR_B)).code == (
        "access.basis_not_active"
    )
    later = record_of("anna", "later")
    assert harness.submit("gateway-a", put(later)) == Result(
        "category.epoch_not_current", "actions[0].epoch"
    )
    assert harness.submit("gateway-a", rotation(1)) == OK
    fresh = put(later)
    fresh = type(fresh)(later, GENERAL, 1, fresh.ciphertext, fresh.key_commitment)
    assert harness.submit("gateway-a", fresh) == OK


@pytest.mark.guarantee("P7", "P34")
def test_revocation_ends_the_epoch_in_the_same_block(harness: Harness) -> None:
    """Invariant 4: even a later transaction in the same block is rejected."""
    harness.submit("anna", grant(FOR_B))
    results = harness.commit(
        harness.prepared("gateway-a", put(record_of("anna", "before"), "before")),
        harness.prepared("anna", revoke(FOR_B)),
        harness.prepared("gateway-a", put(record_of("anna", "behind"), "behind")),
        harness.prepared("gateway-a", rotation(1)),
        harness.prepared("gateway-a", in_epoch(1, "same block")),
    ).results
    assert [result.code for result in results] == [
        "ok",
        "ok",
        "category.epoch_not_current",
        "ok",
        "category.epoch_not_current",
    ]
    # An epoch opened in the revoking block may be sealed to the revoked reader, so only the next
    # one is current.
    assert harness.submit("gateway-a", rotation(2)) == OK
    assert harness.submit("gateway-a", in_epoch(2, "next block")) == OK


def in_epoch(epoch: int, name: str, category: bytes = GENERAL) -> RecordPut:
    return RecordPut(
        record_of("anna", name), category, epoch, digest(f"{name} {epoch}"), digest("k")
    )


def test_revocation_ends_all_authors_epochs_in_its_categories_only(
    harness: Harness,
) -> None:
    harness.submit("gateway-b", opening(ANNA), opening(ANNA, IMAGING))
    harness.submit("anna", grant(FOR_B, categories=[GENERAL]))
    harness.submit("anna", revoke(FOR_B))
    assert harness.submit("gateway-a", in_epoch(0, "a")).code == "category.epoch_not_current"
    assert harness.submit("gateway-b", in_epoch(0, "b")).code == "category.epoch_not_current"
    assert harness.submit("gateway-b", in_epoch(0, "c", IMAGING)) == OK
    amended = RecordAmend(RECORD, 2, GENERAL, 0, digest("amended"), digest("k"))
    assert harness.submit("gateway-a", amended).code == "category.epoch_not_current"


def test_unrestricted_revocation_ends_all_epochs_including_self_reports(
    harness: Harness,
) -> None:
    harness.submit("anna", opening(ANNA), grant(FOR_B))
    harness.submit("anna", revoke(FOR_B))
    assert harness.submit("anna", in_epoch(0, "dizzy")).code == "category.epoch_not_current"
    assert harness.submit("anna", rotation(1)) == OK
    assert harness.submit("anna", in_epoch(1, "dizzy")) == OK


def test_category_opened_after_revocation_is_current(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B))
    harness.submit("anna", revoke(FOR_B))
    assert harness.submit("gateway-b", opening(ANNA)) == OK
    assert harness.submit("gateway-b", in_epoch(0, "fresh")) == OK
    found = queries.epoch(harness.state, ANNA, GENERAL, HOSPITAL_B, 0)
    assert found is not None
    assert found.opened_ms == harness.timestamp_ms - 1_000


def test_too_many_revoked_categories_end_all_epochs(harness: Harness) -> None:
    """The stored list of categories is bounded. Beyond the limit, all epochs end to be safe."""
    for number in range(SCOPED_CATEGORIES_MAX // 16 + 1):
        names = [bytes([number, each]).ljust(16, b".") for each in range(16)]
        consent = consent_of("anna", "hospital-b", str(number))
        harness.submit("anna", grant(consent, categories=names))
        assert harness.submit("anna", revoke(consent)) == OK
    assert harness.submit("gateway-a", in_epoch(0, "a")).code == "category.epoch_not_current"


def test_denial_ends_epochs_like_a_revocation(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B, "deny", categories=[GENERAL]))
    assert harness.submit("gateway-a", in_epoch(0, "a")).code == "category.epoch_not_current"


def test_revoking_a_denial_ends_no_epochs(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B, "deny", categories=[IMAGING]))
    before = queries.epoch(harness.state, ANNA, GENERAL, HOSPITAL_A, 0)
    assert harness.submit("anna", revoke(FOR_B)) == OK
    assert queries.epoch(harness.state, ANNA, GENERAL, HOSPITAL_A, 0) == before
    assert harness.submit("gateway-a", in_epoch(0, "a")) == OK


@pytest.mark.guarantee("P18", "C20")
def test_denial_wins_between_equally_specific_consents(harness: Harness) -> None:
    permit = consent_of("anna", "hospital-b", "yes")
    deny = consent_of("anna", "hospital-b", "no")
    harness.submit("anna", grant(deny, "deny", purposes=("TREAT",)))
    harness.submit("anna", grant(permit, purposes=("TREAT",)))
    found = decision(harness, "doctor-b", RECORD)
    assert (found.permit, found.why) == (False, "consent.contradicted")
    assert [(each.consent, each.effect) for each in found.considered] == [
        (deny, "deny"),
        (permit, "permit"),
    ]
    assert harness.submit("doctor-b", access("a", RECORD, cited=permit)).code == (
        "access.basis_not_active"
    )


SPECIFIC = {
    "grantee": {"grantee": "doctor-b"},
    "category": {"categories": [GENERAL]},
    "purpose": {"purposes": ("TREAT",)},
    "data period": {"data_period": Period(START_MS, START_MS + DAY_MS)},
}


@pytest.mark.parametrize("effect", ["permit", "deny"])
@pytest.mark.parametrize(("weightier", "lighter"), list(pairwise(SPECIFIC)))
def test_more_specific_consent_wins(
    harness: Harness, effect: Effect, weightier: str, lighter: str
) -> None:
    """Specificity in a higher-ranked field beats specificity in all lower-ranked fields."""
    special = dict(SPECIFIC[weightier])
    rest = {
        name: value
        for part in list(SPECIFIC)[list(SPECIFIC).index(lighter) :]
        for name, value in SPECIFIC[part].items()
    }
    first = consent_of("anna", special.pop("grantee", "hospital-b"), "special")
    second = consent_of("anna", "hospital-b", "rest")
    harness.submit("anna", grant(first, effect, **special))
    harness.submit("anna", grant(second, "deny" if effect == "permit" else "permit", **rest))
    found = decision(harness, "doctor-b", RECORD)
    assert [each.consent for each in found.considered] == [first, second]
    assert found.permit == (effect == "permit")
    assert found.why == ("consent.permits" if effect == "permit" else "consent.denies")


@pytest.mark.guarantee("C10", "C20")
def test_consent_applies_only_within_its_scope(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B, purposes=("TREAT",), categories=[GENERAL]))
    assert decision(harness, "doctor-b", everything()).permit
    assert not decision(harness, "doctor-b", everything(), "HRESCH").permit
    assert not decision(harness, "doctor-b", everything(category=IMAGING)).permit
    assert not decision(harness, "gateway-w", everything()).permit


def test_clinician_consent_excludes_colleagues(harness: Harness) -> None:
    harness.submit("anna", grant(consent_of("anna", "doctor-b")))
    assert decision(harness, "doctor-b", RECORD).permit
    assert not decision(harness, "nurse-b", RECORD).permit


@pytest.mark.guarantee("C10")
def test_data_period_covers_records_but_not_the_whole_category(harness: Harness) -> None:
    written_ms = harness.timestamp_ms
    within = Period(written_ms, written_ms + 1)
    harness.submit("anna", grant(FOR_B, data_period=within))
    harness.submit("gateway-a", put(record_of("anna", "later"), "later"))
    assert decision(harness, "doctor-b", RECORD).permit
    assert not decision(harness, "doctor-b", record_of("anna", "later")).permit
    assert not decision(harness, "doctor-b", everything()).permit
    denial = consent_of("anna", "hospital-b", "denial")
    harness.submit("anna", revoke(FOR_B), grant(consent_of("anna", "hospital-b", "all")))
    assert decision(harness, "doctor-b", everything()).permit
    harness.submit("anna", grant(denial, "deny", data_period=within))
    assert not decision(harness, "doctor-b", everything()).permit
    assert decision(harness, "doctor-b", record_of("anna", "later")).permit


@pytest.mark.parametrize(
    ("effect", "versions", "is_open"),
    [
        ("permit", (1, 1), True),
        ("permit", (2, 3), False),
        ("deny", (1, 1), False),
        ("deny", (2, 2), True),
        ("deny", (3, 3), False),
    ],
)
def test_an_edit_does_not_move_a_record_into_a_permission_or_out_of_a_denial(
    harness, effect, versions, is_open
):
    written_ms = {1: harness.timestamp_ms}
    for version in (2, 3):
        edit = RecordAmend(RECORD, version, GENERAL, 0, digest(f"v{version}"), digest("k"))
        assert harness.submit("gateway-a", edit) == OK
        written_ms[version] = harness.timestamp_ms
    if effect == "deny":
        assert harness.submit("anna", grant(consent_of("anna", "hospital-b", "all"))) == OK
    period = Period(written_ms[versions[0]], written_ms[versions[1]] + 1)
    assert harness.submit("anna", grant(FOR_B, effect, data_period=period)) == OK
    assert decision(harness, "doctor-b", RECORD).permit == is_open


def test_retracted_record_keeps_its_previous_category(harness: Harness) -> None:
    harness.submit("anna", grant(FOR_B, categories=[GENERAL]))
    harness.submit("gateway-a", RecordRetract(RECORD, 2))
    assert decision(harness, "doctor-b", RECORD).permit


def test_consent_validity_follows_block_time(harness: Harness) -> None:
    begins_ms = harness.next_block.timestamp_ms + 5_000
    harness.submit("anna", grant(FOR_B, start_ms=begins_ms, until_ms=begins_ms + 5_000))
    assert not decision(harness, "doctor-b", RECORD).permit
    harness.timestamp_ms = begins_ms - 1_000
    assert decision(harness, "doctor-b", RECORD).permit
    assert harness.submit("doctor-b", access("a", RECORD, cited=FOR_B)) == OK
    harness.timestamp_ms = begins_ms + 3_999
    assert decision(harness, "doctor-b", RECORD).permit
    harness.timestamp_ms = begins_ms + 4_000
    assert not decision(harness, "doctor-b", RECORD).permit
    assert harness.submit("doctor-b", access("b", RECORD, cited=FOR_B)).code == (
        "access.basis_not_active"
    )


def test_rejects_retroactive_or_empty_validity_period(harness: Harness) -> None:
    now_ms = harness.next_block.timestamp_ms
    assert harness.submit("anna", grant(FOR_B, start_ms=now_ms - 1)) == Result(
        "validity.retroactive", "actions[0].valid_from_ms"
    )
    now_ms = harness.next_block.timestamp_ms
    assert harness.submit("anna", grant(FOR_B, until_ms=now_ms)) == Result(
        "validity.ended", "actions[0].valid_until_ms"
    )
    now_ms = harness.next_block.timestamp_ms
    assert harness.submit("anna", grant(FOR_B, start_ms=now_ms, until_ms=now_ms + 1)) == OK


@pytest.mark.guarantee("C15")
def test_only_the_patient_grants_or_revokes(harness: Harness) -> None:
    harness.register("ben")
    assert harness.bars(grant(FOR_B), "doctor-a", "doctor-b", "admin-a", "gateway-b")
    for stranger in ("ben", "guardian-a"):
        assert harness.submit(stranger, grant(FOR_B)) == Result(
            "patient.not_sender", "actions[0].consent"
        )
    harness.submit("anna", grant(FOR_B))
    for staff in ("doctor-a", "doctor-b"):
        assert harness.submit(staff, revoke(FOR_B)).code == "consent.not_revoker"
    for stranger in ("ben", "guardian-a"):
        assert harness.submit(stranger, revoke(FOR_B)).code == "patient.not_sender"


def test_staff_cannot_grant_consents_as_patients(harness: Harness) -> None:
    own = consent_of("doctor-b", "hospital-b")
    assert harness.submit("doctor-b", grant(own)).code == "sender.wrong_kind"


def test_grantee_must_be_a_known_clinician_or_organization(harness: Harness) -> None:
    harness.register("ben")
    for grantee in ("nobody", "ben", "gateway-b", "admin-b"):
        assert harness.submit("anna", grant(consent_of("anna", grantee))) == Result(
            "consent.grantee_unknown", "actions[0].consent"
        )


def test_consent_is_granted_once_and_revoked_once(harness: Harness) -> None:
    assert harness.submit("anna", revoke(FOR_B)).code == "consent.unknown"
    assert harness.submit("anna", grant(FOR_B)) == OK
    assert harness.submit("anna", grant(FOR_B)).code == "consent.exists"
    assert harness.submit("anna", revoke(FOR_B)) == OK
    assert harness.submit("anna", revoke(FOR_B)).code == "consent.revoked_already"
    assert harness.submit("anna", grant(FOR_B)).code == "consent.exists"


def test_active_consents_are_bounded_and_ended_ones_free_slots(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledger.access.consents.ACTIVE_CONSENTS_MAX", 2)
    until_ms = harness.next_block.timestamp_ms + 5_000
    one, two, three = (consent_of("anna", "hospital-b", name) for name in ("1", "2", "3"))
    assert harness.submit("anna", grant(one), grant(two, until_ms=until_ms)) == OK
    assert harness.submit("anna", grant(three)) == Result("consent.too_many", "actions[0].consent")
    assert harness.submit("anna", grant(consent_of("anna", "doctor-b"))) == OK
    harness.pass_time(5_000)
    assert harness.submit("anna", grant(three)) == OK
    assert harness.submit("anna", revoke(one), grant(consent_of("anna", "hospital-b", "4"))) == OK
    listed = CONSENT.page(harness.state, ANNA, limit=9)
    assert len(listed) == 5
    assert sum(entry.is_active(harness.timestamp_ms) for _, entry in listed) == 3


def test_consents_are_paginated_per_patient(harness: Harness) -> None:
    harness.register("ben")
    for patient in ("anna", "ben"):
        for number in range(3):
            harness.submit(patient, grant(consent_of(patient, "hospital-b", str(number))))
    first = CONSENT.page(harness.state, ANNA, limit=2)
    rest = CONSENT.page(harness.state, ANNA, limit=9, after=first[-1][0])
    assert [consent for consent, _ in (*first, *rest)] == sorted(
        consent_of("anna", "hospital-b", str(number)) for number in range(3)
    )


STANDING = StandingKey(GENERAL, HOSPITAL_A, 0, digest("standing"))


def test_consent_includes_standing_keys(harness: Harness) -> None:
    assert harness.submit("anna", grant(FOR_B, categories=[GENERAL], standing=(STANDING,))) == OK
    (found,) = queries.key_grants_of(harness.state, ANNA, limit=9)
    assert (found.category, found.author, found.epoch, found.reader) == (
        GENERAL,
        HOSPITAL_A,
        0,
        HOSPITAL_B,
    )
    assert (found.entry.access, found.entry.consent) == (None, FOR_B)
    again = consent_of("anna", "hospital-b", "again")
    assert harness.submit("anna", grant(again, standing=(STANDING,))) == Result(
        "key.granted_already", "actions[0].standing[0]"
    )


def test_clinicians_standing_key_goes_to_their_organization(harness: Harness) -> None:
    assert harness.submit("anna", grant(consent_of("anna", "doctor-b"), standing=(STANDING,))) == OK
    (found,) = queries.key_grants_of(harness.state, ANNA, limit=9)
    assert found.reader == HOSPITAL_B


def test_standing_key_must_be_within_the_consents_scope(harness: Harness) -> None:
    for consent in (
        grant(FOR_B, "deny", standing=(STANDING,)),
        grant(FOR_B, categories=[IMAGING], standing=(STANDING,)),
    ):
        assert harness.submit("anna", consent) == Result(
            "consent.standing_not_covered", "actions[0].standing[0].category"
        )
    for key in (
        StandingKey(GENERAL, HOSPITAL_A, 1, digest("ahead")),
        StandingKey(GENERAL, HOSPITAL_B, 0, digest("not opened")),
    ):
        assert harness.submit("anna", grant(FOR_B, standing=(key,))) == Result(
            "key.unknown_epoch", "actions[0].standing[0].epoch"
        )


def test_request_is_decided_once_with_a_matching_consent(harness: Harness) -> None:
    asked = case_of("anna", "please")
    assert harness.submit("anna", AccessDecide(asked, "deny", None)).code == "access.unknown"
    assert harness.submit("doctor-b", request("please")) == OK
    assert harness.submit("doctor-b", request("please")).code == "access.exists"
    for_a, denial = consent_of("anna", "hospital-a"), consent_of("anna", "hospital-b", "no")
    harness.submit("anna", grant(for_a), grant(denial, "deny"), grant(FOR_B))
    harness.register("ben")
    for_ben = new_consent_id(person("ben"), HOSPITAL_B, bytes(16))
    harness.submit("ben", grant(for_ben))
    for wrong in (for_a, denial, for_ben, None):
        assert harness.submit("anna", AccessDecide(asked, "permit", wrong)) == Result(
            "access.consent_mismatch", "actions[0].consent"
        )
    assert harness.submit("anna", AccessDecide(asked, "deny", FOR_B)).code == (
        "access.consent_mismatch"
    )
    unknown = consent_of("anna", "hospital-b", "unknown")
    assert harness.submit("anna", AccessDecide(asked, "permit", unknown)).code == "consent.unknown"
    assert harness.submit("doctor-b", AccessDecide(asked, "deny", None)).code == "sender.wrong_kind"
    for_doctor = consent_of("anna", "nurse-b")
    assert (
        harness.submit("anna", grant(for_doctor), AccessDecide(asked, "permit", for_doctor)) == OK
    )
    assert (
        harness.submit("anna", AccessDecide(asked, "deny", None)).code == "access.decided_already"
    )


def test_checks_requester_and_patient_of_a_request(harness: Harness) -> None:
    for sender in ("admin-b", "auditor-b", "anna", "guardian-a", "sensor-a"):
        assert harness.submit(sender, request("please")).code == "sender.wrong_kind"
    assert harness.submit("doctor-b", request("please", "nobody")).code == "patient.unknown"
    ended = request("please", until_ms=harness.next_block.timestamp_ms)
    assert harness.submit("doctor-b", ended).code == "validity.ended"
