"""Co-signing at a distance: two devices sign one transaction, and no private key leaves either.

The sender opens a co-signing at a node and shows its link. The other device posts its card; both
people compare the card's fingerprint; the sender posts a draft; the other device checks it and
posts its signature; the sender submits the transaction (ADR 0040). Neither side trusts the node.
"""

import asyncio
import base64
from collections.abc import Callable
from hashlib import sha256
from textwrap import wrap
from typing import Final, Literal, TypeAlias, TypeVar

from chain.codec import Record
from chain.document import to_document
from chain.genesis import GenesisPrincipal
from chain.transaction import approval_payload
from chain.types import Hash, Milliseconds, Nonce, PrincipalId, Signature
from client.api import Client, decode
from ledger.actions import ACTION
from ledger.schema.consent import ProxyAppoint, ProxyKeys
from ledger.schema.recovery import PatientActivate, RecoveryOpen

T = TypeVar("T")
PATH: Final = "/v1/cosignings"
LINK_PATH: Final = "/app/#/account/join?code="
POLL_S: Final = 0.25
FINGERPRINT_BYTES: Final = 10

Purpose = Literal["patient.activate", "recovery.open", "proxy.appoint"]
CosignedAction: TypeAlias = PatientActivate | RecoveryOpen | ProxyAppoint


class Invitation(Record, frozen=True):
    """What is to be co-signed, and about which patient."""

    purpose: Purpose
    patient: PrincipalId


class Draft(Record, frozen=True):
    """The part of a transaction that a co-signature covers, beside its sender."""

    nonce: Nonce
    action: CosignedAction


class Cosignature(Record, frozen=True):
    """By the card's signing key, as in an approval of a transaction."""

    signature: Signature


class Cosigning(Record, frozen=True):
    """Where a co-signing stands. Whoever knows `code` can take part; `link` opens the page for it.

    `organization` is the name of the patient's hospital. `enrolled`: the ledger knew the card when
    it was posted. Once the transaction is committed, `effective_ms` is when the card's keys count.
    `opened_ms` is the time of the last block before it was opened.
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


def fingerprint(card: GenesisPrincipal) -> str:
    """Sixteen characters by which two people know that they mean the same keys."""
    key = card.encryption_key
    parts = (b"medlock keys", card.id, card.signing_key, bytes([key.suite % 256]), key.public)
    digest = sha256(b"".join(parts)).digest()[:FINGERPRINT_BYTES]
    return "-".join(wrap(base64.b32encode(digest).decode(), 4))


def fits(cosigning: Cosigning, card: GenesisPrincipal, action: CosignedAction) -> bool:
    """True if `action` does what `cosigning` was opened for, with the keys of `card`."""
    if action.__struct_config__.tag != cosigning.purpose:
        return False
    keys = (card.signing_key, card.encryption_key)
    if isinstance(action, ProxyAppoint):
        is_for_card = action.proxy == card.id and action.keys in (None, ProxyKeys(*keys))
        return is_for_card and cosigning.sender == cosigning.patient
    is_for_patient = action.patient == cosigning.patient == card.id
    return is_for_patient and (action.signing_key, action.encryption_key) == keys


def signed_bytes(cosigning: Cosigning, draft: Draft) -> bytes:
    """What the other device signs."""
    actions = (ACTION.encode(draft.action),)
    return approval_payload(cosigning.genesis_hash, cosigning.sender, draft.nonce, actions)


class CosigningApi:
    """One co-signing at one node. Raises `ApiError`: 404 once it is cancelled or has expired."""

    def __init__(self, api: Client, code: bytes) -> None:
        self._api = api
        self._path = f"{PATH}/{code.hex()}"

    async def read(self) -> Cosigning:
        """Where it stands."""
        return decode(Cosigning, await self._api.get_json(self._path))

    async def wait_for(self, part: Callable[[Cosigning], T | None]) -> T:
        """`part` of it, as soon as there is one."""
        while True:
            if (found := part(await self.read())) is not None:
                return found
            await asyncio.sleep(POLL_S)

    async def post(self, step: Literal["card", "draft", "signature"], document: Record) -> None:
        """Takes the next step."""
        await self._api.post_json(f"{self._path}/{step}", to_document(document))

    async def cancel(self) -> None:
        """Ends it for both sides."""
        await self._api.post_json(f"{self._path}/cancel")


async def invite(api: Client, invitation: Invitation) -> Cosigning:
    """Opens a co-signing, as its sender."""
    return decode(Cosigning, await api.post_json(PATH, to_document(invitation)))
