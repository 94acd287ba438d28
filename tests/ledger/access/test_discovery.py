"""A clinician asks other hospitals for a person, and each hit is logged as their access
(invariant 22 of docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.errors import InvalidMessage
from chain.genesis import Parameters
from chain.types import DAY_MS
from ledger.access import hiding, patient_queries, task_queries
from ledger.access.care_relationships import may_know_of
from ledger.ids import access_id, organization_owner
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import AccessDispute, AccessResolve, ReaderIntroduce
from ledger.schema.discovery import (
    ANSWER_MS_MAX,
    QUESTION,
    QUESTION_OPEN,
    DiscoveryClose,
    DiscoverySet,
    Hit,
)
from ledger.schema.identity import ORGANIZATION, KeyLease, LeaseDelegate, PrincipalEnroll
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    HOSPITAL_B,
    access,
    answer,
    appointment,
    consent_of,
    erasure,
    grant,
    hide,
    key_grant,
    question,
    revoke,
    unhide,
)
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    Harness,
    digest,
    join_proposal,
    key,
    merger,
    person,
    put,
    record_of,
    registration,
    separation,
)

CLOSE = DiscoveryClose(person("question"))
NOT_FINDABLE = Result("discovery.not_findable", "actions[0].hits[0].patient")


@pytest.fixture
def harness():
    """Both hospitals are on. A has registered Anna, who has keys, and Ben, who has none."""
    harness = Harness(Parameters(discoveries_max=50))
    harness.register("anna")
    harness.submit("gateway-a", registration("ben"))
    assert harness.submit("admin-a", DiscoverySet(HOSPITAL_A, True)) == OK
    assert harness.submit("admin-b", DiscoverySet(HOSPITAL_B, True)) == OK
    return harness


def is_hidden(harness, patient):
    return hiding.hiding_of(decoded(harness.state), person(patient)) is not None


def test_only_a_hospitals_own_administrator_turns_it_on():
    harness = Harness()
    assert hiding.members_on(harness.state) == ()
    for sender in ("admin-b", "doctor-a", "auditor-a", "gateway-a"):
        result = harness.submit(sender, DiscoverySet(HOSPITAL_A, True))
        assert result.code == "discovery.not_administrator"
    wholesaler = DiscoverySet(organization_owner("wholesaler"), True)
    assert harness.submit("admin-w", wholesaler).code == "discovery.not_treating"
    assert harness.submit("admin-a", DiscoverySet(HOSPITAL_A, True)) == OK
    assert hiding.members_on(harness.state) == ("hospital-a",)


def test_f1_only_a_clinician_of_a_member_that_is_on_asks_for_treatment(harness):
    for actor in ("admin-b", "auditor-b", "gateway-b", "doctor-a", "anna", "nobody"):
        assert harness.submit("gateway-b", question(actor=actor)).code == "discovery.not_clinician"
    for purpose in ("HPAYMT", "HOPERAT", "HRESCH", "PUBHLTH", "PATRQT"):
        result = harness.submit("gateway-b", question(purpose=purpose))
        assert result.code == "discovery.wrong_purpose"
    harness.suspend(person("nurse-b"))
    assert harness.submit("gateway-b", question(actor="nurse-b")).code == "access.reader_suspended"
    assert harness.submit("gateway-b", question()) == OK
    assert harness.submit("gateway-b", question()).code == "discovery.exists"
    harness.submit("admin-b", DiscoverySet(HOSPITAL_B, False))
    assert harness.submit("gateway-b", question("later")).code == "discovery.off"


@pytest.mark.parametrize(
    ("actor", "purpose", "code"),
    [
        ("doctor-b", "TREAT", "discovery.not_clinician"),
        ("admin-b", "TREAT", "discovery.not_clinician"),
        ("gateway-a", "TREAT", "discovery.not_clinician"),
        ("gateway-b", "ETREAT", "discovery.wrong_purpose"),
        ("billing", "TREAT", "discovery.wrong_purpose"),
    ],
)
def test_only_an_own_service_for_treatment_names_a_user(harness, actor, purpose, code):
    keys = key("billing").public, ENCRYPTION
    billing = PrincipalEnroll(person("billing"), "service", *keys, ("HPAYMT",))
    assert harness.submit("admin-b", billing) == OK
    asked = question(actor=actor, purpose=purpose, user=person("user"))
    assert harness.submit("gateway-b", asked).code == code


def test_a_service_has_its_members_limit_and_its_user_is_logged(harness):
    def asked(name):
        return question(name, "gateway-b", user=person("user"))

    assert harness.submit("gateway-b", asked("question")) == OK
    assert harness.submit("gateway-a", answer("ben")) == OK
    ((_, logged),) = patient_queries.accesses_of(harness.state, person("ben"), 10)
    assert (logged.actor, logged.user) == (person("gateway-b"), person("user"))
    for number in range(49):
        assert harness.submit("gateway-b", asked(f"question {number}")) == OK
    assert harness.submit("gateway-b", asked("last")).code == "discovery.too_many"
    assert harness.submit("gateway-b", question("last")).code == "discovery.too_many"


def test_no_service_asks_under_rules_version_2():
    harness = Harness(Parameters(rules_version=2))
    assert (
        harness.submit("gateway-b", question(actor="gateway-b")).code == "discovery.not_clinician"
    )
    with pytest.raises(InvalidMessage):
        harness.submit("gateway-b", question(actor="gateway-b", user=person("user")))


def test_f3_a_routine_question_goes_to_one_to_three_named_members(harness):
    with pytest.raises(InvalidMessage):
        harness.submit("gateway-b", question(members=()))
    with pytest.raises(InvalidMessage, match="sorted"):
        harness.submit("gateway-b", question(members=("hospital-a", "hospital-a")))
    four = question(members=("hospital-a", "hospital-c", "hospital-d", "hospital-e"))
    assert harness.submit("gateway-b", four).code == "discovery.too_many_members"
    harness.set_role("wholesaler", "clinic")
    harness.submit("admin-w", DiscoverySet(organization_owner("wholesaler"), True))
    assert harness.submit("gateway-b", question()) == OK
    assert harness.submit("gateway-w", answer()).code == "discovery.not_awaited"


def test_f4_an_emergency_question_goes_to_any_others_that_are_on_and_not_suspended(harness):
    clinics = ("clinic-1", "clinic-2", "clinic-3", "clinic-4", "clinic-5")
    entries = harness.state.entries
    for clinic in clinics:
        entry = replace(ORGANIZATION.decode(entries[ORGANIZATION.key("hospital-a")]), id=clinic)
        entries[ORGANIZATION.key(clinic)] = ORGANIZATION.encode(entry)
        turned_on = entries[hiding.FINDABLE.key(HOSPITAL_A)]
        entries[hiding.FINDABLE.key(organization_owner(clinic))] = turned_on
    harness.suspend(organization_owner("clinic-5"))
    harness.submit("admin-a", DiscoverySet(HOSPITAL_A, False))
    assert hiding.members_on(harness.state) == (*clinics[:4], "hospital-b")
    assert harness.submit("gateway-b", question(purpose="ETREAT", members=clinics[:4])) == OK
    for member in ("clinic-5", "hospital-a", "hospital-b", "regulator", "unknown"):
        asked = question(member, purpose="ETREAT", members=("clinic-1", member))
        rejected = Result("discovery.not_askable", "actions[0].members[1]")
        assert harness.submit("gateway-b", asked) == rejected


def test_f5_questions_are_limited_for_each_clinician_member_purpose_and_day(harness):
    for number in range(5):
        assert harness.submit("gateway-b", question(f"q{number}")) == OK
    assert harness.submit("gateway-b", question()).code == "discovery.share_used"
    assert harness.submit("gateway-b", question("urgent", purpose="ETREAT")) == OK
    entries = harness.state.entries
    for number in range(10):
        clinician = hiding.PRINCIPAL.key(person(f"colleague{number}"))
        entries[clinician] = entries[hiding.PRINCIPAL.key(person("doctor-b"))]
    asked = [question(f"r{number}", actor=f"colleague{number // 5}") for number in range(46)]
    assert harness.submit("gateway-b", *asked[:45]) == OK
    assert harness.submit("gateway-b", asked[45]).code == "discovery.too_many"
    assert harness.submit("gateway-b", replace(asked[45], purpose="ETREAT")) == OK
    other = question("other", actor="doctor-a", members=("hospital-b",))
    assert harness.submit("gateway-a", other) == OK
    harness.pass_time(DAY_MS)
    assert harness.submit("gateway-b", question()) == OK


def deny(grantee, *purposes):
    return [("anna", grant(consent_of("anna", grantee), "deny", purposes=purposes))]


@pytest.mark.parametrize(
    ("steps", "found_for"),
    [
        ([], {"TREAT", "ETREAT"}),
        ([("anna", hide("anna"))], set()),
        ([("anna", erasure()), ("admin-a", ErasureApprove(erasure().erasure))], set()),
        (deny("doctor-b"), set()),
        (deny("doctor-b", "TREAT"), set()),
        (deny("hospital-b"), {"ETREAT"}),
        (deny("hospital-b", "HRESCH"), {"TREAT", "ETREAT"}),
        (deny("nurse-b"), {"TREAT", "ETREAT"}),
        (
            [*deny("doctor-b"), ("anna", revoke(consent_of("anna", "doctor-b")))],
            {"TREAT", "ETREAT"},
        ),
    ],
)
def test_f11_a_hidden_erased_or_denying_patient_is_no_hit(harness, steps, found_for):
    for sender, action in steps:
        assert harness.submit(sender, action) == OK
    for purpose in ("TREAT", "ETREAT"):
        harness.submit("gateway-b", question(purpose, purpose=purpose))
        state = decoded(harness.state)
        asked = QUESTION.get(state, person(purpose))
        may_name = hiding.may_name(state, asked, "hospital-a", ANNA, harness.timestamp_ms)
        assert may_name == (purpose in found_for)
        result = harness.submit("gateway-a", answer("anna", name=purpose))
        assert result == (OK if may_name else NOT_FINDABLE)


def test_an_answer_names_only_the_members_own_surviving_patients_once(harness):
    harness.submit("gateway-b", registration("cleo"))
    harness.submit("gateway-a", registration("ben2"), merger("ben2", "ben", None))
    assert harness.submit("gateway-a", answer()).code == "discovery.unknown"
    harness.submit("gateway-b", question())
    for name in ("cleo", "ben2", "doctor-a", "nobody"):
        assert harness.submit("gateway-a", answer(name)) == NOT_FINDABLE
    twins = tuple(Hit(patient, "certain") for patient in sorted((ANNA, person("ben"))))
    with pytest.raises(InvalidMessage) as refused:
        harness.submit("gateway-a", replace(answer(), hits=twins))
    assert refused.value.code == "discovery.unclear_grades"
    harness.submit("admin-a", DiscoverySet(HOSPITAL_A, False))
    assert harness.submit("gateway-a", answer("anna")).code == "discovery.off"
    harness.submit("admin-a", DiscoverySet(HOSPITAL_A, True))
    assert harness.submit("gateway-a", answer("anna", "ben")) == OK
    assert harness.submit("gateway-a", answer()).code == "discovery.not_awaited"


def test_a_hit_is_the_clinicians_access_and_opens_nothing(harness):
    harness.submit("gateway-a", put(record_of("anna", "lab")))
    harness.submit("gateway-b", question())
    assert harness.submit("gateway-a", answer("anna")) == OK
    hit = access_id(ANNA + person("question"), harness.timestamp_ms)
    ((logged, entry),) = patient_queries.accesses_of(harness.state, ANNA, 10)
    assert (logged, entry.basis, entry.contents) == (hit, "discovery", ())
    assert (entry.actor, entry.organization) == (person("doctor-b"), "hospital-b")
    listed = task_queries.staff_accesses(harness.state, "hospital-b", 10).accesses
    assert listed == ((hit, entry),)
    assert harness.submit("gateway-a", key_grant(hit)).code == "key.not_logged"
    assert not may_know_of(harness.state, person("doctor-b"), ANNA, harness.timestamp_ms)
    with pytest.raises(InvalidMessage):
        harness.submit("gateway-b", access("forged", basis="discovery"))
    assert harness.submit("gateway-b", ReaderIntroduce(hit, digest("name"))) == OK
    assert harness.submit("anna", AccessDispute(hit, None)) == OK
    resolution = AccessResolve(hit, "unjustified", None)
    assert harness.submit("auditor-b", resolution).code == "access.not_resolver"
    assert harness.submit("auditor-a", resolution) == OK


def test_f14_an_answer_after_the_close_or_a_minute_logs_nothing(harness):
    harness.submit("gateway-b", question(), question("slow"), question("just in time"))
    asked_ms = harness.timestamp_ms
    assert harness.submit("gateway-b", CLOSE) == OK
    assert harness.submit("gateway-a", answer("anna")).code == "discovery.closed"
    harness.timestamp_ms = asked_ms + ANSWER_MS_MAX - BLOCK_MS - 1
    assert harness.submit("gateway-a", answer(name="just in time")) == OK
    harness.stands_still = True
    assert harness.submit("gateway-a", answer("anna", name="slow")).code == "discovery.closed"
    assert patient_queries.accesses_of(harness.state, ANNA, 10) == ()


def test_the_asker_erases_its_question_even_while_it_is_suspended(harness):
    asked = question()
    with pytest.raises(InvalidMessage) as refused:
        harness.submit("gateway-b", asked, replace(put(ANNA * 2), ciphertext=asked.note))
    assert refused.value.code == "transaction.shared_attachment"
    harness.submit("gateway-b", asked)
    assert harness.submit("gateway-a", CLOSE).code == "discovery.not_asker"
    assert len(QUESTION_OPEN.page(harness.state, HOSPITAL_B, 10)) == 1
    assert not patient_queries.is_erased(harness.state, asked.note)
    harness.suspend(HOSPITAL_B)
    assert harness.submit("gateway-b", CLOSE) == OK
    assert patient_queries.is_erased(harness.state, asked.note)
    assert QUESTION_OPEN.page(harness.state, HOSPITAL_B, 10) == ()
    assert harness.submit("gateway-b", CLOSE).code == "discovery.closed"


@pytest.mark.parametrize(
    ("sender", "patient", "hiding_code", "may_unhide"),
    [
        ("anna", "anna", "ok", True),
        ("anna", "ben", "patient.not_sender", False),
        ("deputy", "anna", "ok", False),
        ("reader", "anna", "proxy.beyond_scope", False),
        ("doctor-a", "ben", "ok", False),
        ("admin-a", "ben", "ok", False),
        ("gateway-a", "ben", "ok", False),
        ("auditor-a", "ben", "ok", True),
        ("auditor-a", "anna", "ok", False),
        ("leased officer", "ben", "ok", False),
        ("doctor-b", "ben", "discovery.not_hospital", False),
        ("auditor-b", "ben", "discovery.not_hospital", False),
        ("auditor-r", "ben", "discovery.not_hospital", False),
    ],
)
def test_f15_who_hides_and_unhides(harness, sender, patient, hiding_code, may_unhide):
    for proxy, permission in (("deputy", "consent"), ("reader", "read")):
        appointed = appointment(proxy, permission, new=True)
        assert harness.submit("anna", appointed, approvals=[(proxy, key(proxy))]) == OK
    harness.submit("admin-a", LeaseDelegate(person("gateway-a"), ("auditor",)))
    officer, until_ms = "leased officer", harness.timestamp_ms + 600_000
    lease = KeyLease(person(officer), "auditor", key(officer).public, until_ms)
    assert harness.submit("gateway-a", lease, approvals=[(officer, key(officer))]) == OK
    assert harness.submit(sender, hide(patient)).code == hiding_code
    assert is_hidden(harness, patient) == (hiding_code == "ok")
    assert harness.submit("doctor-a", hide(patient)) == OK
    result = harness.submit(sender, unhide(patient))
    assert result.code == ("ok" if may_unhide else "discovery.may_not_unhide")
    assert is_hidden(harness, patient) != may_unhide


def test_f15_hiding_follows_a_merge_and_a_separation_that_moves_records(harness):
    lab = record_of("ben", "lab")
    harness.submit("gateway-a", registration("ben2"), registration("twin"), put(lab))
    harness.submit("doctor-a", hide("ben2"))
    assert harness.approved("gateway-a", merger("ben2", "ben")) == OK
    assert is_hidden(harness, "ben")
    assert harness.approved("gateway-a", separation("ben", "twin", lab)) == OK
    assert harness.submit("auditor-a", unhide("ben")) == OK
    assert [is_hidden(harness, name) for name in ("ben", "ben2", "twin")] == [False, False, True]


def test_f15_a_card_hides_and_unhides_the_ids_that_are_joined_to_it(harness):
    harness.submit("gateway-b", registration("anna at b"))
    harness.submit("anna", grant(consent_of("anna", "hospital-b")))
    assert harness.approved("gateway-b", join_proposal("anna at b", "anna"), "anna") == OK
    harness.submit("doctor-b", hide("anna at b"))
    assert not is_hidden(harness, "anna")
    assert harness.submit("auditor-b", unhide("anna at b")).code == "discovery.may_not_unhide"
    harness.pass_time(30 * DAY_MS)
    harness.submit("anna", hide("anna"))
    assert harness.submit("anna", unhide("anna at b")).code == "discovery.hidden_by_link"
    assert harness.submit("anna", unhide("anna")) == OK
    assert not is_hidden(harness, "anna at b")
    harness.submit("anna", hide("anna"))
    assert is_hidden(harness, "anna at b")
