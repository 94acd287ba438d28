"""Measures one access decision for a patient with 10,000 consents. This is not a test.

    .venv/bin/python -m tests.ledger.benchmark_decision

It uses the worst case that the rules allow: the maximum number of active, applicable consents for
both the clinician and the hospital, with the rest spread over other grantees. "Cold" means that
nothing is cached. Values come from LevelDB.
"""

import statistics
import tempfile
import time
from pathlib import Path

from ledger.access.decision import Actor, Target, decide
from ledger.ids import new_consent_id
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry, ConsentsEntry
from ledger.schema.policies import Policies
from ledger.state import DecodedState
from storage.leveldb import LevelKeyValues
from storage.protocols import KeyValueReader
from tests.ledger.consent_harness import ANNA, HOSPITAL_A, HOSPITAL_B
from tests.ledger.harness import GENERAL, START_MS, DictState, Harness, person

CONSENTS_ALL = 10_000
ROUNDS = 300
AT_MS = START_MS + 1_000_000
ACTIVE = Policies().active_consents_max


class LevelState(DictState):
    """The state of a `Harness`, read from LevelDB."""

    def __init__(self, entries: dict[bytes, bytes], reader: KeyValueReader) -> None:
        super().__init__(entries)
        self._reader = reader

    def get(self, key: bytes) -> bytes | None:
        return self._reader.get(key)


def consents(grantee: bytes, number: int) -> dict[bytes, bytes]:
    """Returns `number` active consents of Anna for `grantee`, each for one category."""
    ids = tuple(
        sorted(new_consent_id(ANNA, grantee, index.to_bytes(16, "big")) for index in range(number))
    )
    entry = ConsentEntry(
        "permit", ("TREAT",), (GENERAL,), None, START_MS, None, ANNA, START_MS, None, None
    )
    entries = {CONSENT.key(each): CONSENT.encode(entry) for each in ids}
    entries[ACTIVE_CONSENTS.key(ANNA, grantee)] = ACTIVE_CONSENTS.encode(ConsentsEntry(ids))
    return entries


def patient_with_consents() -> dict[bytes, bytes]:
    """Returns a state in which Anna has `CONSENTS_ALL` consents."""
    harness = Harness()
    harness.register("anna")
    entries = dict(harness.state.entries)
    entries |= consents(person("doctor-b"), ACTIVE) | consents(HOSPITAL_B, ACTIVE)
    others = (CONSENTS_ALL - 2 * ACTIVE) // ACTIVE + 1
    for number in range(others):
        entries |= consents(number.to_bytes(16, "little"), ACTIVE)
    return entries


def microseconds(state: DictState, *, cold: bool) -> list[float]:
    """Returns the duration of each of `ROUNDS` decisions."""
    actor = Actor(person("doctor-b"), "hospital-b")
    target = Target(ANNA, GENERAL, HOSPITAL_A, None, None)
    memory = DecodedState(state)
    times = []
    for _ in range(ROUNDS):
        view = DecodedState(state) if cold else memory
        start = time.perf_counter()
        decision = decide(view, actor, target, "TREAT", AT_MS)
        times.append((time.perf_counter() - start) * 1e6)
        assert decision.permit
        assert len(decision.considered) == 2 * ACTIVE
    return times


def main() -> None:
    entries = patient_with_consents()
    with tempfile.TemporaryDirectory() as folder:
        store = LevelKeyValues.create(Path(folder) / "data")
        store.write_batch(entries.items(), sync=False)
        print(f"{CONSENTS_ALL} consents of one patient, {2 * ACTIVE} of them for this reader")  # noqa: T201
        with store.snapshot() as reader:
            for name, cold in (("cold", True), ("warm", False)):
                times = sorted(microseconds(LevelState(entries, reader), cold=cold))
                median, p99 = statistics.median(times), times[len(times) * 99 // 100]
                print(f"{name}: median {median:.0f} µs, p99 {p99:.0f} µs")  # noqa: T201
        store.close()


if __name__ == "__main__":
    main()
