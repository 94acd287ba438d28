"""A logged access, as a node lists it."""

from dataclasses import dataclass
from typing import Any

from chain.codec import Record
from chain.types import Hash, PrincipalKind
from client.responses import parsed, part, shaped
from client.wire import from_hex
from ledger.schema.consent import AccessEntry, DisputeEntry


class Reader(Record, frozen=True):
    """Who has read: a person, or software (`service`), and the name of their organization.

    `name` is a note with the reader's own name, sealed to the patient; None if nobody has told it.
    """

    kind: PrincipalKind
    organization: str | None
    name: Hash | None


@dataclass(frozen=True, slots=True)
class ListedAccess:
    """`dispute` is None unless the patient disputes it."""

    id: bytes
    reader: Reader
    entry: AccessEntry
    dispute: DisputeEntry | None


def listed_access(document: Any) -> ListedAccess:
    """An item of a listing of accesses."""
    raw = part(document, "dispute")
    return ListedAccess(
        parsed(lambda: from_hex(part(document, "id"), 40, "id")),
        shaped(Reader, part(document, "reader"), "reader"),
        shaped(AccessEntry, part(document, "access"), "access"),
        None if raw is None else shaped(DisputeEntry, raw, "dispute"),
    )
