"""Reads and decrypts records, logging on the chain each read of another person's record.

The access is authorized, then committed, and only then is the record decrypted. The author's node
grants the key to the reader's organization once the access is committed. Clinicians' wallets do not
have their organization's key, so they read through its gateway.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cli.output import print_progress
from cli.session import Session
from client import endpoints
from client.builder import AccessClaim
from client.errors import ApiError, NotARecipient
from client.models.patients import ExplainedDecision, ListedRecord
from client.reading import RecordReader, category_name
from client.transport import DOWNLOAD_BYTES_MAX
from ledger.access.decision import Considered
from ledger.ids import owner_of
from ledger.schema.fields import Purpose
from node.operator.errors import (
    InvalidArgument,
    KeyGrantTimeout,
    OperatorError,
    RecordDenied,
    WrongGateway,
)

POLL_S: Final = 0.05
POLL_S_MAX: Final = 0.5
KEY_GRANT_S: Final = 30.0
"""The default time to wait for a key grant."""
DENIED: Final = "access.denied"


@dataclass(frozen=True, slots=True)
class Claim:
    """The details of a request to read a record: who reads (`actor`), their purpose of use, and how
    many seconds to wait for the record's author to grant the key."""

    actor: bytes
    purpose: Purpose
    wait_s: float


async def open_record(
    session: Session,
    record: bytes,
    version: int | None,
    claim: Claim,
    bytes_max: int = DOWNLOAD_BYTES_MAX,
) -> bytes:
    """Returns the content of `record` at `version`, or at its current version if that is None.

    `claim` says who is reading, for what purpose, and how long to wait for a key grant. Raises if
    access is denied (`RecordDenied`), a clinician uses a node without their gateway
    (`WrongGateway`), no key arrives in time (`KeyGrantTimeout`), or the record cannot be fetched or
    decrypted. A record above `bytes_max` raises `InvalidMessage`.
    """
    if session.wallet.kind == "clinician":
        return await _read_by_gateway(session, record, version, claim, bytes_max)
    reader = session.reader()
    listed = await reader.listed(record, version)
    if not await _is_logged(session, listed):
        return (await reader.open_listed(listed, bytes_max)).content
    found = await session.api.get(
        endpoints.RECORD_DECISION, record, actor=claim.actor, purpose=claim.purpose
    )
    if not found.permit:
        raise _denied(record, found.explanation, found.considered)
    await _log(session, record, claim, found)
    await _await_key(reader, listed, claim.wait_s)
    return (await reader.open_listed(listed, bytes_max)).content


async def _read_by_gateway(
    session: Session, record: bytes, version: int | None, claim: Claim, bytes_max: int
) -> bytes:
    if claim.actor != session.wallet.principal:
        raise InvalidArgument(
            "a clinician cannot read on behalf of someone else",
            fix="omit --actor, or use that person's wallet",
        )
    try:
        content = await session.api.content(record, version, claim.purpose, bytes_max)
    except ApiError as error:
        if error.code.startswith(DENIED):
            raise _denied(record, error.cause, origin=error) from None
        if error.code == "key.not_granted":
            raise KeyGrantTimeout(error.cause, origin=error) from None
        if error.code in {"auth.scope", "http.no_such_path"}:
            raise WrongGateway(origin=error) from None
        raise
    print_progress(f"The access was logged by the gateway of {session.wallet.organization}.")
    return content


async def _is_logged(session: Session, listed: ListedRecord) -> bool:
    """Returns whether reading a record (`listed`) must be logged: true if it has content and
    belongs to a patient other than the reader.

    Even the author's reads are logged, because the patient may have denied the author access.
    """
    if listed.entry.content is None or owner_of(listed.id) == session.wallet.principal:
        return False
    return owner_of(listed.id) not in await session.names()


def _denied(
    record: bytes,
    explanation: str,
    considered: Sequence[Considered] = (),
    origin: ApiError | None = None,
) -> OperatorError:
    against = [each.consent.hex() for each in considered if each.effect == "deny"]
    named = f" Denied by consent {', '.join(against)}." if against else ""
    return RecordDenied(
        f"key.not_sealed_to_us: {explanation}{named}",
        why="anyone other than the patient and the author needs a consent or emergency access",
        fix=(
            f"see medlock consent explain {record.hex()}, or ask the patient with medlock "
            "access request"
        ),
        origin=origin,
    )


async def _log(session: Session, record: bytes, claim: Claim, found: ExplainedDecision) -> None:
    assert found.basis is not None, "a decision that permits access must have a basis"
    builder = session.builder()
    builder.log_access(
        AccessClaim(
            owner_of(record),
            claim.actor,
            claim.purpose,
            found.basis,
            found.cited,
            records=(record,),
        )
    )
    done = await session.commit(builder)
    print_progress(f"The access was logged at height {done.height}. {found.explanation}")


async def _await_key(reader: RecordReader, listed: ListedRecord, wait_s: float) -> None:
    """Waits until `reader` has been granted the category key for a record (`listed`)."""
    content = listed.entry.content
    assert content is not None, "a retracted version has no content to open"
    name = category_name(listed.id, listed.entry, content)
    deadline_s = time.monotonic() + wait_s
    pause_s = POLL_S
    while True:
        try:
            await reader.category_key(name)
        except NotARecipient:
            if time.monotonic() + pause_s > deadline_s:
                raise KeyGrantTimeout(
                    f"the record's author, {listed.entry.organization or 'the patient'}, did "
                    f"not grant the key within {wait_s:g} s"
                ) from None
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S_MAX)
        else:
            return
