"""An erasure erases a record's files, unless a record that remains attaches them too."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from ledger.access.patient_queries import is_erasure_complete
from ledger.ids import new_record_id
from ledger.records.erasures import STEP_ENTRIES_MAX
from ledger.records.scopes import is_record_erased
from ledger.schema.care import ERASURE, ErasureApprove, ErasureRequest, HoldLift, HoldPlace
from ledger.schema.record import CategoryOpen, RecordAmend, RecordPut, RecordRetract
from ledger.state import decoded
from tests.ledger.consent_harness import ANNA, IMAGING, case_of
from tests.ledger.harness import GENERAL, Harness, digest, opening, put, record_of

FILE, LETTER, COPY, THIRD = (record_of("anna", name) for name in ("file", "letter", "copy", "3rd"))
LETTERS = b"letters".ljust(16)


def attaching(record: bytes, category: bytes = GENERAL) -> RecordPut:
    return replace(put(record, record.hex(), category), files=(FILE,))


@pytest.fixture
def harness() -> Harness:
    """Sets up a file, and a letter in another category that attaches it."""
    harness = Harness()
    harness.register("anna")
    categories = opening(ANNA, IMAGING), CategoryOpen(ANNA, LETTERS, digest("letter seals"))
    written = put(FILE, "file"), attaching(LETTER, LETTERS)
    assert harness.submit("gateway-a", *categories, *written) == OK
    return harness


def ask(harness: Harness, *records: bytes, category: bytes | None = None) -> bytes:
    case = case_of("anna", b"".join(records).hex())
    assert harness.submit("anna", ErasureRequest(case, category, tuple(sorted(records)))) == OK
    return case


def approve_all(harness: Harness) -> None:
    """Takes turns between the open parts, until all have ended or wait for a hold."""
    while True:
        waiting = [part for part, entry in ERASURE.scan(harness.state) if entry.ended_ms is None]
        results = [harness.submit("admin-a", ErasureApprove(part)) for part in waiting]
        assert {result.code for result in results} <= {OK.code, "erasure.on_hold"}
        if OK not in results:
            return


def erase(harness: Harness, *records: bytes, category: bytes | None = None) -> None:
    case = ask(harness, *records, category=category)
    approve_all(harness)
    assert is_erasure_complete(harness.state, case, ANNA)


def is_erased(harness: Harness, record: bytes) -> bool:
    return is_record_erased(decoded(harness.state), record)


def enlarge(harness: Harness) -> None:
    """Adds more records than two steps examine."""
    for batch in range(2 * STEP_ENTRIES_MAX // 32 + 1):
        names = [f"filler {batch} {number}" for number in range(32)]
        assert harness.submit("gateway-a", *(put(record_of("anna", n), n) for n in names)) == OK


@pytest.mark.parametrize("is_large", [False, True])
@pytest.mark.parametrize("by_category", [False, True])
def test_file_goes_with_the_last_record_that_attaches_it(
    harness: Harness, by_category: bool, is_large: bool
) -> None:
    assert harness.submit("gateway-a", attaching(COPY), attaching(THIRD)) == OK
    if is_large:
        enlarge(harness)
    if by_category:
        erase(harness, category=LETTERS)
    else:
        erase(harness, LETTER)
    assert (is_erased(harness, LETTER), is_erased(harness, FILE)) == (True, False)
    erase(harness, THIRD)
    assert not is_erased(harness, FILE)
    erase(harness, COPY)
    assert is_erased(harness, FILE)


@pytest.mark.parametrize("records", [(LETTER, COPY), (FILE,), (LETTER, FILE)])
def test_request_for_the_file_or_for_all_its_records_erases_it(
    harness: Harness, records: tuple[bytes, ...]
) -> None:
    assert harness.submit("gateway-a", attaching(COPY)) == OK
    erase(harness, *records)
    assert is_erased(harness, FILE)


@pytest.mark.parametrize(
    "change",
    [RecordRetract(COPY, 2), RecordAmend(COPY, 2, GENERAL, 0, digest("no file"), digest("k"))],
)
def test_earlier_version_keeps_no_file(
    harness: Harness, change: RecordRetract | RecordAmend
) -> None:
    assert harness.submit("gateway-a", attaching(COPY)) == OK
    erase(harness, LETTER)
    assert not is_erased(harness, FILE)
    assert harness.submit("gateway-a", change, attaching(THIRD)) == OK
    erase(harness, THIRD)
    assert is_erased(harness, FILE)


def test_another_author_cannot_keep_a_file(harness: Harness) -> None:
    diary = attaching(new_record_id(ANNA, bytes(16), ANNA, ANNA))
    assert harness.submit("anna", CategoryOpen(ANNA, GENERAL, digest("own seals")), diary) == OK
    erase(harness, LETTER)
    assert is_erased(harness, FILE)


def test_two_erasures_at_once_leave_no_file_behind(harness: Harness) -> None:
    assert harness.submit("gateway-a", attaching(COPY)) == OK
    enlarge(harness)
    ask(harness, LETTER)
    ask(harness, COPY)
    approve_all(harness)
    assert is_erased(harness, FILE)


def test_two_erasures_at_once_spare_the_file_of_a_third_record(harness: Harness) -> None:
    assert harness.submit("gateway-a", attaching(COPY), attaching(THIRD)) == OK
    enlarge(harness)
    ask(harness, LETTER)
    ask(harness, COPY)
    approve_all(harness)
    assert [is_erased(harness, record) for record in (LETTER, COPY, FILE)] == [True, True, False]


def test_held_record_keeps_its_file_until_the_hold_ends(harness: Harness) -> None:
    assert harness.submit("gateway-a", attaching(COPY, IMAGING)) == OK
    hold = case_of("anna", "hold")
    assert harness.submit("admin-r", HoldPlace(hold, IMAGING, None)) == OK
    ask(harness, LETTER, COPY)
    approve_all(harness)
    assert [is_erased(harness, record) for record in (LETTER, COPY, FILE)] == [True, False, False]
    assert harness.submit("admin-r", HoldLift(hold)) == OK
    approve_all(harness)
    assert is_erased(harness, FILE)
