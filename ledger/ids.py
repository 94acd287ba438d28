"""Builds and parses identifiers. Callers supply randomness, since this package has none.

Category ids are random, because a label such as "HIV" on the chain would itself be a breach. Only
the emergency summary and the restricted category have derived ids, because rules must recognize
them and no one may designate another category in their place. All security labels share the
restricted category, so the chain does not show which one applies.
"""

from collections.abc import Iterable
from functools import lru_cache
from hashlib import sha256
from itertools import takewhile
from typing import Final

from chain.genesis import MEMBERS_MAX
from chain.ownership import TAG_BYTES, owned

OWNER_BYTES: Final = 16
RANDOM_BYTES: Final = 16
RECORD_TAG_BYTES: Final = 3
"""The length of a record id's owner tag. It can be short because an attacker cannot try many
authors: members are admitted by vote, and patients write only about themselves."""
HAS_SENDER: Final = 0x80
"""The bit after a record id's owner tag. It is set if the id also has its sender's tag."""
SUFFIX_BYTES: Final = 10
"""The length of a record id's suffix, a keyed hash of the resource's client-assigned id."""
TIME_BYTES: Final = 8
EVENT_CATEGORY: Final = b"events"
"""The prefix of the category ids used to encrypt EPCIS event documents."""
EMERGENCY_TYPES: Final = ("AllergyIntolerance", "MedicationRequest", "MedicationStatement")
"""The FHIR types that gateways put in the emergency summary by default."""
_ORGANIZATION: Final = b"organization"
RESTORED_SUFFIX: Final = b"restored"
"""The suffix of the id of every principal on a restore card. No other principal may use it."""
_GATEWAY: Final = b"gateway"
_DEVICE: Final = b"measuring device"
_GIAI: Final = "8004/"
_EMERGENCY_SUMMARY: Final = b"emergency summary"
_RESTRICTED: Final = b"restricted records"


@lru_cache(maxsize=MEMBERS_MAX)
def organization_owner(member: str) -> bytes:
    """Returns an organization's owner id: the 16 bytes that represent it in state keys and ids."""
    return sha256(_ORGANIZATION + member.encode("ascii")).digest()[:OWNER_BYTES]


def member_owned(name: bytes, member: str) -> bytes:
    """Returns the id `name` with the owner tag of `member`, whose administrators can enroll it."""
    return owned(name, organization_owner(member))


def gateway_owner(member: str) -> bytes:
    """Returns the owner of the ids that only a gateway of `member` can introduce. Unlike the
    gateway's principal id, it stays the same when the member is restored."""
    return organization_owner(member) + _GATEWAY


def restored_principal(genesis_hash: bytes, signing_key: bytes) -> bytes:
    """Derives the id of a principal on a restore card from its signing key and the genesis hash, so
    that the card is valid on one network only.

    No one can enroll or register such an id, so an attacker cannot block a restore by taking it.
    """
    digest = sha256(genesis_hash + signing_key).digest()
    return digest[: OWNER_BYTES - len(RESTORED_SUFFIX)] + RESTORED_SUFFIX


def new_record_id(owner: bytes, random: bytes, author: bytes, sender: bytes | None = None) -> bytes:
    """Returns a new id for a record that `author` writes about `owner`. Each of them is a patient's
    id or an organization's owner id.

    `random` must be 16 unpredictable bytes, so that ids reveal nothing about the content. Only the
    principal `sender` can introduce the id. Without one, the id keeps the suffix of `random`, and
    only the author's gateway or the patient who is the author can introduce it.
    """
    assert len(owner) == OWNER_BYTES
    assert len(random) == RANDOM_BYTES
    chosen = bytearray(random)
    if sender is None:
        chosen[RECORD_TAG_BYTES] &= ~HAS_SENDER
    else:
        chosen[RECORD_TAG_BYTES] |= HAS_SENDER
        # The tag is in the suffix, so that the sender cannot copy a client-assigned id either.
        free = chosen[RECORD_TAG_BYTES:-TAG_BYTES]
        chosen[-TAG_BYTES:] = sha256(sender + free).digest()[:TAG_BYTES]
    return owned(owner + chosen, author, RECORD_TAG_BYTES)


def owner_of(record: bytes) -> bytes:
    """Returns the id of the patient or organization that owns `record`. It also works for the ids
    of consents, accesses, emergencies and erasures, which begin with their owner's id too."""
    return record[:OWNER_BYTES]


def emergency_summary(patient: bytes) -> bytes:
    """Returns the category of a patient's emergency summary. Its id is derived instead of random,
    because the rules must recognize it."""
    return sha256(_EMERGENCY_SUMMARY + patient).digest()[:OWNER_BYTES]


def restricted_category(patient: bytes) -> bytes:
    """Returns the category of a patient's records that have a restricting security label."""
    return sha256(_RESTRICTED + patient).digest()[:OWNER_BYTES]


def derived_categories(patient: bytes) -> dict[str, bytes]:
    """Returns the ids of a patient's built-in categories, such as `emergency-summary`, by name."""
    return {
        "emergency-summary": emergency_summary(patient),
        "restricted": restricted_category(patient),
    }


def are_built_in(categories: tuple[bytes, ...], patient: bytes) -> bool:
    """Returns True if all `categories` of `patient` have ids that derive from the patient's."""
    return set(categories) <= set(derived_categories(patient).values())


def new_case_id(patient: bytes, random: bytes, sender: bytes) -> bytes:
    """Returns the id of a new access request, access, emergency, care plan, erasure or legal hold.
    `random` must be 16 unpredictable bytes. Only `sender` can introduce the id."""
    return owned(patient + random, sender)


def new_consent_id(patient: bytes, grantee: bytes, random: bytes) -> bytes:
    """Returns a new consent id, which still needs its sender's owner tag. `grantee` is a
    clinician's or app's id, or a member's owner id."""
    assert len(grantee) == OWNER_BYTES
    return patient + grantee + random


def grantee_of(consent: bytes) -> bytes:
    """Extracts the grantee's id from the consent id `consent`."""
    return consent[OWNER_BYTES : 2 * OWNER_BYTES]


def access_id(access: bytes, logged_ms: int) -> bytes:
    """Returns the id of an access log entry, made by inserting the block time `logged_ms` into
    `access`, the id that the reader chose."""
    # Big-endian, so that a patient's accesses are sorted by time.
    return b"".join(
        (access[:OWNER_BYTES], logged_ms.to_bytes(TIME_BYTES, "big"), access[OWNER_BYTES:])
    )


def logged_ms(access: bytes) -> int:
    """Extracts the block time (UTC milliseconds) from the id of an access log entry."""
    return int.from_bytes(access[OWNER_BYTES : OWNER_BYTES + TIME_BYTES], "big")


def event_category(parties: Iterable[bytes] = ()) -> bytes:
    """Returns the category id for EPCIS events that only the organizations `parties` may read.

    If `parties` is empty, all members may read them. The id need not hide the parties, because the
    sealed keys name them anyway. Its prefix distinguishes it from record categories.
    """
    named = b"".join(sorted(set(parties)))
    digest = sha256(EVENT_CATEGORY + named).digest()
    return EVENT_CATEGORY + digest[: OWNER_BYTES - len(EVENT_CATEGORY)]


def event_record(organization: bytes, event: bytes) -> bytes:
    """Returns the record id of the event document that `organization` captured under the ledger key
    `event`. The document's ciphertext is tied to this id."""
    return organization + event[:RANDOM_BYTES]


def intake_record(organization: bytes, digest: bytes, sender: bytes) -> bytes:
    """Returns the record id under which `sender` stores a shipment file that `organization` got
    from outside the consortium. `digest` is a keyed hash of the file."""
    return new_record_id(organization, digest[:RANDOM_BYTES], organization, sender)


def device_name(asset: str) -> bytes:
    """Returns the name by which events refer to the measuring device with the identifier `asset`.

    In place of an owner tag, the name has up to 12 leading digits of the GIAI, which include its
    GS1 company prefix.
    """
    digits = "".join(takewhile(str.isdigit, asset.removeprefix(_GIAI)[: 2 * TAG_BYTES]))
    digest = sha256(_DEVICE + asset.encode("ascii")).digest()
    return bytes.fromhex(digits.ljust(2 * TAG_BYTES, "f")) + digest[TAG_BYTES:OWNER_BYTES]


def asset_digits(name: bytes) -> str:
    """Extracts the leading digits of the GIAI from a `device_name`, padded with `f`."""
    return name[:TAG_BYTES].hex()


def device_of(asset: str, member: str) -> bytes:
    """Returns the principal id under which `member` enrolls the measuring device `asset`."""
    return member_owned(device_name(asset), member)
