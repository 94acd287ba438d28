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
from client.displays import UNIDENTIFIED, without_displays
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
    if listed.entry.content is None:
        return False
    owner = owner_of(listed.id)
    if owner == reader:
        return False
    organizations = map(organization_owner, await api.organizations())
    return owner not in organizations


async def log_access(
    api: Client, builder: TransactionBuilder, record: bytes, actor: bytes, purpose: Purpose
) -> str:
    """Commits the log entry for a read, and returns a description of it. Raises `AccessDenied`."""
    decision = await api.get(endpoints.RECORD_DECISION, record, actor=actor, purpose=purpose)
    if not decision.permit or decision.basis is None:
        denials = [
            considered.consent.hex()
            for considered in decision.considered
            if considered.effect == "deny"
        ]
        explanation = decision.explanation
        if denials:
            explanation += f" Denied by consent {', '.join(denials)}."
        raise AccessDenied(record, explanation)
    patient = owner_of(record)
    claim = AccessClaim(patient, actor, purpose, decision.basis, decision.cited, records=(record,))
    builder.log_access(claim)
    done = await api.commit(builder)
    return f"The access was logged at height {done.height}. {decision.explanation}"


async def shown(api: Client, content: bytes, actor: bytes, purpose: Purpose) -> bytes:
    """Returns `content` without the displays of the patients' records that `actor` may not read.
    Not every reader can tell which of those are restricted."""
    hidden: set[bytes] = set()
    without_displays(content, hidden.add)  # This only collects the records.
    if hidden:
        # An organization's own records are not a patient's, so their displays stay.
        members = set(map(organization_owner, await api.organizations()))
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


async def without_other_persons(api: Client, content: bytes, owner: bytes) -> bytes:
    """Returns the `content` of a record of `owner` without the displays of other people's records,
    such as a mother's diagnosis in her child's chart."""
    named: set[bytes] = set()
    without_displays(content, named.add)  # This only collects the records.
    others = set(map(owner_of, named - {UNIDENTIFIED})) - {owner}
    if others:
        others -= set(map(organization_owner, await api.organizations()))
    if not others:
        return content
    try:
        identity = await api.get(endpoints.IDENTITY, owner)
    except ApiError as error:
        # A reader who may not know the person's other IDs gets none of their displays.
        if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            raise
    else:
        others -= {linked.id for linked in identity.linked}
    return without_displays(content, lambda record: owner_of(record) in others)
