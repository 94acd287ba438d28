"""The format of a node's local log: reads that happen first and are committed to the chain later.

Each line's hash covers the previous one, so the ledger detects a changed, omitted or inserted line.
Only the gateway can check the hashes of repeated reads, because one action stands for several.
"""

from hashlib import sha256
from typing import Final

from chain.block import ZERO_HASH
from chain.codec import Codec, Record
from chain.types import CategoryId, Hash, Milliseconds, PrincipalId, RecordId
from ledger.schema.consent import AccessLog, LocalLogEntry
from ledger.schema.fields import AccessId, BasisKind, CaseId, Cited, Deferred, Purpose

EMPTY: Final = LocalLogEntry(ZERO_HASH, 0)
"""The state of an organization's local access log before its first line."""


class LocalAccess(Record, frozen=True):
    """A read in a node's local log: the fields of its `access.log` action and the node's time.

    The encoding is hashed, so a new field needs a default, which is not encoded. Otherwise, it
    would invalidate the logs that nodes have on disk.
    """

    previous: Hash
    accessed_ms: Milliseconds
    access: CaseId
    actor: PrincipalId
    category: CategoryId | None
    author: PrincipalId | None
    records: tuple[RecordId, ...]
    purpose: Purpose
    basis: BasisKind
    cited: Cited | None
    repeats: AccessId | None
    user: PrincipalId | None = None


LOCAL_ACCESS: Final = Codec[LocalAccess](LocalAccess, name="local_access", bytes_max=16_384)


def local_access(action: AccessLog, deferred: Deferred) -> LocalAccess:
    """Builds the line that a node's local log stores for the read `action`. `deferred` supplies the
    time of the read and the previous line's hash."""
    return LocalAccess(
        deferred.previous,
        deferred.accessed_ms,
        action.access,
        action.actor,
        action.category,
        action.author,
        action.records,
        action.purpose,
        action.basis,
        action.cited,
        deferred.repeats,
        action.user,
    )


def next_head(action: AccessLog, deferred: Deferred) -> bytes:
    """Returns the hash of a node's local log after the read `action` is appended to it. `deferred`
    supplies the time of the read and the log's previous hash."""
    return sha256(LOCAL_ACCESS.encode(local_access(action, deferred))).digest()


def log_name(organization: bytes, replica: int) -> bytes:
    """Returns the name under which the state has the head of a node's local log."""
    return organization + bytes([replica]) if replica else organization
