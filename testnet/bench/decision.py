"""Measures one access decision for a patient with 10,000 consents.

This is the worst case that the rules allow: both the clinician and their hospital have the maximum
number of active, matching consents. State entries are read from LevelDB and decoded, not taken from
a cache.
"""

import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from chain.keys import ED25519, ENCRYPTION_KEY_BYTES, ENCRYPTION_SUITE, EncryptionKey
from ledger.access.decision import Actor, Target, decide
from ledger.ids import new_consent_id, organization_owner
from ledger.schema.consent import (
    ACTIVE_CONSENTS,
    ACTIVE_CONSENTS_MAX,
    CONSENT,
    ConsentEntry,
    ConsentsEntry,
)
from ledger.schema.identity import PRINCIPAL, PrincipalEntry, ValidKey
from ledger.state import DecodedState
from storage.leveldb import LevelKeyValues
from storage.protocols import KeyValueReader

CONSENTS_ALL: Final = 10_000
ROUNDS: Final = 200
_START_MS: Final = 1_700_000_000_000
_PATIENT, _CATEGORY, _READER = b"p" * 16, b"c" * 16, b"r" * 16
_HOSPITAL: Final = "hospital-b"


class _State:
    def __init__(self, reader: KeyValueReader) -> None:
        self._reader = reader

    def get(self, key: bytes) -> bytes | None:
        return self._reader.get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._reader.scan(prefix, after)


def decision_ms() -> float:
    """Returns the median time to decide whether a clinician may read a record. Blocking."""
    actor = Actor(_READER, _HOSPITAL)
    target = Target(_PATIENT, _CATEGORY, organization_owner("hospital-a"), None, None)
    times: list[float] = []
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        store = LevelKeyValues.create(Path(folder) / "data")
        try:
            store.write_batch(_entries().items(), sync=False)
            with store.snapshot() as reader:
                for _ in range(ROUNDS):
                    view = DecodedState(_State(reader))
                    started = time.perf_counter()
                    decision = decide(view, actor, target, "TREAT", _START_MS + 1)
                    times.append((time.perf_counter() - started) * 1_000)
                    assert decision.permit, "the benchmark's consents must permit the access"
        finally:
            store.close()
    return statistics.median(times)


def _entries() -> dict[bytes, bytes]:
    active = ACTIVE_CONSENTS_MAX
    reader = PrincipalEntry(
        _HOSPITAL,
        "clinician",
        (ValidKey(ED25519 + b"k" * 32, None),),
        EncryptionKey(ENCRYPTION_SUITE, b"e" * ENCRYPTION_KEY_BYTES),
    )
    entries = {PRINCIPAL.key(_READER): PRINCIPAL.encode(reader)}
    entries |= _consents(_READER, active) | _consents(organization_owner(_HOSPITAL), active)
    for number in range((CONSENTS_ALL - 2 * active) // active + 1):
        entries |= _consents(number.to_bytes(16, "little"), active)
    return entries


def _consents(grantee: bytes, number: int) -> dict[bytes, bytes]:
    """Returns state entries for `number` active treatment consents for `grantee`."""
    ids = tuple(
        new_consent_id(_PATIENT, grantee, index.to_bytes(16, "big")) for index in range(number)
    )
    entry = ConsentEntry(
        "permit",
        ("TREAT",),
        (_CATEGORY,),
        None,
        _START_MS,
        None,
        _PATIENT,
        _START_MS,
        None,
        None,
    )
    entries = {CONSENT.key(consent_id): CONSENT.encode(entry) for consent_id in ids}
    entries[ACTIVE_CONSENTS.key(_PATIENT, grantee)] = ACTIVE_CONSENTS.encode(ConsentsEntry(ids))
    return entries
