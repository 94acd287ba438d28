"""A patient's consents, accesses to their data, and current access decisions, over HTTP."""

import pytest

from chain.document import from_document
from client.builder import AccessClaim, Provision
from client.models.patients import ExplainedDecision
from client.wallets.wallet import recipient
from ledger.ids import access_id, logged_ms, organization_owner
from ledger.schema.consent import AccessEntry, ConsentEntry, ConsentRevoke, ReaderIntroduce
from tests.node.api.conftest import Node
from tests.node.api.helpers import HOSPITAL_B, enrolled_at_b, granted, pages, with_a_record

HOUR_MS = 3_600_000


async def decision(node: Node, path: str) -> ExplainedDecision:
    reply = await node.get(path, node.cast.clinician)
    assert reply.status == 200, reply.body
    return from_document(ExplainedDecision, reply.document)


async def test_lists_consents_including_ended_ones(node: Node) -> None:
    owner, _ = await with_a_record(node)
    consents = [await granted(node, HOSPITAL_B, Provision(purposes=("TREAT",))) for _ in range(3)]
    builder = node.transactions.builder(node.cast.patient)
    builder.add(ConsentRevoke(consents[0]))
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    found = await pages(node, f"/v1/patients/{owner}/consents")
    assert [each["id"] for each in found] == sorted(each.hex() for each in consents)
    entries = [from_document(ConsentEntry, each["consent"]) for each in found]
    assert sum(entry.revoked_ms is None for entry in entries) == 2
    own = (await node.get(f"/v1/patients/{owner}/consents", node.cast.patient)).document
    assert own["items"] == found


async def test_only_the_patient_sees_the_exemptions_of_a_denial(
    node: Node,
) -> None:
    await with_a_record(node)
    theirs, _ = node.transactions.register(node.cast.other_patient)
    assert (await node.solo.committed_now(theirs)).ok
    denial = await granted(node, organization_owner("hospital-a"), Provision("deny"))
    builder = node.transactions.builder(node.cast.patient)
    builder.grant_consent(node.cast.patient.principal, HOSPITAL_B, Provision("deny"))
    built = node.transactions.finish(builder)
    node.solo.autocommit = True
    reported = (await node.submit(built.raw, query="?wait=committed")).document
    node.solo.autocommit = False
    path = f"/v1/consents/{denial.hex()}"
    own = (await node.get(path, node.cast.patient)).document
    assert [each["code"] for each in own["exemptions"]] == ["author.duty_to_treat", "emergency"]
    assert reported["exemptions"] == own["exemptions"], (
        "the submission's response lists the exemptions"
    )
    foreign = await node.get(path, node.cast.other_patient)
    unknown = await node.get(f"/v1/consents/{'0' * 96}", node.cast.other_patient)
    assert (foreign.status, foreign.body) == (404, unknown.body)
    permission = await granted(node, organization_owner("hospital-a"), Provision())
    document = (await node.get(f"/v1/consents/{permission.hex()}", node.cast.patient)).document
    assert document["exemptions"] == []
    narrower = await granted(node, organization_owner("hospital-a"), Provision(purposes=("TREAT",)))
    *_, last = (await node.get(path, node.cast.patient)).document["exemptions"]
    assert (last["code"], last["consent"]) == ("permission", narrower.hex())


@pytest.mark.guarantee("P14", "C14", "C17")
async def test_lists_accesses_in_time_order(node: Node) -> None:
    owner, record = await with_a_record(node)
    ids = []
    for _ in range(3):
        node.clock.now_s += 1
        builder = node.transactions.builder(node.cast.clinician)
        claim = AccessClaim(
            node.cast.patient.principal,
            node.cast.clinician.principal,
            "TREAT",
            "author",
            records=(record,),
        )
        access = builder.log_access(claim)
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
        tip = node.solo.store.tip()
        assert tip is not None
        ids.append(access_id(access, tip.header.timestamp_ms).hex())
    found = await pages(node, f"/v1/patients/{owner}/accesses")
    assert [each["id"] for each in found] == ids
    entry = from_document(AccessEntry, found[0]["access"])
    assert (entry.actor, entry.basis) == (node.cast.clinician.principal, "author")
    assert (entry.purpose, entry.records) == ("TREAT", (record,))


@pytest.mark.guarantee("P14", "P48", "C17")
async def test_patient_sees_who_read_their_record(node: Node) -> None:
    """The log has the role, organization and time, and the name if the organization sealed it."""
    owner, record = await with_a_record(node)
    patient, reader = node.cast.patient.principal, node.cast.clinician.principal
    logged = []
    for wallet, basis in ((node.cast.clinician, "author"), (node.cast.patient, "patient")):
        node.clock.now_s += 1
        builder = node.transactions.builder(wallet)
        claim = AccessClaim(patient, wallet.principal, "TREAT", basis, records=(record,))  # type: ignore[arg-type]
        access = builder.log_access(claim)
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
        logged.append(access_id(access, node.clock.now_ms))
    builder = node.transactions.builder(node.cast.service)
    note = builder.note("Dr Ada Blum", patient, (recipient(node.cast.patient),))
    builder.add(ReaderIntroduce(logged[0], note))
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok

    path = f"/v1/patients/{owner}/accesses"
    theirs, own = (await node.get(path, node.cast.patient)).document["items"]
    assert theirs["reader"] == {
        "kind": "clinician",
        "organization": "Hospital-A",
        "name": note.hex(),
    }
    assert own["reader"] == {"kind": "patient", "organization": None, "name": None}
    assert [theirs["logged_ms"], own["logged_ms"]] == [logged_ms(each) for each in logged]
    found = await node.get(f"/v1/principals/{reader.hex()}", node.cast.patient)
    assert found.document["principal"]["organization"] == "hospital-a"


async def test_decision_includes_an_explanation(node: Node) -> None:
    _, record = await with_a_record(node)
    clinician_b = node.cast.other_administrator.principal
    path = f"/v1/records/{record.hex()}/decision"

    own = await decision(node, path)
    assert (own.permit, own.basis, own.why) == (True, "author", "author")
    assert own.explanation.endswith("wrote this data.")

    nobody = await decision(node, f"{path}?actor={'0' * 32}")
    assert (nobody.permit, nobody.why) == (False, "reader.unknown")

    staff = await decision(node, f"{path}?actor={clinician_b.hex()}")
    assert (staff.permit, staff.why) == (False, "reader.not_permitted_kind")

    patient = node.cast.patient.principal.hex()
    author = organization_owner("hospital-a").hex()
    category = f"/v1/patients/{patient}/categories/{'0' * 32}/{author}/decision"
    own = await decision(node, f"{category}?actor={patient}")
    assert (own.permit, own.basis) == (True, "patient")


async def test_decision_lists_consents_and_uses_the_next_blocks_time(
    node: Node,
) -> None:
    """The reader is an enrolled clinician of a second hospital."""
    _, record = await with_a_record(node)
    reader = await enrolled_at_b(node)
    query = f"/v1/records/{record.hex()}/decision?actor={reader.hex()}"
    assert (await decision(node, query)).why == "nothing_permits"
    until_ms = node.clock.now_ms + HOUR_MS
    yes = await granted(node, HOSPITAL_B, Provision(valid_until_ms=until_ms))
    node.clock.now_s += 60
    found = await decision(node, query)
    assert (found.permit, found.cited, found.at_ms) == (True, yes, node.clock.now_ms)
    no = await granted(node, reader, Provision("deny", ("TREAT",)))
    found = await decision(node, query)
    assert (found.permit, found.why) == (False, "consent.denies")
    assert [each.consent for each in found.considered] == [no, yes]
    assert (await decision(node, query + "&purpose=HPAYMT")).permit
    node.clock.now_s += HOUR_MS / 1_000
    node.tokens.clear()  # They expired after five minutes.
    assert (await decision(node, query + "&purpose=HPAYMT")).why == "nothing_permits"
