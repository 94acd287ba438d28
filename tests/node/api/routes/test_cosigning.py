"""Remote co-signing: each step happens once, by the right party, before the code expires."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.document import from_document, to_document
from chain.transaction import Approval
from client.wallets.cosigning import PATH, Cosignature, Cosigning, Draft, Invitation, signed_bytes
from client.wallets.wallet import Wallet, card
from ledger.ids import new_case_id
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
