"""Remote co-signing: each step happens once, by the right party, before the code expires."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.document import from_document, to_document
from chain.transaction import Approval
from client.cosigning import PATH, Cosignature, Cosigning, Draft, Invitation, signed_bytes
from client.wallets.wallet import Wallet, card
from ledger.identity.changes import DECISION_MS_MAX
from ledger.ids import new_case_id
from ledger.schema.identity_change import IdentityCancel
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from node.api.server.calls import Cosignings
from node.api.server.limits import COSIGNING_LIFE_MS, COSIGNINGS_MAX
from tests.node.api.conftest import Node, Reply
from tests.node.api.helpers import committed
from tests.support.encryption import hybrid_key


async def invite(node: Node, sender: Wallet, purpose: Any = "patient.activate") -> Reply:
    asked = Invitation(purpose, node.cast.patient.principal)
    return await node.ask("POST", PATH, wallet=sender, json=to_document(asked))


@pytest.fixture
async def opened(node: Node) -> Cosigning:
    builder = node.transactions.builder(node.cast.service)
    node.cast.patient = replace(node.cast.patient, principal=builder.new_id())
    builder.register_without_keys(node.cast.patient.principal, node.transactions.author())
    await committed(node, builder)
    return from_document(Cosigning, (await invite(node, node.cast.clinician)).document)


async def post(node: Node, at: Cosigning, step: str, what: Any, by: Wallet | None = None) -> str:
    path = f"{PATH}/{at.code.hex()}/{step}"
    reply = await node.ask("POST", path, wallet=by, json=to_document(what))
    return "ok" if reply.status == 200 else reply.code


def draft_for(wallet: Wallet, actor: Wallet, kind: Any = PatientActivate) -> Draft:
    keys = card(wallet)
    return Draft(
        b"n" * 16,
        0,
        kind(
            new_case_id(keys.id, bytes(16), actor.principal),
            actor.principal,
            keys.signing_key,
            keys.encryption_key,
        ),
    )


async def test_a_device_without_a_token_co_signs_and_then_signs_in(
    node: Node, opened: Cosigning
) -> None:
    phone, desk, path = node.cast.patient, node.cast.clinician, f"{PATH}/{opened.code.hex()}"
    draft = replace(draft_for(phone, desk), valid_until_ms=opened.expires_ms)
    signature = phone.signing_key.sign_raw(signed_bytes(opened, draft))
    for _ in range(2):
        assert await post(node, opened, "card", card(phone)) == "ok"
        assert await post(node, opened, "draft", draft, desk) == "ok"
        assert await post(node, opened, "signature", Cosignature(signature)) == "ok"
    assert (await node.get(path)).document["effective_ms"] is None
    assert (await node.sign_in(node.assertion(phone))).status != 200
    builder = node.transactions.builder(desk)
    builder.add(draft.action)
    builder.add_approval(
        Approval(phone.principal, phone.signing_key.public, signature),
        draft.nonce,
        draft.valid_until_ms,
    )
    await committed(node, builder)
    assert (await node.get(path)).document["effective_ms"] is None
    builder = node.transactions.builder(node.cast.auditor)
    builder.approve_change(draft.action.change, node.cast.auditor)
    await committed(node, builder)
    own = await node.get(f"/v1/patients/{phone.principal.hex()}/identity", phone)
    assert own.document["keys_changed_ms"] == (await node.get(path)).document["effective_ms"] > 0


async def test_steps_cannot_be_replaced_or_taken_by_others(node: Node, opened: Cosigning) -> None:
    phone, desk = node.cast.patient, node.cast.clinician
    bystander, draft = (
        replace(node.cast.other_patient, principal=phone.principal),
        draft_for(phone, desk),
    )
    forged = Cosignature(bystander.signing_key.sign_raw(signed_bytes(opened, draft)))
    assert await post(node, opened, "draft", draft, desk) == "cosigning.other_action"
    assert await post(node, opened, "signature", forged) == "cosigning.wrong_signature"
    unusable = replace(card(phone), encryption_key=hybrid_key(bytes(32)))
    assert (await post(node, opened, "card", unusable)).startswith("key.")
    assert await post(node, opened, "card", card(phone)) == "ok"
    assert await post(node, opened, "card", card(bystander)) == "cosigning.taken"
    assert await post(node, opened, "draft", draft, node.cast.service) == "cosigning.unknown"
    for other in (draft_for(bystander, desk), draft_for(phone, desk, RecoveryOpen)):
        assert await post(node, opened, "draft", other, desk) == "cosigning.other_action"
    assert await post(node, opened, "draft", draft, desk) == "ok"
    assert await post(node, opened, "signature", forged) == "cosigning.wrong_signature"


@pytest.mark.usefixtures("opened")
async def test_only_an_authorized_signer_can_invite(node: Node) -> None:
    for sender in (node.cast.other_administrator, node.cast.device):
        assert (await invite(node, sender)).code == "identity.not_hospital"
    assert (await invite(node, node.cast.clinician, "recovery.open")).code == "patient.has_no_keys"
    assert (await invite(node, node.cast.clinician, "proxy.appoint")).code == "sender.wrong_kind"


@pytest.mark.parametrize("end", ["cancel", "time"])
async def test_code_expires_or_is_canceled(node: Node, opened: Cosigning, end: str) -> None:
    if end == "cancel":
        assert await post(node, opened, "cancel", None) == "ok"
    else:
        node.clock.now_s += COSIGNING_LIFE_MS / 1_000
    assert await post(node, opened, "card", card(node.cast.patient)) == "cosigning.unknown"


async def test_full_table_evicts_only_the_largest_users_sessions(opened: Cosigning) -> None:
    table = Cosignings()
    table.add("modest", opened, 0)
    for number in range(2 * COSIGNINGS_MAX):
        table.add("greedy", replace(opened, code=number.to_bytes(16)), 0)
    assert (table.find(opened.code, 0), table.usage().used) == (opened, COSIGNINGS_MAX)
    table.add("later", opened, opened.expires_ms)
    assert table.usage().used == 1


async def propose(node: Node, phone: Wallet, kind: Any, number: int) -> bytes:
    desk = node.cast.clinician
    change = new_case_id(phone.principal, bytes([number]) * 16, desk.principal)
    builder = node.transactions.builder(desk)
    builder.add(replace(draft_for(phone, desk, kind).action, change=change))
    builder.approve_by(phone.principal, phone.signing_key)
    await committed(node, builder)
    return change


async def take(node: Node, step: str, change: bytes) -> None:
    sender = node.cast.patient if step == "object" else node.cast.auditor
    builder = node.transactions.builder(sender)
    if step == "expire":
        node.clock.now_s += DECISION_MS_MAX / 1_000 + 60
        return
    if step == "approve":
        builder.approve_change(change, sender)
    else:
        builder.add(IdentityCancel(change))
    await committed(node, builder)


@pytest.mark.usefixtures("opened")
@pytest.mark.parametrize(
    ("kind", "steps", "status", "works_now"),
    [
        (PatientActivate, (), "proposed", None),
        (PatientActivate, ("approve",), "approved", True),
        (PatientActivate, ("reject",), "refused", None),
        (PatientActivate, ("expire",), "refused", None),
        (RecoveryOpen, ("approve",), "approved", False),
        (RecoveryOpen, ("approve", "reject"), "refused", None),
        (RecoveryOpen, ("approve", "object"), "objected", None),
        (RecoveryOpen, ("approve", "object", "expire"), "refused", None),
    ],
)
async def test_a_device_without_a_token_learns_what_became_of_its_keys(
    node: Node, kind: Any, steps: tuple[str, ...], status: str, works_now: bool | None
) -> None:
    phone = node.cast.patient
    change = await propose(node, phone, PatientActivate, 1)
    if kind is RecoveryOpen:
        await take(node, "approve", change)
        phone = replace(node.cast.other_patient, principal=phone.principal)
        change = await propose(node, phone, kind, 2)
    for step in steps:
        await take(node, step, change)
    found = (await node.get(f"/v1/key-changes/{change.hex()}")).document
    assert found.keys() == {"status", "effective_ms"}
    assert found["status"] == status
    if works_now is None:
        assert found["effective_ms"] is None
    else:
        assert (found["effective_ms"] < node.clock() * 1_000 + 10_000) is works_now


@pytest.mark.usefixtures("opened")
async def test_the_outcome_of_new_keys_does_not_reveal_who_is_a_patient(node: Node) -> None:
    for patient in (node.cast.patient.principal, bytes(16)):
        reply = await node.get(f"/v1/key-changes/{patient.hex()}{'0' * 32}")
        assert reply.document == {"status": "unsent", "effective_ms": None}
