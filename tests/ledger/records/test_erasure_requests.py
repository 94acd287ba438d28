"""Who can request an erasure, which of a person's IDs it covers, and what delays or ends it."""

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.access import patient_queries as queries
from ledger.ids import restricted_category
from ledger.records.scopes import scope_of
from ledger.schema import care
from ledger.schema.care import ERASURE, ErasureApprove, ErasureRequest, HoldLift
from ledger.schema.identity import PatientRegister
from ledger.schema.identity_change import IdentityCancel
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    IMAGING,
    appointment,
    case_of,
    consent_of,
    erasure,
    grant,
    hold,
)
from tests.ledger.harness import (
    GENERAL,
    Harness,
    digest,
    first_keys,
    join_proposal,
    key,
    merger,
    new_change,
    opening,
    person,
    put,
    record_of,
    recovery,
    registration,
    separation,
)

CASE = case_of("anna", "erasure")
OWN = HOSPITAL_A + bytes(16)
IDS = ("anna", "twin", "guest")
RESTRICTED = {f"{each} restricted" for each in IDS}
WAIT_MS = 20 * DAY_MS


@pytest.fixture
def harness() -> Harness:
    """Anna has keys from hospital A, which also knows her as a twin, and is a guest at hospital B.
    Each ID has one ordinary and one restricted record. Nothing is linked yet."""
    harness = Harness()
    assert harness.register("anna").ok
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"))).ok
    assert harness.submit("gateway-a", registration("twin")).ok
    assert harness.submit("gateway-b", registration("guest")).ok
    for name, gateway in zip(IDS, ("gateway-a", "gateway-a", "gateway-b"), strict=True):
        category = restricted_category(person(name))
        secret = put(record_of(name, "restricted"), f"{name} restricted", category)
        written = (put(record_of(name, "x"), name), opening(person(name), category), secret)
        assert harness.submit(gateway, *written).ok
    return harness


def link(harness: Harness, wait_ms: int = WAIT_MS) -> None:
    assert harness.approved("gateway-a", merger("twin", "anna"), "anna").ok
    assert harness.approved("gateway-b", join_proposal("guest", "anna"), "anna").ok
    harness.pass_time(wait_ms)


def approve_all(harness: Harness, sender: str = "auditor-r") -> set[str]:
    """Approves as much as possible, and returns the rejections of the parts that remain open."""
    while True:
        parts = [each for each, entry in ERASURE.scan(harness.state) if entry.ended_ms is None]
        codes = {harness.submit(sender, ErasureApprove(each)).code for each in parts}
        if "ok" not in codes:
            return codes


def erased(harness: Harness, *others: str) -> set[str]:
    contents = (*IDS, *RESTRICTED, *others)
    return {each for each in contents if queries.is_erased(harness.state, digest(each))}


@pytest.mark.parametrize(
    ("action", "expected"),
    [
        (erasure(), {*IDS, *RESTRICTED}),
        (erasure(category=restricted_category(ANNA)), RESTRICTED),
        (erasure(category=restricted_category(person("twin"))), RESTRICTED),
        (erasure(record=record_of("guest", "x")), {"guest"}),
        (ErasureRequest(CASE, None, tuple(sorted(record_of(it, "x") for it in IDS))), set(IDS)),
    ],
)
def test_request_covers_the_person_and_each_hospital_approves_its_parts(
    harness: Harness, action: ErasureRequest, expected: set[str]
) -> None:
    link(harness)
    assert harness.submit("anna", action).ok
    assert harness.submit("anna", action).code == "erasure.exists"
    assert approve_all(harness, "admin-a") == {"erasure.not_approver"}
    assert erased(harness) == expected - {"guest", "guest restricted"}
    assert approve_all(harness, "admin-b") == set()
    assert erased(harness) == expected


@pytest.mark.parametrize("extent", ["category", "records", "file", "all"])
def test_only_erasing_the_whole_id_erases_who_a_joined_patient_is(
    harness: Harness, extent: str
) -> None:
    name, visit = record_of("visitor", "name"), record_of("visitor", "care")
    registered = replace(registration("visitor"), identity=name)
    written = replace(put(visit, "care"), files=(name,) if extent == "file" else ())
    assert harness.submit("gateway-b", registered, put(name, "name"), written).ok
    assert harness.approved("gateway-b", join_proposal("visitor", "anna"), "anna").ok
    harness.pass_time(WAIT_MS)
    requests = {
        "category": erasure(category=GENERAL),
        "records": ErasureRequest(CASE, None, tuple(sorted((name, visit)))),
        "file": erasure(record=visit),
        "all": erasure(),
    }
    assert harness.submit("anna", requests[extent]).ok
    assert approve_all(harness) == set()
    assert queries.is_erased(harness.state, digest("care"))
    assert queries.is_erased(harness.state, digest("name")) == (extent == "all")


def test_request_cannot_name_another_persons_record(harness: Harness) -> None:
    foreign = erasure(record=record_of("twin", "x"))
    assert harness.submit("anna", foreign).code == "record.unknown"


def test_part_across_a_join_waits_and_ends_for_good_when_it_is_undone(harness: Harness) -> None:
    link(harness, wait_ms=0)
    assert harness.submit("anna", erasure(category=restricted_category(ANNA))).ok
    assert approve_all(harness) == {"erasure.link_unsettled"}
    harness.pass_time(WAIT_MS)
    assert harness.submit("gateway-b", separation("anna", "guest", actor="doctor-b")).ok
    assert approve_all(harness) == {"erasure.link_unsettled"}
    undo = separation("anna", "guest", actor="doctor-b", name="approved")
    assert harness.approved("gateway-b", undo).ok
    assert approve_all(harness) == {"erasure.void"}
    assert harness.approved("gateway-b", join_proposal("guest", "anna", name="again"), "anna").ok
    harness.pass_time(WAIT_MS)
    assert approve_all(harness) == {"erasure.void"}
    assert erased(harness) == RESTRICTED - {"guest restricted"}


@pytest.mark.parametrize(
    ("sender", "patient", "is_restricted", "kept"),
    [
        ("admin-b", "guest", False, {"guest", "guest restricted"}),
        ("admin-b", "guest", True, {"guest restricted"}),
        ("admin-a", "twin", True, {"anna restricted", "twin restricted"}),
        ("admin-a", "anna", False, {"anna", "twin", "anna restricted", "twin restricted", "by b"}),
        ("admin-b", "anna", False, {"by b"}),
    ],
)
def test_hold_delays_only_what_it_covers(
    harness: Harness, sender: str, patient: str, kept: set[str], *, is_restricted: bool
) -> None:
    assert harness.submit("gateway-b", opening(ANNA), put(record_of("anna", "b"), "by b")).ok
    link(harness)
    category = restricted_category(person(patient)) if is_restricted else None
    assert harness.submit(sender, hold("hold", patient, category)).code == "ok"
    assert harness.submit("anna", erasure()).code == "ok"
    assert approve_all(harness) == {"erasure.on_hold"}
    assert erased(harness, "by b") == {*IDS, *RESTRICTED, "by b"} - kept
    assert harness.submit(sender, HoldLift(case_of(patient, "hold"))).ok
    assert approve_all(harness) == set()
    assert erased(harness, "by b") == {*IDS, *RESTRICTED, "by b"}
    assert all(scope_of(decoded(harness.state), person(each)).erased for each in IDS)


@pytest.mark.parametrize("count", [1, 300])
@pytest.mark.parametrize("category", [None, IMAGING])
def test_delayed_erasure_spares_later_care(
    harness: Harness, count: int, category: bytes | None
) -> None:
    def write(*names: str) -> None:
        puts = (put(record_of("anna", each), each, IMAGING) for each in names)
        assert harness.submit("gateway-a", *puts).code == "ok"

    old = [str(each) for each in range(count)]
    assert harness.submit("gateway-a", opening(ANNA, IMAGING)).ok
    write(*old)
    assert harness.submit("anna", erasure(category=category)).ok
    assert harness.submit("admin-a", hold()).ok
    write("during")
    assert harness.submit("admin-a", HoldLift(case_of("anna", "hold"))).ok
    assert approve_all(harness) == set()
    assert erased(harness, "during", *old) - {"anna", "anna restricted"} == set(old)
    write("afterwards")


def test_authors_holds_leave_room_for_the_hospitals(harness: Harness) -> None:
    assert harness.submit("gateway-b", opening(ANNA), put(record_of("anna", "b"), "by b")).ok
    assert harness.submit("admin-b", hold(category=IMAGING)).code == "hold.not_permitted"
    codes = {harness.submit("admin-b", hold(f"b {each}")).code for each in range(9)}
    assert codes == {"ok", "hold.too_many"}
    assert harness.submit("admin-a", HoldLift(case_of("anna", "b 0"))).code == "hold.not_permitted"
    assert harness.submit("anna", erasure(category=restricted_category(ANNA))).ok
    assert approve_all(harness) == set()
    assert harness.submit("admin-a", *(hold(str(it)) for it in range(care.ACTIVE_HOLDS_MAX))).ok


@pytest.mark.parametrize(
    ("sender", "status"),
    [
        ("anna", "withdrawn"),
        ("admin-a", "declined"),
        ("auditor-r", "declined"),
        *((each, "requested") for each in ("admin-b", "doctor-a", "gateway-a", "guardian-a")),
    ],
)
def test_who_ends_a_request_that_retention_prevents(
    harness: Harness, sender: str, status: str
) -> None:
    harness.set_parameters(retention_ms=DAY_MS)
    assert harness.submit("anna", erasure()).ok
    assert approve_all(harness) == {"erasure.retention_unmet"}
    is_ended = harness.submit(sender, care.ErasureCancel(CASE, None)).ok
    assert dict(ERASURE.scan(harness.state))[CASE].status == status
    assert any(care.ERASURE_OPEN.scan(harness.state)) != is_ended
    harness.pass_time(DAY_MS)
    assert harness.submit("admin-a", ErasureApprove(CASE)).ok != is_ended
    assert harness.submit("anna", care.ErasureCancel(CASE, None)).code == "erasure.not_pending"


@pytest.mark.parametrize(
    ("sender", "action", "code"),
    [
        ("admin-b", care.ErasureCancel(CASE, None), "erasure.not_party"),
        ("anna", care.ErasureCancel(CASE, digest("note")), "erasure.not_party"),
        ("doctor-b", erasure(patient="twin"), "erasure.not_requester"),
        ("auditor-a", erasure(patient="twin"), "erasure.not_requester"),
        ("admin-a", ErasureRequest(OWN, None, ()), "erasure.not_own_records"),
        ("admin-b", ErasureRequest(OWN, None, (OWN,)), "erasure.not_own_records"),
        ("doctor-a", ErasureRequest(OWN, None, (OWN,)), "erasure.not_own_records"),
    ],
)
def test_who_cannot_request_or_cancel(
    harness: Harness, sender: str, action: ErasureRequest | care.ErasureCancel, code: str
) -> None:
    assert harness.submit("anna", erasure()).ok
    assert harness.submit("gateway-a", opening(HOSPITAL_A, IMAGING), put(OWN, "ward", IMAGING)).ok
    assert harness.submit(sender, action).code == code


def test_erased_card_can_ask_again_for_the_rest(harness: Harness) -> None:
    link(harness)
    assert harness.submit("anna", erasure()).ok
    approve_all(harness, "admin-a")
    ((part, _),) = ERASURE.scan(harness.state, person("guest"))
    assert harness.submit("anna", care.ErasureCancel(part, None)).ok
    assert harness.submit("anna", erasure("again")).ok
    assert approve_all(harness, "admin-b") == set()
    assert erased(harness) == {*IDS, *RESTRICTED}


def test_delayed_request_cannot_reopen_an_erased_patient(harness: Harness) -> None:
    assert harness.submit("anna", erasure()).ok
    assert harness.submit("admin-a", hold(), HoldLift(case_of("anna", "hold"))).ok
    assert harness.submit("gateway-a", put(record_of("anna", "later"), "later")).ok
    assert harness.submit("anna", erasure("again")).ok
    assert harness.submit("admin-a", ErasureApprove(case_of("anna", "again"))).ok
    assert approve_all(harness) == {"scope.erased"}


@pytest.mark.parametrize("requester", ["doctor-a", "admin-a"])
def test_two_people_erase_a_patient_without_keys(harness: Harness, requester: str) -> None:
    asked = erasure(patient="twin")
    for other in ("doctor-b", "admin-r", "auditor-a", "gateway-a"):
        assert not harness.submit(other, asked).ok
    assert harness.submit(requester, asked).code == "ok"
    for other in ("admin-a", "admin-r"):
        assert approve_all(harness, other) == {"erasure.not_approver"}
    assert approve_all(harness, "auditor-a") == set()
    assert erased(harness) == {"twin", "twin restricted"}


def test_staffs_request_reaches_a_feeds_merge_only_once_it_is_confirmed(harness: Harness) -> None:
    assert harness.submit("gateway-a", registration("other"), merger("twin", "other", None)).ok
    assert harness.submit("doctor-a", erasure(patient="other")).ok
    assert approve_all(harness) == {"erasure.link_unsettled"}
    assert erased(harness) == set()


@pytest.mark.parametrize(
    ("sender", "patient", "how"),
    [("doctor-a", "twin", "keys"), ("doctor-a", "twin", "link"), ("doctor-b", "guest", "link")],
)
def test_staff_never_erase_around_a_person_with_keys(
    harness: Harness, sender: str, patient: str, how: str
) -> None:
    assert harness.submit(sender, erasure(patient=patient)).code == "ok"
    if how == "keys":
        assert harness.give_keys("doctor-a", first_keys("twin"), "twin").ok
    else:
        link(harness)
    assert approve_all(harness) == {"erasure.void"}
    assert harness.submit(sender, erasure("again", patient)).code == "erasure.patient_has_keys"


@pytest.mark.parametrize(
    ("sender", "category", "is_held", "expected"),
    [
        ("anna", GENERAL, False, {"anna", "merged", "joined"}),
        ("anna", GENERAL, True, {"joined"}),
        ("carol", GENERAL, False, {"anna", "merged", "joined"}),
        ("anna", IMAGING, False, {"merged", "joined"}),
    ],
)
def test_general_category_is_erased_and_held_under_every_id(
    harness: Harness, sender: str, category: bytes, expected: set[str], *, is_held: bool
) -> None:
    links = (("merged", "gateway-a", merger), ("joined", "gateway-b", join_proposal))
    for name, gateway, proposal in links:
        registered = PatientRegister(person(name), IMAGING, digest(f"seals {name}"))
        assert harness.submit(gateway, registered, put(record_of(name, "x"), name, IMAGING)).ok
        assert harness.approved(gateway, proposal(name, "anna"), "anna").ok
    harness.pass_time(WAIT_MS)
    limited = appointment("carol", "erasure", categories=[GENERAL], new=True)
    assert harness.submit("anna", limited, approvals=[("carol", key("carol"))]).ok
    if is_held:
        assert harness.submit("admin-a", hold("hold", "merged", IMAGING)).ok
    assert harness.submit(sender, erasure(category=category)).ok
    approve_all(harness)
    assert erased(harness, "merged", "joined") == expected


def test_recovery_voids_what_the_lost_keys_requested(harness: Harness) -> None:
    assert harness.submit("anna", erasure()).ok
    assert harness.give_keys("doctor-a", recovery("anna", "anna"), "anna").ok
    assert approve_all(harness) == {"erasure.void"}
    assert harness.submit("anna", erasure("again")).ok
    assert harness.submit("admin-a", ErasureApprove(case_of("anna", "again"))).ok


def test_new_keys_do_not_revive_what_withdrawn_keys_requested(harness: Harness) -> None:
    first = first_keys("twin")
    assert harness.give_keys("doctor-a", first, "twin").ok
    assert harness.submit("twin", erasure(patient="twin", record=record_of("twin", "x"))).ok
    for each in ("auditor-a", "doctor-a"):
        assert harness.submit(each, IdentityCancel(first.change)).ok
    second = replace(first, change=new_change("twin", "again"))
    assert harness.give_keys("doctor-a", second, "twin").ok
    assert approve_all(harness) == {"erasure.void"}
