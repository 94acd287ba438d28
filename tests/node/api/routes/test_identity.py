"""Who is alerted to an identity change, and who can list it."""

from unittest.mock import AsyncMock

import pytest

from client.wallets.wallet import Wallet
from ledger.schema.identity_change import IdentityApprove, IdentityCancel, IdentityComplete
from ledger.schema.person import PatientMerge, PatientSeparate
from node.api.routes.alerts import alerts_of
from tests.node.api.conftest import Node
from tests.node.api.helpers import committed
from tests.node.api.solo import ME


@pytest.mark.guarantee("P54")
@pytest.mark.parametrize("kind", ["merge", "separate"])
async def test_every_id_concerned_is_alerted_and_sees_the_change(node: Node, kind: str) -> None:
    cast = node.cast
    patients, doctor = (cast.patient, cast.other_patient), cast.clinician.principal
    for each in patients:
        assert (await node.solo.committed_now(node.transactions.register(each)[0])).ok
    builder, other = node.transactions.builder(cast.clinician), cast.other_patient.principal
    change = builder.new_case(cast.patient.principal)
    merge, separate = (
        PatientMerge(change, doctor, other),
        PatientSeparate(change, doctor, other, ()),
    )
    builder.add(merge if kind == "merge" else separate)
    built = node.transactions.finish(builder)
    result = await node.solo.committed_now(built)
    alerts = alerts_of(built.raw, result, 0, node.solo.store.state)
    assert [(it.kind, it.subject) for it in alerts] == [
        (f"patient.{kind}", it.principal) for it in patients
    ]

    async def pending(path: str, wallet: Wallet) -> list[tuple[str, str]]:
        found = (
            (it["id"], it["change"]["status"])
            for it in (await node.get(path, wallet)).document["items"]
        )
        return [each for each in found if each[1] != "completed"]

    officers, single = (
        f"/v1/organizations/{ME}/open-identity-changes",
        f"/v1/identity-changes/{change.hex()}",
    )
    assert await pending(officers, cast.auditor) == [(change.hex(), "proposed")]
    assert (await node.get(officers, cast.clinician)).status == 403
    assert (await node.get(single, cast.device)).status in {403, 404}
    builder = node.transactions.builder(cast.other_patient)
    builder.add(IdentityCancel(change))
    await committed(node, builder)
    for each in patients:
        path = f"/v1/patients/{each.principal.hex()}/identity-changes"
        assert await pending(path, each) == [(change.hex(), "objected")]
        assert (await node.get(single, each)).status == 200
    assert (await node.get(path, cast.patient)).status == 404


async def test_a_merged_patient_needs_no_quorum_to_see_either_id(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    cast = node.cast
    patients = (cast.patient, cast.other_patient)
    for each in patients:
        assert (await node.solo.committed_now(node.transactions.register(each)[0])).ok
    change = node.transactions.builder(cast.clinician).new_case(cast.patient.principal)
    merge = PatientMerge(change, cast.clinician.principal, cast.other_patient.principal)
    monkeypatch.setattr(node.solo, "confirm_current", AsyncMock(return_value=False))
    for wallet, step in (
        (cast.clinician, merge),
        (cast.auditor, IdentityApprove(change, cast.auditor.principal)),
        *((each, IdentityComplete(change)) for each in patients),
    ):
        builder = node.transactions.builder(wallet)
        builder.add(step)
        await committed(node, builder)
        reply = await node.get(f"/v1/identity-changes/{change.hex()}", cast.other_patient)
        assert reply.status == 200
    path = f"/v1/patients/{cast.patient.principal.hex()}/records"
    assert (await node.get(path, cast.other_patient)).status == 200
