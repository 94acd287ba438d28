"""The steps of reading another person's record, which is logged on the chain.

The access is authorized, then committed, and only then is the record decrypted. The author's node
grants the key to the reader's organization once the access is committed. Clinicians' wallets do not
have their organization's key, so they read through its gateway.
"""

import json
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final

from client import endpoints
from client.api import Client
from client.builder import AccessClaim, TransactionBuilder
from client.displays import without_displays
from client.errors import AccessDenied, ApiError, gateway_error
from client.models.patients import ListedRecord
from ledger.ids import organization_owner, owner_of
from ledger.schema.fields import Purpose

KEY_GRANT_S: Final = 30.0
"""The default time to wait for a key grant."""


@dataclass(frozen=True, slots=True)
class Content:
    """A decrypted record. `content` is what its author stored, except for hidden displays."""

    content: bytes = field(repr=False)

    @property
    def resource(self) -> Any:
        """The content as parsed JSON. Raises `ValueError` if it is not JSON."""
        return json.loads(self.content)


async def read_by_gateway(
    api: Client, record: bytes, version: int | None, purpose: Purpose, bytes_max: int
) -> Content:
    """Reads a record through the caller's gateway, which logs the access."""
    try:
        return Content(await api.content(record, version, purpose, bytes_max))
    except ApiError as error:
        if error.code.startswith("access.denied"):
            raise AccessDenied(record, error.cause, error.code) from None
        raise gateway_error(error) from None


async def is_logged(api: Client, reader: bytes, listed: ListedRecord) -> bool:
    """Returns whether reading a record (`listed`) must be logged: true if it has content and
    belongs to a patient other than the `reader`.

    Even the author's reads are logged, because the patient may have denied the author access.
    """
    if listed.entry.content is None or owner_of(listed.id) == reader:
        return False
    return owner_of(listed.id) not in map(organization_owner, await api.organizations())


async def log_access(
    api: Client, builder: TransactionBuilder, record: bytes, actor: bytes, purpose: Purpose
) -> str:
    """Commits the log entry for a read, and returns a description of it. Raises `AccessDenied`."""
    found = await api.get(endpoints.RECORD_DECISION, record, actor=actor, purpose=purpose)
    if not found.permit or found.basis is None:
        against = [
            consent.consent.hex() for consent in found.considered if consent.effect == "deny"
        ]
        named = f" Denied by consent {', '.join(against)}." if against else ""
        raise AccessDenied(record, f"{found.explanation}{named}")
    builder.log_access(
        AccessClaim(owner_of(record), actor, purpose, found.basis, found.cited, records=(record,))
    )
    done = await api.commit(builder)
    return f"The access was logged at height {done.height}. {found.explanation}"


async def shown(api: Client, content: bytes, actor: bytes, purpose: Purpose) -> bytes:
    """Returns `content` without the displays of the patients' records that `actor` may not read.
    Not every reader can tell which of those are restricted."""
    hidden: set[bytes] = set()
    without_displays(content, hidden.add)  # This only collects the records.
    members = set(map(organization_owner, await api.organizations())) if hidden else set()
    hidden = {record for record in hidden if owner_of(record) not in members}
    for record in tuple(hidden):
        try:
            decision = await api.get(
                endpoints.RECORD_DECISION, record, actor=actor, purpose=purpose
            )
        except ApiError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
        else:
            if decision.permit:
                hidden.remove(record)
    return without_displays(content, hidden.__contains__)
