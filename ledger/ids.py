"""How identifiers are made. Randomness is always an argument, as this package has none."""

from collections.abc import Iterable
from functools import lru_cache
from hashlib import sha256
from typing import Final

from chain.genesis import MEMBERS_MAX

OWNER_BYTES: Final = 16
RANDOM_BYTES: Final = 16
TIME_BYTES: Final = 8
EVENT_CATEGORY: Final = b"events"
"""The beginning of the id of a category for events."""
_ORGANIZATION: Final = b"organization"
_DEVICE: Final = b"measuring device"
_EMERGENCY_SUMMARY: Final = b"emergency summary"


@lru_cache(maxsize=MEMBERS_MAX)
def organization_owner(member: str) -> bytes:
    """The owner id of an organization: 16 bytes that name it as an owner or author in keys and
    ids."""
    return sha256(_ORGANIZATION + member.encode("ascii")).digest()[:OWNER_BYTES]


def new_record_id(owner: bytes, random: bytes) -> bytes:
    """The id of a new record: `owner` is a patient's id or an `organization_owner`.

    `random` are 16 unpredictable bytes, so that ids reveal nothing about the content.
    """
    assert len(owner) == OWNER_BYTES
    assert len(random) == RANDOM_BYTES
    return owner + random


def owner_of(record: bytes) -> bytes:
    """The owner of a record, consent or case: its id begins with the owner's."""
    return record[:OWNER_BYTES]


def emergency_summary(patient: bytes) -> bytes:
    """The category of a patient's emergency summary. It is the only category whose id can be
    computed, because a rule has to recognise it; all others are random (docs/adr/0013)."""
    return sha256(_EMERGENCY_SUMMARY + patient).digest()[:OWNER_BYTES]


def new_case_id(patient: bytes, random: bytes) -> bytes:
    """The id of a new request, access, emergency, care plan, erasure or hold."""
    return new_record_id(patient, random)


def new_consent_id(patient: bytes, grantee: bytes, random: bytes) -> bytes:
    """The id of a new consent; `grantee` is a clinician's id or an `organization_owner`."""
    assert len(grantee) == OWNER_BYTES
    return patient + grantee + random


def grantee_of(consent: bytes) -> bytes:
    """The grantee of a consent: the second third of its id."""
    return consent[OWNER_BYTES : 2 * OWNER_BYTES]


def access_id(access: bytes, logged_ms: int) -> bytes:
    """The id of a committed access: that of its `access.log`, with the time of the block inside."""
    # Big-endian, so that a patient's accesses are sorted by time.
    return b"".join(
        (access[:OWNER_BYTES], logged_ms.to_bytes(TIME_BYTES, "big"), access[OWNER_BYTES:])
    )


def logged_ms(access: bytes) -> int:
    """When an access was logged (UTC milliseconds): the block time in the id from `access_id`."""
    return int.from_bytes(access[OWNER_BYTES : OWNER_BYTES + TIME_BYTES], "big")


def event_category(parties: Iterable[bytes] = ()) -> bytes:
    """The category of an organization's events: those that the whole consortium may read, or those
    for `parties` (owner ids). The id may reveal the parties, as the seals of the key name them
    anyway. Its beginning lets a wallet tell it from the categories of records."""
    named = b"".join(sorted(set(parties)))
    digest = sha256(EVENT_CATEGORY + named).digest()
    return EVENT_CATEGORY + digest[: OWNER_BYTES - len(EVENT_CATEGORY)]


def event_record(organization: bytes, event: bytes) -> bytes:
    """The record id under which an event's document is sealed."""
    return organization + event[:RANDOM_BYTES]


def device_of(asset: str) -> bytes:
    """The principal id of a measuring device, from the asset identifier (GIAI, GRAI) on it."""
    return sha256(_DEVICE + asset.encode("ascii")).digest()[:OWNER_BYTES]
