"""Remote co-signing, in which two devices sign one transaction without sharing a private key.

The sender opens a co-signing session on a node and shows its link. The other device posts its card,
and both people compare the card's fingerprint. The sender posts a draft, the other device checks
and signs it, and the sender submits the transaction (ADR 0040). Neither trusts the node.
"""

import asyncio
import base64
import time
from collections.abc import Callable
from hashlib import sha256
from textwrap import wrap
from types import NoneType
from typing import Final, Literal, TypeAlias

from chain.codec import Record
from chain.genesis import GenesisPrincipal
from chain.transaction import BODY, Transaction, approval_payload
from chain.types import Hash, Milliseconds, Nonce, PrincipalId, Signature
from client import endpoints
from client.api import Client
from client.endpoints import Endpoint, Operation
from client.errors import ApiError
from client.verifier import verify_time
from ledger.actions import ACTION
from ledger.ids import owner_of
from ledger.schema.consent import ProxyAppoint, ProxyKeys
from ledger.schema.recovery import PatientActivate, RecoveryOpen

PATH: Final = "/v1/cosignings"
JOIN_PAGE: Final = "/#/account/join?"
POLL_S: Final = 0.25
STEP_S_MAX: Final = 660.0
"""Seconds to wait for the other device. The node should end the session first, at ten minutes."""
DRAFT_VALIDITY_MS: Final = 900_000
"""How long a draft is valid: a session's ten minutes, and five more to commit the transaction."""
DRAFT_VALIDITY_MS_MAX: Final = 86_400_000
"""How far ahead of the co-signer's clock, or of a proven block time, a draft may expire. Without
this limit, the sender could keep a co-signature for years before using it."""
FINGERPRINT_BYTES: Final = 10

Purpose = Literal["patient.activate", "recovery.open", "proxy.appoint"]
CosignedAction: TypeAlias = PatientActivate | RecoveryOpen | ProxyAppoint


class Invitation(Record, frozen=True):
    """A request to open a co-signing session, with its purpose and patient."""

    purpose: Purpose
    patient: PrincipalId


class Draft(Record, frozen=True):
    """The parts of an unsigned transaction that the co-signer reviews and signs."""

    nonce: Nonce
    valid_until_ms: Milliseconds
    action: CosignedAction


class Cosignature(Record, frozen=True):
    """The co-signer's signature on a draft transaction."""

    signature: Signature


class Cosigning(Record, frozen=True):
    """The state of a co-signing session. Anyone with `code` can join it, at the web page `link`.

    `organization` names the patient's hospital. `card` has the co-signer's ID and public keys, and
    `enrolled` is true if the co-signer was already on the ledger. `opened_ms` is the time of the
    last block before the session opened. Once the transaction is committed, `effective_ms` is the
    time at which the card's keys take effect.
    """

    code: PrincipalId
    link: str
    genesis_hash: Hash
    purpose: Purpose
    patient: PrincipalId
    sender: PrincipalId
    organization: str
    opened_ms: Milliseconds
    expires_ms: Milliseconds
    card: GenesisPrincipal | None
    enrolled: bool
    draft: Draft | None
    signature: Signature | None
    effective_ms: Milliseconds | None


class KeyChangeOutcome(Record, frozen=True):
    """What became of a patient's new keys. An `unsent` change is not on the ledger, an `objected`
    one may still be resumed, and a `refused` one was rejected, withdrawn or has expired.
    `effective_ms` is when `approved` keys take effect."""

    status: Literal["unsent", "proposed", "approved", "objected", "refused"]
    effective_ms: Milliseconds | None


_SESSION_PATH: Final = PATH + "/{code}"
INVITE: Final = Operation(PATH, Invitation, Cosigning)
SESSION: Final = Endpoint(_SESSION_PATH, Cosigning)
ADD_CARD: Final = Operation(f"{_SESSION_PATH}/card", GenesisPrincipal, Cosigning)
ADD_DRAFT: Final = Operation(f"{_SESSION_PATH}/draft", Draft, Cosigning)
ADD_SIGNATURE: Final = Operation(f"{_SESSION_PATH}/signature", Cosignature, Cosigning)
CANCEL: Final = Operation(f"{_SESSION_PATH}/cancel", NoneType, Cosigning)


def fingerprint(card: GenesisPrincipal) -> str:
    """Returns a 16-character fingerprint that two people compare to verify the public keys on a
    card."""
    key = card.encryption_key
    parts = (b"medlock keys", card.id, card.signing_key, bytes([key.suite % 256]), key.public)
    digest = sha256(b"".join(parts)).digest()[:FINGERPRINT_BYTES]
    return "-".join(wrap(base64.b32encode(digest).decode(), 4))


def fits(cosigning: Cosigning, card: GenesisPrincipal, action: CosignedAction) -> bool:
    """Returns whether `action` is what the co-signer expects: its type matches the purpose of the
    co-signing session, and it has the co-signer's public keys from `card`."""
    if action.__struct_config__.tag != cosigning.purpose:
        return False
    keys = (card.signing_key, card.encryption_key)
    if isinstance(action, ProxyAppoint):
        is_for_card = action.proxy == card.id and action.keys in (None, ProxyKeys(*keys))
        return is_for_card and cosigning.sender == cosigning.patient
    is_for_patient = owner_of(action.change) == cosigning.patient == card.id
    return is_for_patient and (action.signing_key, action.encryption_key) == keys


def signed_bytes(cosigning: Cosigning, draft: Draft) -> bytes:
    """Returns the bytes that the co-signer signs to approve the `draft` transaction."""
    actions = (ACTION.encode(draft.action),)
    transaction = Transaction(cosigning.sender, draft.nonce, draft.valid_until_ms, actions, ())
    return approval_payload(cosigning.genesis_hash, BODY.encode(transaction))


class CosigningApi:
    """A client for one co-signing session. Raises `ApiError` (404) once the session has ended."""

    def __init__(self, api: Client, code: bytes) -> None:
        self._api = api
        self._code = code

    async def read(self) -> Cosigning:
        return await self._api.get(SESSION, self._code)

    async def block_ms(self, genesis_hash: bytes) -> int:
        """Returns the proven block time of the network `genesis_hash`, or raises `NotVerified`."""
        return verify_time(await self._api.get(endpoints.COSIGNING_TIME, self._code), genesis_hash)

    async def wait_for[T](self, part: Callable[[Cosigning], T | None]) -> T:
        """Polls the co-signing session until `part(session)` is not None, and returns that
        value."""
        deadline_s = time.monotonic() + STEP_S_MAX
        while time.monotonic() < deadline_s:
            if (found := part(await self.read())) is not None:
                return found
            await asyncio.sleep(POLL_S)
        raise ApiError("api.timeout", "the other device did not respond in time", "start again")

    async def post[B](self, step: Operation[B, Cosigning], body: B) -> None:
        """Sends this device's next step to the co-signing session: its public keys, a draft
        transaction or a signature."""
        await self._api.post(step, body, self._code)

    async def cancel(self) -> None:
        """Cancels the co-signing session for both devices."""
        await self._api.post(CANCEL, None, self._code)


async def invite(api: Client, invitation: Invitation) -> Cosigning:
    """Opens and returns a co-signing session for a transaction that the caller will send."""
    return await api.post(INVITE, invitation)
