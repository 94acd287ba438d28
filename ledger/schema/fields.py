"""Field types of actions and entries: identifiers and enumerations.

The id of anything that belongs to a patient begins with the patient's id. Each patient's entries
therefore form one key range and need no index.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.peers import ReplicaNumber
from chain.types import HEX, CategoryId, Hash, Milliseconds, PrincipalId, Unsigned

CATEGORIES_MAX: Final = 16
"""The maximum number of categories in a consent, proxy appointment, access request or emergency."""
STANDING_KEYS_MAX: Final = 16
MERGED_LINES_MAX: Final = 256
ACCESSED_RECORDS_MAX: Final = 128

Version = Annotated[int, Meta(ge=1, le=2**32 - 1)]
"""A version of a record or care plan, starting at 1."""

Epoch = Annotated[int, Meta(ge=0, le=2**32 - 1)]
"""An epoch of a category key, starting at 0."""

KeyCommitment = Annotated[bytes, Meta(min_length=32, max_length=32, extra=HEX)]
"""A keyed hash (BLAKE2b) of a record's id and version, made with the key that encrypts the record.
It ensures that all readers decrypt the same content."""

Reference = Annotated[bytes, Meta(min_length=32, max_length=32, extra=HEX)]
"""A keyed hash of a record id. Only holders of the record's key can tell which record it is."""

ConsentId = Annotated[bytes, Meta(min_length=48, max_length=48, extra=HEX)]
"""A consent's id: the patient's id, the grantee's id, and 16 owner-tagged bytes."""

CaseId = Annotated[bytes, Meta(min_length=32, max_length=32, extra=HEX)]
"""The id of an access request, access, emergency, care plan, erasure or legal hold: the patient's
id, followed by 16 bytes."""

AccessId = Annotated[bytes, Meta(min_length=40, max_length=40, extra=HEX)]
"""A logged access's id: the patient's id, the block time (8 bytes) and 16 owner-tagged bytes."""

Cited = Annotated[bytes, Meta(min_length=32, max_length=48, extra=HEX)]
"""The id of the consent or emergency that an access is based on."""

ProposalId = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
"""A proposal's id: 16 owner-tagged bytes."""

ItemId = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]

Purpose = Literal["TREAT", "ETREAT", "HPAYMT", "HOPERAT", "HRESCH", "PUBHLTH", "PATRQT"]
"""HL7 v3 PurposeOfUse codes: treatment, emergency treatment, payment, operations, research, public
health, and the patient's own request."""
RESEARCH: Final[Purpose] = "HRESCH"

Effect = Literal["permit", "deny"]
BasisKind = Literal["author", "patient", "proxy", "consent", "emergency", "lookup"]
LoggedBasis = Literal[BasisKind, "discovery"]
"""The basis of a logged access. No reader can claim `discovery`: only an answer logs it."""
Permission = Literal["care", "consent", "erasure", "read"]
"""A proxy's permission: to respond to care plans, to manage consents and disputes, to request
erasures, or to read records."""

Answer = Literal["accept", "decline", "ask"]
Outcome = Literal["justified", "unjustified"]
Side = Literal["for", "against"]
"""A member's vote on a proposal."""
ProposalStatus = Literal["open", "approved", "enacted", "declined", "overtaken"]

Categories = Annotated[tuple[CategoryId, ...], Meta(max_length=CATEGORIES_MAX)]
"""A sorted list of distinct categories. Empty means all categories, unless stated otherwise."""
Purposes = Annotated[tuple[Purpose, ...], Meta(max_length=7)]
"""A sorted list of distinct purposes of use. Empty means all, except that a consent permits
research only by listing it."""


class Period(Record, frozen=True):
    """A period from `start_ms` (inclusive) to `end_ms` (exclusive)."""

    start_ms: Milliseconds
    end_ms: Milliseconds


ALWAYS: Final = Period(0, 2**53 - 1)


class Mandate(Record, frozen=True):
    """The appointment under which a proxy signed something: `proxy`'s appointment by `patient`
    that has this `number`."""

    patient: PrincipalId
    proxy: PrincipalId
    number: Unsigned


class StandingKey(Record, frozen=True):
    """A category key that the patient seals to the grantee's organization as part of a consent."""

    category: CategoryId
    author: PrincipalId
    epoch: Epoch
    sealed: Hash


class Deferred(Record, frozen=True):
    """Marks an access that a node wrote to its local log first and committed later, because the
    network had no quorum or because the access `repeats` one that is on the chain.

    `previous` and `head` are the local log's hashes before and after this access. `accessed_ms` is
    the time of the read by the node's own clock. One access can stand for several repeated reads:
    `lines` is then the number of reads, and `accessed_ms` is the time of the first. Each
    `replica` of a member has its own log.
    """

    accessed_ms: Milliseconds
    previous: Hash
    head: Hash
    repeats: AccessId | None = None
    lines: Annotated[int, Meta(ge=1, le=MERGED_LINES_MAX)] = 1
    replica: ReplicaNumber = 0
