"""Routes that relay a co-signature from another device (`client.cosigning`).

The co-signing device has no keys on the ledger yet and cannot sign in, so its credential is the
session's random code. The steps are to post the co-signer's card, the action to sign, and the
signature. A step can be repeated only with the same content.
"""

import secrets
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from chain.errors import Rejected
from chain.genesis import GenesisPrincipal
from chain.keys import check_encryption_key, check_public_key, check_suite, verify
from client import endpoints
from client.cosigning import (
    ADD_CARD,
    ADD_DRAFT,
    ADD_SIGNATURE,
    CANCEL,
    INVITE,
    JOIN_PAGE,
    SESSION,
    Cosignature,
    Cosigning,
    Draft,
    Invitation,
    KeyChangeOutcome,
    fits,
    signed_bytes,
)
from client.models.node import TimeProof
from ledger import queries
from ledger.authority import organization_of
from ledger.identity import key_changes, recoveries
from ledger.identity.patients import REGISTRAR_KINDS, check_hospital
from ledger.schema.consent import APPOINTMENT, ProxyAppoint
from ledger.schema.identity_change import IDENTITY_CHANGE
from ledger.state import StateReader, decoded
from node.api.auth.access import PUBLIC, SUBMITTERS
from node.api.routes.blocks import prove_time
from node.api.server.calls import Call
from node.api.server.limits import COSIGNING_LIFE_MS
from node.api.server.paging import read_state
from node.api.server.parameters import identifier
from node.api.server.problems import Problem
from node.api.server.routing import Router, responds_with
from storage.protocols import StateSnapshot

ROUTES: Final = Router()
CODE_BYTES: Final = 16
_CODE: Final = identifier("code", CODE_BYTES, "the code of the co-signing session")
_CHANGE: Final = identifier("change", 32, "the ID of the identity change in the co-signed draft")


@ROUTES.post(
    INVITE,
    SUBMITTERS,
    status=201,
    success="The session was opened; show its link to the co-signer",
    problems=(404, 409, 422),
)
async def open_cosigning(call: Call, invitation: Invitation) -> Cosigning:
    """Invites another person's device to co-sign a patient's keys or a proxy appointment.

    Applies the ledger's rules up front, so that the other person does not create keys in vain.
    """
    caller = call.authenticated

    def check(state: StateSnapshot) -> str:
        view, sender = decoded(state), queries.principal(state, caller.principal)
        assert sender is not None, "the authenticated caller is missing from the state"
        if invitation.purpose == "proxy.appoint":
            if sender.kind != "patient" or invitation.patient != caller.principal:
                raise Rejected("sender.wrong_kind", "patient")
        elif sender.kind not in REGISTRAR_KINDS:
            raise Rejected("identity.not_hospital", "patient")  # Hides whether the patient exists.
        else:
            first = invitation.purpose == "patient.activate"
            check_hospital(view, sender, invitation.patient)
            recoveries.check_keys(view, invitation.patient, call.next_block_ms(state), first=first)
        return organization_of(view, sender.organization).name

    organization = await read_state(call, check)
    code, now_ms = secrets.token_bytes(CODE_BYTES), _now_ms(call)
    page = call.api.page_url(call.request, JOIN_PAGE)
    opened = Cosigning(
        code=code,
        link=f"{page}code={code.hex()}",
        genesis_hash=call.backend.genesis.hash,
        purpose=invitation.purpose,
        patient=invitation.patient,
        sender=caller.principal,
        organization=organization,
        opened_ms=await read_state(call, lambda state: state.header.timestamp_ms),
        expires_ms=now_ms + COSIGNING_LIFE_MS,
        card=None,
        enrolled=False,
        draft=None,
        signature=None,
        effective_ms=None,
    )
    call.api.cosignings.add(caller.party, opened, now_ms)
    return opened


@ROUTES.get(SESSION, PUBLIC, _CODE)
async def get_cosigning(call: Call) -> Cosigning:
    """Returns the state of a co-signing session.

    Each device polls this route while it waits for the other. `effective_ms` is when the co-signed
    change (a patient's keys or a new proxy) takes effect. It comes from the ledger, so the
    transaction's sender cannot fake it.
    """
    found = _found(call)
    if found.signature is not None:
        effective_ms = await read_state(call, lambda state: _effective_ms(state, found))
        return replace(found, effective_ms=effective_ms)
    return found


@ROUTES.get(endpoints.COSIGNING_TIME, PUBLIC, _CODE)
async def get_cosigning_time(call: Call) -> TimeProof:
    """Proves the time of the latest block to a co-signer, who cannot sign in yet."""
    _found(call)
    return await call.backend.in_thread(
        lambda: prove_time(call.backend.store, call.backend.genesis)
    )


@ROUTES.route("GET /v1/key-changes/{change}", PUBLIC, responds_with(KeyChangeOutcome), _CHANGE)
async def get_key_change(call: Call) -> web.Response:
    """Tells a device that cannot sign in yet what became of the patient's keys that it co-signed.

    The change's random ID is the credential. Unlike the co-signing session, it does not expire.
    """

    def outcome(state: StateSnapshot) -> KeyChangeOutcome:
        change = IDENTITY_CHANGE.get(decoded(state), call.arguments["change"])
        if change is None or change.signing_key is None:
            return KeyChangeOutcome("unsent", None)
        if change.status == "waiting" and change.kind == "first_keys" and change.approver:
            return KeyChangeOutcome("approved", change.approver.signed_ms)  # These already work.
        if change.status in ("waiting", "completed"):
            return KeyChangeOutcome("approved", change.due_ms)
        if change.status in ("proposed", "objected") and call.next_block_ms(state) < change.due_ms:
            return KeyChangeOutcome(change.status, None)
        return KeyChangeOutcome("refused", None)

    return call.reply(await read_state(call, outcome))


@ROUTES.post(ADD_CARD, PUBLIC, _CODE, problems=(409, 422))
async def post_cosigning_card(call: Call, card: GenesisPrincipal) -> Cosigning:
    """Adds the co-signer's card, with their public keys, to a co-signing session (step 1 of 3).

    Only the first card counts, so a bystander who scanned the code for joining the session cannot
    replace it unnoticed.
    """
    _found(call)

    def check(state: StateSnapshot) -> bool:
        check_public_key(card.signing_key, "signing_key")
        check_encryption_key(card.encryption_key, "encryption_key")
        return card.signing_key in queries.sender_keys(state, card.id, call.next_block_ms(state))

    return _take(call, "card", card, enrolled=await read_state(call, check))


@ROUTES.post(ADD_DRAFT, SUBMITTERS, _CODE, problems=(409, 422))
async def post_cosigning_draft(call: Call, draft: Draft) -> Cosigning:
    """Adds the action that the co-signer is asked to sign to a co-signing session (step 2 of 3).

    The transaction's sender calls this after confirming the fingerprint of the co-signer's card.
    """
    found = _found(call)
    if found.sender != call.authenticated.principal:
        raise _unknown()
    if found.card is None or not fits(found, found.card, draft.action):
        raise Problem(
            422,
            "cosigning.other_action",
            "the action does not match the co-signing session's purpose, patient or card",
            field="body.action",
            fix="wait for the co-signer's card, and use its keys in the action",
        )
    return _take(call, "draft", draft)


@ROUTES.post(ADD_SIGNATURE, PUBLIC, _CODE, problems=(409, 422))
async def post_cosigning_signature(call: Call, body: Cosignature) -> Cosigning:
    """Adds the co-signer's signature to a co-signing session (step 3 of 3)."""
    found = _found(call)
    signature = body.signature
    check_suite(signature, "body.signature")

    def verifies() -> bool:
        if found.card is None or found.draft is None:
            return False
        return verify(found.card.signing_key, signature, signed_bytes(found, found.draft))

    if not await call.backend.in_thread(verifies):
        raise Problem(
            422,
            "cosigning.wrong_signature",
            "the signature does not match the draft transaction and the co-signer's card",
            field="body.signature",
            fix="wait for the draft, and sign it with the card's signing key",
        )
    return _take(call, "signature", signature)


@ROUTES.post_unread(CANCEL, PUBLIC, _CODE)
async def cancel_cosigning(call: Call) -> Cosigning:
    """Ends a co-signing session. A fetched signature stays valid until its draft expires."""
    found = _found(call)
    call.api.cosignings.remove(found.code)
    return found


def _take(call: Call, step: str, value: object, **more: bool) -> Cosigning:
    found = _found(call)
    if getattr(found, step) is None:
        found = replace(found, **{step: value}, **more)
        call.api.cosignings.update(found)
    elif getattr(found, step) != value:
        raise Problem(
            409,
            "cosigning.taken",
            f"this co-signing session already has a different {step}",
            fix="tell the other person, and start a new co-signing session",
        )
    return found


def _effective_ms(state: StateReader, cosigning: Cosigning) -> int | None:
    view, card, patient = decoded(state), cosigning.card, cosigning.patient
    draft = cosigning.draft
    assert card is not None, "a co-signing session must have a card before a signature"
    assert draft is not None, "a co-signing session must have a draft before a signature"
    if isinstance(draft.action, ProxyAppoint):
        entry = APPOINTMENT.get(view, patient, card.id)
        return entry.valid_from_ms if entry and entry.appointed_ms > cosigning.opened_ms else None
    principal = queries.principal(view, patient)
    if principal is not None and principal.encryption_key == card.encryption_key:
        return key_changes.changed_ms(view, patient)
    change = IDENTITY_CHANGE.get(view, draft.action.change)
    return change.due_ms if change and change.status == "waiting" else None


def _now_ms(call: Call) -> int:
    return int(call.api.clock() * 1_000)


def _found(call: Call) -> Cosigning:
    found = call.api.cosignings.find(call.arguments["code"], _now_ms(call))
    if found is None:
        raise _unknown()
    return found


def _unknown() -> Problem:
    return Problem(
        404,
        "cosigning.unknown",
        "the co-signing session has expired or was canceled",
        field="path.code",
        fix="start a new co-signing session",
    )
