"""The record index of a synthetic hospital, in a gateway's database.

Indexing, searches and access decisions use the production code. Only the chain is replaced, by the
few state entries that indexing and searches read.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from datetime import UTC, date, timedelta, tzinfo
from hashlib import sha256
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Final, cast

from chain.exact_json import Number, Value
from chain.genesis import Parameters
from chain.keys import ED25519, ENCRYPTION_KEY_BYTES, ENCRYPTION_SUITE, EncryptionKey
from gateway.core.chain import Chain
from gateway.database.engines import open_database
from gateway.index.record_index import IndexItem, RecordIndex
from gateway.keys.keyring import Keyring
from gateway.keys.vault import Vault
from gateway.records.permissions import Requester
from ledger.ids import new_consent_id, organization_owner
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry, ConsentsEntry
from ledger.schema.identity import PARAMETERS, PRINCIPAL, PrincipalEntry, ValidKey
from ledger.schema.record import RECORD, RecordContent, RecordEntry
from ledger.state import DecodedState

PATIENT_RESOURCES: Final = 68
READER: Final = Requester(b"r" * 16, "TREAT")
NOW_MS: Final = 1_800_000_000_000
LOINC: Final = "http://loinc.org"
NUMBERS: Final = "urn:example:mrn"
_START_MS: Final = 1_700_000_000_000
OURS, _THEIRS = "hospital-a", "hospital-b"
CATEGORY: Final = b"c" * 16
_ENCOUNTERS: Final = 8
_FINDINGS: Final = ("Observation",) * 37 + ("Condition", "Procedure") * 11
_CODES: Final = 13


def pseudonym(number: int) -> bytes:
    return sha256(b"patient %d" % number).digest()[:16]


def written_ms(number: int) -> int:
    """Returns the time at which the records of patient `number` were written."""
    return _START_MS + 1_000 * number


def records_of(number: int, count: int = PATIENT_RESOURCES) -> list[IndexItem]:
    """Returns the first `count` records of synthetic patient `number`. Every tenth patient's
    records are written by another hospital."""
    random, owner = Random(number), pseudonym(number)  # noqa: S311 - the same data in each run
    records = [owner + random.randbytes(16) for _ in range(PATIENT_RESOURCES)]
    resources = _resources(number, records, random)
    author = organization_owner(_THEIRS if number % 10 == 9 else OURS)
    return [
        IndexItem(record, 1, CATEGORY, author, written_ms(number), resource)
        for record, resource in zip(records[:count], resources, strict=False)
    ]


def _resources(number: int, records: list[bytes], random: Random) -> Iterator[dict[str, Value]]:
    def day(from_year: int) -> str:
        return str(date(from_year, 1, 1) + timedelta(random.randrange(8_000)))

    def coded(system: str) -> Value:
        code = random.randrange(_CODES)
        return {"coding": [{"system": system, "code": f"{code}-0", "display": f"Finding {code}"}]}

    yield {
        "resourceType": "Patient",
        "identifier": [{"system": NUMBERS, "value": str(number)}],
        "name": [{"family": f"Family{number % 600:03}son", "given": [f"Given{number % 97}"]}],
        "gender": random.choice(("female", "male")),
        "birthDate": day(1960),
        "address": [{"line": [f"{number} Main Street"], "city": f"Town {number % 50}"}],
    }
    subject: Value = {"reference": f"Patient/{records[0].hex()}"}
    days = [day(2000) for _ in range(_ENCOUNTERS)]
    for date_text in days:
        yield {
            "resourceType": "Encounter",
            "status": "finished",
            "type": [coded("http://snomed.info/sct")],
            "subject": subject,
            "period": {"start": f"{date_text}T08:00:00Z", "end": f"{date_text}T10:00:00Z"},
        }
    for resource_type in _FINDINGS:
        visit = random.randrange(_ENCOUNTERS)
        at = f"{days[visit]}T09:00:00Z"
        finding: dict[str, Value] = {
            "resourceType": resource_type,
            "code": coded(LOINC),
            "subject": subject,
            "encounter": {"reference": f"Encounter/{records[1 + visit].hex()}"},
        }
        if resource_type == "Observation":
            value: Value = {"value": Number(f"{random.uniform(1, 200):.1f}"), "unit": "mg"}
            yield finding | {"status": "final", "effectiveDateTime": at, "valueQuantity": value}
        elif resource_type == "Procedure":
            yield finding | {"status": "completed", "performedDateTime": at}
        else:
            yield finding | {"onsetDateTime": at}


class _State(dict[bytes, bytes]):
    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        keys = sorted(key for key in self if key.startswith(prefix) and key > after)
        return ((key, self[key]) for key in keys)


class Hospital:
    """A synthetic hospital's record index, stored in `folder`. The hospital wrote 90% of the
    records, and another one the rest. The service `READER` may see all of the hospital's own
    records, and half of the others."""

    def __init__(
        self,
        folder: Path,
        member: str = OURS,
        secret: bytes = b"k" * 32,
        zone: tzinfo = UTC,
        url: str | None = None,
    ) -> None:
        """`member`, `secret` and `zone` open the index of a real node that is stopped. With a
        `url`, the index is in that PostgreSQL database."""
        key = EncryptionKey(ENCRYPTION_SUITE, b"e" * ENCRYPTION_KEY_BYTES)
        reader = PrincipalEntry(
            OURS, "service", (ValidKey(ED25519 + b"k" * 32, None),), key, gateway=True
        )
        self._staff = {PRINCIPAL.key(READER.principal): PRINCIPAL.encode(reader)}
        self._staff[PARAMETERS.key()] = PARAMETERS.encode(Parameters(rules_version=3))
        self._state = _State(self._staff)
        without_chain = SimpleNamespace(
            member=member,
            owner=organization_owner(member),
            snapshot=lambda: nullcontext(self.state()),
            tip=lambda: SimpleNamespace(height=0, timestamp_ms=NOW_MS),
            next_block_ms=lambda: NOW_MS,
        )
        chain = cast("Chain", without_chain)
        self._vault = Vault(open_database(folder, secret, url), chain.owner)
        self.record_index = RecordIndex(chain, self._vault, Keyring(chain, self._vault), zone)

    def state(self) -> DecodedState:
        return DecodedState(self._state)

    def admit(
        self, numbers: Iterable[int], chart_of: Callable[[int], list[IndexItem]] = records_of
    ) -> None:
        """Generates and indexes the records of the synthetic patients with these `numbers`."""
        self._state = _State(self._staff)
        items: list[IndexItem] = []
        content = RecordContent(CATEGORY, 0, bytes(32), bytes(32))
        for number in numbers:
            own = chart_of(number)
            author = OURS if own[0].author == organization_owner(OURS) else _THEIRS
            entry = RecordEntry(
                1,
                author,
                READER.principal,
                READER.principal,
                bytes(32),
                written_ms(number),
                content,
            )
            keys = (RECORD.key(action.record) for action in own)
            self._state.update(dict.fromkeys(keys, RECORD.encode(entry)))
            if number % 20 == 9:
                self._consent(pseudonym(number))
            items += own
        self.record_index.add(items)

    def _consent(self, patient: bytes) -> None:
        grantee = organization_owner(OURS)
        consent = new_consent_id(patient, grantee, bytes(16))
        entry = ConsentEntry("permit", ("TREAT",), (), None, 0, None, patient, 0, None, None)
        self._state[CONSENT.key(consent)] = CONSENT.encode(entry)
        active = ACTIVE_CONSENTS.encode(ConsentsEntry((consent,)))
        self._state[ACTIVE_CONSENTS.key(patient, grantee)] = active

    def close(self) -> None:
        self._vault.close()
