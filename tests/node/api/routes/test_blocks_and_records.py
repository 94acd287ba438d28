"""Routes for blocks, state proofs, records and members, in JSON and MessagePack."""

import asyncio
import base64
import threading
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from chain.block import Header
from chain.certificate import Certificate, check_certificate
from chain.document import from_document
from chain.keys import Domain, SigningKey, verify
from chain.ownership import is_hash_of
from chain.state_proof import StateProof, verify_state_proof
from client.models.node import EvidenceList
from consensus.evidence import Evidence, SignedVote, VerifiedEvidence
from consensus.messages import MESSAGE, Prepare
from ledger.schema.identity import PRINCIPAL, OrganizationEntry, PrincipalEntry
from ledger.schema.record import CategoryEntry, RecordEntry
from node.api.routes import blocks as routes
from node.blocks.chain_file import ChainReader, export_chain
from tests.node.api.conftest import Node
from tests.node.api.helpers import pages
from tests.node.api.solo import digest_of
from tests.support.waiting import TIMEOUT_S, async_until


def unbase64url(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


async def test_height_hash_and_latest_return_the_same_block(node: Node) -> None:
    built = node.transactions.enroll(node.transactions.newcomer())
    await node.solo.committed_now(built)
    reader = node.cast.administrator
    latest = (await node.get("/v1/blocks/latest", reader)).document
    assert (await node.get("/v1/blocks/1", reader)).document == latest
    assert (await node.get(f"/v1/blocks/{latest['hash']}", reader)).document == latest
    assert latest["transactions"][0]["id"] == built.id.hex()
    header = from_document(Header, latest["header"])
    assert header.hash.hex() == latest["hash"]
    certificate = from_document(Certificate, latest["certificate"])
    check_certificate(certificate, node.solo.genesis.validators, node.solo.genesis.hash)
    genesis = (await node.get("/v1/blocks/0", reader)).document
    assert (genesis["certificate"], genesis["transactions"]) == (None, [])


async def test_block_pages_have_no_gaps_or_overlaps(node: Node) -> None:
    for _ in range(4):
        await node.solo.committed_now(node.transactions.enroll(node.transactions.newcomer()))
    heights: list[int] = []
    following: int | None = 0
    while following is not None:
        path = f"/v1/blocks?from={following}&limit=2"
        page = (await node.get(path, node.cast.administrator)).document
        heights += [each["header"]["height"] for each in page["items"]]
        following = page["next"]
    assert heights == [0, 1, 2, 3, 4]
    for start, expected, following in (
        ("", [4, 3], 2),
        ("&from=99", [4, 3], 2),
        ("&from=2", [2, 1], 0),
        ("&from=1", [1, 0], None),
        ("&from=0", [0], None),
    ):
        path = f"/v1/blocks?order=newest&limit=2{start}"
        page = (await node.get(path, node.cast.administrator)).document
        assert [each["header"]["height"] for each in page["items"]] == expected
        assert page["next"] == following


async def test_the_list_of_blocks_has_signers_and_counts(node: Node) -> None:
    await node.solo.committed_now(node.transactions.enroll(node.transactions.newcomer()))
    genesis, first = (await node.get("/v1/blocks", node.cast.clinician)).document["items"]
    names = ("view", "signers", "transactions", "rejected")
    assert [genesis[each] for each in names] == [None, [], 0, []]
    assert [first[each] for each in names] == [0, [node.solo.me], 1, []]


async def test_a_state_value_comes_with_a_proof_against_a_certified_header(node: Node) -> None:
    newcomer = node.transactions.newcomer()
    await node.solo.committed_now(node.transactions.enroll(newcomer))
    for principal, present in ((newcomer.principal, True), (b"nobody" + b"0" * 10, False)):
        key = PRINCIPAL.key(principal)
        path = f"/v1/state/{key.hex()}?proof=1"
        found = (await node.get(path, node.cast.administrator)).document
        header = from_document(Header, found["header"])
        proof = from_document(StateProof, found["proof"])
        digest = verify_state_proof(proof, key, header.state_root)
        certificate = from_document(Certificate, found["certificate"])
        assert certificate.block_hash == header.hash
        if present:
            assert digest is not None
            assert digest.hex() == digest_of(unbase64url(found["value"]))
        else:
            assert digest is None
            assert found["value"] is None


async def test_messagepack_response_equals_json(node: Node) -> None:
    as_json = await node.get("/v1/blocks/0", node.cast.administrator)
    packed = await node.get(
        "/v1/blocks/0",
        node.cast.administrator,
        headers={"Accept": "text/html, application/msgpack;q=1"},
    )
    assert packed.headers["Content-Type"] == "application/msgpack"
    assert msgspec.msgpack.decode(packed.body) == as_json.document


async def test_lists_a_patients_records(node: Node) -> None:
    registration, records = node.transactions.register(node.cast.patient, b"1", b"2", b"3")
    assert (await node.solo.committed_now(registration)).ok
    owner = node.cast.patient.principal.hex()
    found = await pages(node, f"/v1/patients/{owner}/records")
    assert [each["id"] for each in found] == sorted(each.hex() for each in records)
    entry = from_document(RecordEntry, found[0]["record"])
    assert (entry.version, entry.organization) == (1, "hospital-a")
    one = (await node.get(f"/v1/records/{found[0]['id']}", node.cast.clinician)).document
    writer = found[0].pop("writer")
    assert (writer["organization"], writer["name"]) == ("Hospital-A", None)
    assert one | {"erased": False, "header": None, "attachment": None} == found[0]


async def test_an_owner_without_records_has_an_empty_page(node: Node) -> None:
    reply = await node.get(f"/v1/patients/{'0' * 32}/records", node.cast.administrator)
    assert reply.document == {"items": [], "next": None}


async def test_lists_record_versions_oldest_first(node: Node) -> None:
    opening, key = node.transactions.open_category()
    await node.solo.committed_now(opening)
    builder = node.transactions.builder(node.cast.service)
    record = builder.put(b"one", key)
    await node.solo.committed_now(node.transactions.finish(builder))
    for version in (2, 3):
        builder = node.transactions.builder(node.cast.service)
        builder.amend(record, version, b"more", key)
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    found = await pages(node, f"/v1/records/{record.hex()}/versions")
    assert [from_document(RecordEntry, each).version for each in found] == [1, 2, 3]


async def test_lists_an_owners_category_keys(node: Node) -> None:
    registration, _ = node.transactions.register(node.cast.patient, b"1")
    await node.solo.committed_now(registration)
    owner = node.cast.patient.principal.hex()
    (found,) = await pages(node, f"/v1/patients/{owner}/categories")
    path = f"/v1/patients/{owner}/categories/{found['category']}/{found['author']}"
    one = (await node.get(path, node.cast.patient)).document
    assert one == found
    seals = from_document(CategoryEntry, one["entry"]).seals.hex()
    key = f"{owner}{found['category']}{found['author']}00000000"
    sealed = await node.get(f"/v1/attachments/{seals}?key={key}", node.cast.patient)
    assert (sealed.status, is_hash_of(bytes.fromhex(seals), sealed.body)) == (200, True)


async def test_returns_members_and_principals(node: Node) -> None:
    members = (await node.get("/v1/members", node.cast.device)).document["members"]
    names = [from_document(OrganizationEntry, each).id for each in members]
    assert names == ["hospital-a", "hospital-b", "wholesaler"]
    device = node.cast.device.principal.hex()
    own = (await node.get(f"/v1/principals/{device}", node.cast.device)).document
    assert from_document(PrincipalEntry, own["principal"]).kind == "device"


async def test_chain_time_is_the_latest_blocks_timestamp(node: Node) -> None:
    registration, _ = node.transactions.register(node.cast.patient)
    await node.solo.committed_now(registration)
    reported = (await node.get("/v1/time", node.cast.patient)).document
    block = (await node.get("/v1/blocks/1", node.cast.administrator)).document
    assert reported == {"height": 1, "timestamp_ms": block["header"]["timestamp_ms"]}


async def test_reports_status_health_and_metrics(node: Node) -> None:
    operator = node.cast.administrator
    assert (await node.get("/v1/status", operator)).document["node"] == "hospital-a"
    assert (await node.get("/v1/peers", operator)).document == {"peers": []}
    assert (await node.get("/v1/consensus", operator)).document == {"view": 0}
    (sample,) = (await node.get("/v1/activity", operator)).document["samples"]
    assert list(sample.values()) == [5_000, 0.5, None, 3]
    metrics = (await node.get("/metrics", operator)).body.decode()
    line = 'medlock_http_requests_total{method="GET",route="/v1/status",status="200"} 1.0'
    assert line in metrics
    assert (await node.get("/readyz")).status == 200
    node.solo.is_ready = False
    lacking = await node.get("/readyz")
    assert (lacking.status, lacking.code) == (503, "node.not_ready")
    assert lacking.document["reasons"] == [each.document() for each in node.solo.reasons()]
    assert (await node.get("/healthz")).status == 200


async def test_evidence_is_verifiable_from_the_response_alone(node: Node) -> None:
    key, genesis_hash = SigningKey(b"k" * 32), node.solo.genesis.hash
    votes = []
    for block_hash in (b"x" * 32, b"y" * 32):
        message = Prepare(7, 1, block_hash)
        signature = key.sign(genesis_hash, Domain.PREPARE, MESSAGE.encode(message))
        votes.append(SignedVote("hospital-b", message, signature))
    node.solo.evidence = (VerifiedEvidence(Evidence(*votes), key.public),)
    answer = await node.get("/v1/evidence", node.cast.administrator)
    (found,) = from_document(EvidenceList, answer.document).evidence
    assert (found.member, found.kind, found.height, found.view) == ("hospital-b", "prepare", 7, 1)
    assert {vote.block_hash for vote in found.votes} == {b"x" * 32, b"y" * 32}
    assert all(verify(found.key, vote.signature, vote.signed) for vote in found.votes)


@pytest.mark.threads
async def test_chain_is_a_snapshot_for_one_caller_at_a_time(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, released = threading.Event(), threading.Event()

    def paused(*arguments: Any) -> Iterator[bytes]:
        for frame in export_chain(*arguments):
            yield frame
            begun.set()
            assert released.wait(TIMEOUT_S)

    monkeypatch.setattr(routes, "export_chain", paused)
    for _ in range(2):
        await node.solo.committed_now(node.transactions.enroll(node.transactions.newcomer()))
    height, state = node.solo.store.tip().header.height, list(node.solo.store.state.scan(b""))
    first = asyncio.create_task(node.get(f"/v1/chain?from={height}", node.cast.administrator))
    await async_until(begun.is_set)
    await node.solo.committed_now(node.transactions.enroll(node.transactions.newcomer()))
    second = await node.get("/v1/chain", node.cast.administrator)
    released.set()
    assert (second.status, second.code) == (503, "chain.exporting")
    reader = ChainReader([(await first).body], height)
    assert [entry.block.header.height for _, entry in reader.blocks()] == [height]
    assert [each for page in reader.state() for each in page] == state


@pytest.mark.threads
async def test_caller_that_stops_reading_the_chain_is_dropped(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = threading.Event()

    def endless(*_: Any) -> Iterator[bytes]:
        try:
            while True:
                yield bytes(1 << 20)
        finally:
            ended.set()

    headers = {"Authorization": f"Bearer {await node.token(node.cast.administrator)}"}
    with monkeypatch.context() as patch:
        patch.setattr(routes, "export_chain", endless)
        patch.setattr(routes, "CHUNK_S_MAX", 0.05)
        async with node.session.get(f"{node.runner.url}/v1/chain", headers=headers):
            await async_until(ended.is_set)

    async def is_served() -> bool:
        return (await node.get("/v1/chain", node.cast.administrator)).status == 200

    await async_until(is_served)
