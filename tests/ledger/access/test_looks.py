"""The rule for what counts as one look."""

import pytest
from msgspec.structs import replace

from ledger.access.looks import EXAMINED_MAX, PAUSE_MS, earlier_in_look
from ledger.ids import access_id
from ledger.schema.consent import ACCESS, AccessEntry
from ledger.schema.fields import Deferred
from tests.ledger.harness import DictState

ANNA, BEN, DOCTOR, NURSE = (bytes([number]) * 16 for number in range(1, 5))
START_MS = 1_800_000_000_000
READ = AccessEntry(DOCTOR, "hospital-a", DOCTOR, (), (), "TREAT", "author", None, None)


def read(after_ms, patient=ANNA, **changes):
    return patient, START_MS + after_ms, replace(READ, **changes)


def in_outage(after_ms):
    return read(100 * PAUSE_MS, deferred=Deferred(START_MS + after_ms, bytes(32), bytes(32)))


def looks(reads, from_ms=0):
    logged = {
        access_id(patient + number.to_bytes(16), at_ms): entry
        for number, (patient, at_ms, entry) in enumerate(reads)
    }
    state = DictState({ACCESS.key(key): ACCESS.encode(entry) for key, entry in logged.items()})
    listed = [
        row for row, (_, at_ms, _) in zip(logged.items(), reads, strict=True) if at_ms >= from_ms
    ]
    return sum(not any(earlier_in_look(state, *row, from_ms)) for row in listed)


CASES = {
    "one block": ([read(0), read(0), read(0)], 1),
    "two grounds": ([read(0), read(900, basis="consent")], 1),
    "short pauses": ([read(step * (PAUSE_MS - 1)) for step in range(4)], 1),
    "a full pause": ([read(0), read(PAUSE_MS)], 2),
    "two readers in turn": ([read(0), read(1, actor=NURSE), read(2), read(3, actor=NURSE)], 2),
    "two users of a service": ([read(0, user=NURSE), read(1, user=DOCTOR)], 2),
    "two purposes": ([read(0), read(1, purpose="ETREAT")], 2),
    "two patients": ([read(0), read(1, BEN), read(2)], 2),
    "found and then read": ([read(0, basis="discovery"), read(1)], 2),
    "logged together after an outage": ([in_outage(0), in_outage(1), in_outage(9 * PAUSE_MS)], 2),
    "a very long look": ([read(step) for step in range(2 * EXAMINED_MAX)], 1),
}


@pytest.mark.parametrize("case", CASES)
def test_looks_are_counted(case):
    reads, expected = CASES[case]
    assert looks(reads) == expected


def test_a_look_counts_in_each_period_that_it_touches():
    assert looks([read(0), read(10), read(20)], START_MS + 10) == 1
