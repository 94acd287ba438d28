"""Tests that custodians stand in for an author whose gateway is down (ADR 0067)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import combinations
from typing import Any

import pytest
from msgspec.structs import replace

from client.builder import AccessClaim, Provision
from client.crypto.category import CategoryKey
from client.crypto.sealing import new_private_key
from client.crypto.shares import combine
from client.wallets.wallet import card
from gateway.core import failures
from gateway.core.errors import Unavailable
from gateway.keys import share_grants, splitting
from gateway.records.writing import Destination
from gateway.repository.context import OmittedRecords
from gateway.repository.errors import to_problem
from ledger.access.patient_queries import epoch, is_erased, key_grants_of
from ledger.ids import emergency_summary, new_case_id, restricted_category
from ledger.schema.consortium import (
    OrganizationRemove,
    OrganizationSuspend,
    ProposalVote,
    Subject,
    ValidatorRemove,
    concerned,
)
from ledger.schema.custodians import (
    CUSTODIAN_PAIR,
    KEY_SPLIT,
    Coverage,
    CustodiansName,
    KeySplit,
    ShareGrant,
    Split,
)
from ledger.schema.identity import OrganizationRekey
from ledger.schema.identity_change import IdentityApprove, IdentityComplete, PatientJoin
from ledger.schema.person import PatientSeparate
from ledger.schema.record import KeyGrant
from ledger.state import decoded
from tests.gateway.following import Consumers, epochs, log
from tests.gateway.harness import HOUR_MS, FourNodes, Harness, Hospitals
from tests.gateway.http.harness import hide
from tests.support.encryption import hybrid_key
from tests.support.waiting import async_until

A, B, M, W = "hospital-a", "hospital-b", "manufacturer", "wholesaler"
TEXT = b'{"resourceType":"Condition"}'


@pytest.fixture
def hospitals() -> Hospitals:
    return FourNodes()


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(share_grants, "AUTHOR_WAIT_S", 0.01)
    monkeypatch.setattr(splitting, "POLL_S", 0.01)


@asynccontextmanager
async def running(harness: Harness, *members: str) -> AsyncIterator[None]:
    sites = [{A: harness.a, B: harness.b}.get(it) or harness.hospital(it) for it in members]
    async with asyncio.TaskGroup() as tasks:
        started = [tasks.create_task(each.gateway.run()) for each in sites]
        yield
        for each in started:
            each.cancel()


async def name(harness: Harness, *members: str, coverage: Coverage = "unrestricted") -> None:
    administrator = harness.hospitals.staff[A]["administrator"]
    assert (await harness.submit(administrator, CustodiansName(members, coverage))).ok


async def write(harness: Harness, category: bytes | None = None) -> bytes:
    """Writes to Anna's emergency summary, or to `category`."""
    anna = harness.anna.principal
    to = Destination(anna, category or emergency_summary(anna))
    return (
        await harness.a.gateway.writer.write([to], lambda it: it.put(to, TEXT), has_room=True)
    ).outcome


async def decide(harness: Harness, *subjects: Subject) -> None:
    staff = harness.hospitals.staff
    for subject in subjects:
        builder = harness.builder(staff[A]["administrator"])
        proposal = builder.open_proposal(subject)
        assert (await harness.finish(builder)).ok
        for each in (it for it in (A, B, M, W) if it != concerned(subject)):
            await harness.submit(staff[each]["administrator"], ProposalVote(proposal, "for"))


def split_of(harness: Harness, record: bytes) -> Split | None:
    return KEY_SPLIT.get(decoded(harness.solo.store.state), *harness.name(record).parts)


def awaited(error: Unavailable) -> list[tuple[str, str]]:
    """Returns the roles and members that both a FHIR error and a search's warning name."""
    omitted = OmittedRecords()
    omitted.keep_opened([(b"record", error)])
    issues: list[Any] = [it.document() for it in (*to_problem(error).issues, *omitted.warnings())]
    named, warned = (each.get("extension", []) for each in issues)
    assert named == warned
    prefix = "urn:medlock:extension:awaited-"
    return [(it["url"].removeprefix(prefix), it["valueIdentifier"]["value"]) for it in named]


@pytest.mark.parametrize("custodians", [(M, W), (W, B)])
@pytest.mark.guarantee("G31")
async def test_reads_without_the_author_until_the_consent_ends(
    harness: Harness, custodians: tuple[str, str]
) -> None:
    await harness.register()
    await name(harness, *custodians)
    record = await write(harness)
    assert (
        split_of(harness, await write(harness, restricted_category(harness.anna.principal))) is None
    )
    await harness.grant(until_ms=harness.clock.now_ms + HOUR_MS)
    async with running(harness, *custodians):
        (opened,) = await harness.b.reader.open(harness.b.requester(), [record])
    assert (opened.content, len(harness.accesses())) == (TEXT, 1)
    harness.clock.now_s += 7_200
    later = await write(harness)
    assert harness.name(later).epoch == 1
    assert split_of(harness, later) is not None


async def test_custodians_and_rotation_follow_a_join(harness: Harness) -> None:
    """Anna's card is from hospital B, and hospital A joins its own ID for her to it."""
    anna, staff, writer = harness.anna, harness.hospitals.staff[A], harness.a.gateway.writer
    service, doctor, officer = (staff[each] for each in ("service", "clinician", "auditor"))
    builder = harness.b.chain.builder()
    builder.register_patient(card(anna), anna.signing_key, harness.b.chain.recipient)
    assert (await harness.finish(builder)).ok
    builder = harness.builder(anna)
    consent = builder.grant_consent(anna.principal, harness.a.chain.owner, Provision("permit"))
    assert (await harness.finish(builder)).ok
    await name(harness, M, W)
    guest = writer.new_patient(demo_wallet=False)
    to = Destination(guest.principal)

    async def change(proposal: PatientJoin | PatientSeparate) -> None:
        assert (await harness.submit(service, proposal)).ok
        approval = IdentityApprove(proposal.change, officer.principal)
        assert (await harness.submit(officer, approval)).ok

    async def rotated_to(number: int) -> None:
        parts = (*harness.name(record).parts[:3], number)
        await async_until(lambda: epoch(harness.solo.store.state, *parts) is not None)

    def shares() -> list[tuple[bytes, int]]:
        granted = key_grants_of(harness.solo.store.state, guest.principal, 9)
        return [(each.reader, len(each.entry.shares)) for each in granted]

    record = (await writer.write([], lambda it: it.put(to, TEXT), patients=[guest])).outcome
    join, undo = (new_case_id(it.principal, bytes(16), service.principal) for it in (guest, anna))
    await change(PatientJoin(join, doctor.principal, anna.principal, ()))
    assert (await harness.submit(anna, IdentityComplete(join))).ok
    builder = harness.builder(anna)
    builder.log_access(
        AccessClaim(guest.principal, anna.principal, "PATRQT", "patient", None, (record,))
    )
    assert (await harness.finish(builder)).ok
    async with running(harness, M, W):
        await async_until(lambda: shares() == [(anna.principal, 2)])
    consumers = Consumers(harness, harness.a)
    async with consumers.following():
        await rotated_to(1)
        await consumers.settled()
        await harness.revoke(consent)
        await rotated_to(2)
        await change(PatientSeparate(undo, doctor.principal, guest.principal, ()))
        await rotated_to(3)


async def test_new_patients_key_commits_with_its_shares(harness: Harness) -> None:
    await name(harness, M, W)
    writer = harness.a.gateway.writer
    patient = writer.new_patient(demo_wallet=False)
    written = await writer.write(
        [], lambda it: it.put(Destination(patient.principal), TEXT), patients=[patient]
    )
    assert split_of(harness, written.outcome) is not None


async def test_reader_names_an_absent_or_lying_custodian(harness: Harness) -> None:
    await harness.register()
    await name(harness, M, W)
    record = await write(harness)
    access = await log(harness, harness.b, await harness.grant(), records=[record])
    async with running(harness, M):
        await async_until(lambda: epochs(harness) == [0])
    hasty = harness.hospital(B, grant_timeout_s=0.01).reader
    with pytest.raises(
        Unavailable, match=f"{A}'s node to grant the key; its key custodian {W} is unreachable"
    ) as absent:
        await hasty.open(harness.b.requester(), [record])
    assert awaited(absent.value) == [("member", A), ("custodian", W)]
    builder, key, split = (
        harness.hospital(W).chain.builder(),
        harness.name(record),
        split_of(harness, record),
    )
    assert split is not None
    wrong = builder._seal(CategoryKey(key, bytes(32)), (harness.b.chain.recipient,))
    builder.add(
        ShareGrant(key.author, split.shares[1].commitment, KeyGrant(access, key.category, 0, wrong))
    )
    assert (await harness.finish(builder)).ok
    with pytest.raises(Unavailable, match=f"{W} sent a wrong key share"):
        await hasty.open(harness.b.requester(), [record])
    async with running(harness, A):
        (opened,) = await harness.b.reader.open(harness.b.requester(), [record])
    assert opened.content == TEXT


@pytest.mark.guarantee("G32")
async def test_changes_renew_the_shares_and_teach_a_custodian_nothing(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    keyring, state, key = (
        harness.hospital(W).keyring,
        harness.solo.store.state,
        harness.name(record),
    )
    shares, seen = [], []

    async def settled() -> Split | None:
        await async_until(lambda: not (harness.a.gateway.splitter.document() or {})["splitting"])
        assert all(is_erased(state, each) for each in seen)
        if split := split_of(harness, record):
            seen.append(split.sealed)
        return split

    await name(harness, M, W)
    async with running(harness, A):
        for pair in ((M, W), (W, M), (B, W), (M, W)):
            await name(harness, *pair)
            split = await settled()
            assert split is not None
            assert split.custodians == pair
            share = keyring.share(key, split.sealed, split.shares[pair.index(W)].commitment, A)
            assert share is not None
            shares.append(share)
        rekey = OrganizationRekey(hybrid_key(b"n" * 32), 0)
        assert (await harness.submit(harness.hospitals.staff[M]["administrator"], rekey)).ok
        assert await settled()
        by_another_client = await harness.put(TEXT, await harness.open_summary())
        await async_until(lambda: split_of(harness, by_another_client) is not None)
        await name(harness, M, W, coverage="summaries")
        assert await settled() is None
        await name(harness)
        await settled()
    assert list(CUSTODIAN_PAIR.scan(state)) == []
    assert len(set(shares)) == 4
    assert harness.general not in [*shares, *(combine(*it) for it in combinations(shares, 2))]
    assert keyring.search(key) is None


@pytest.mark.parametrize(
    ("subjects", "fate"),
    [
        ([OrganizationSuspend(W)], "is suspended"),
        ([ValidatorRemove(W, True), OrganizationRemove(W, None, "its stock")], "has left"),
    ],
)
async def test_writes_continue_without_a_custodian(
    harness: Harness, subjects: list[Subject], fate: str
) -> None:
    await harness.register()
    await name(harness, M, W)
    await decide(harness, *subjects)
    assert split_of(harness, await write(harness)) is None
    (warning,) = harness.a.gateway.splitter.warnings(in_production=False)
    assert f"{W} {fate}" in warning.cause


@pytest.mark.guarantee("G34")
async def test_write_after_replacing_a_custodian_has_a_new_key(harness: Harness) -> None:
    await harness.register()
    written = []
    for pair in ((M, W), (B, W), (B, W)):
        await name(harness, *pair)
        written.append(await write(harness))
    assert [harness.name(each).epoch for each in written] == [0, 1, 1]


@pytest.mark.guarantee("G35")
async def test_successor_erases_the_shares_that_it_would_join(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(splitting, "TRANSACTION_SPLITS_MAX", 1)
    await harness.register()
    records = []
    for pair in ((M, B), (M, W), (B, M)):
        await name(harness, *pair)
        records.append(await write(harness))
    await decide(harness, ValidatorRemove(M, True), OrganizationRemove(M, B, ""))
    records.append(await write(harness))
    async with running(harness, B):
        await async_until(lambda: not CUSTODIAN_PAIR.get(decoded(harness.solo.store.state), B, M))
    assert [split_of(harness, it) is not None for it in records] == [False, True, False, False]
    (warning,) = harness.a.gateway.splitter.warnings(in_production=False)
    assert f"{B} and {M}" in warning.cause


async def test_custodian_names_an_author_whose_share_is_wrong(harness: Harness) -> None:
    await harness.register()
    await name(harness, B, W)
    record = await write(harness)
    split, builder = split_of(harness, record), harness.a.chain.builder()
    assert split is not None
    builder.add(KeySplit(*harness.name(record).parts, replace(split, sealed=builder.attach(b"?"))))
    assert (await harness.finish(builder)).ok
    await log(harness, harness.b, await harness.grant(), records=[record])
    async with running(harness, B):
        await async_until(lambda: any(A in each.cause for each in harness.b.gateway.warnings()))
    assert epochs(harness) == []


@pytest.mark.parametrize("granter", [A, M])
async def test_late_attachment_delays_only_its_own_key(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, granter: str
) -> None:
    (late,) = await harness.register(TEXT, keep=False)
    await name(harness, M, W)
    builder, custodians = harness.a.chain.builder(), splitting.usable_custodians(harness.a.chain)
    builder.split_key(harness.general, custodians)
    assert (await harness.finish(builder)).ok
    beside, after = await write(harness), await write(harness, b"c" * 16)
    consent = await harness.grant()
    await log(harness, harness.b, consent, records=sorted([late, beside]))
    await log(harness, harness.b, consent, records=[after])
    digest = split_of(harness, late).sealed
    if granter == A:
        digest = epoch(harness.solo.store.state, *harness.name(late).parts).seals
        monkeypatch.setattr(failures, "RETRY_S_MIN", 0.05)
    async with running(harness, granter):
        with monkeypatch.context() as patch:
            hide(harness, patch, digest)
            await async_until(lambda: len(epochs(harness)) == 2)
        await async_until(lambda: len(epochs(harness)) == 3)


@pytest.mark.parametrize(
    ("granters", "is_replaced", "cause"),
    [
        ((M, W), False, "lacks its own"),
        ((A,), False, "lacks its own"),
        ((M, W), True, "may lack the key"),
    ],
)
async def test_reader_that_lost_its_key_blames_no_custodian(
    harness: Harness, granters: tuple[str, ...], is_replaced: bool, cause: str
) -> None:
    await harness.register()
    await name(harness, M, W)
    record = await write(harness)
    await log(harness, harness.b, await harness.grant(), records=[record])
    for each in granters:
        before = harness.height()
        async with running(harness, each):
            await async_until(lambda before=before: harness.height() > before and epochs(harness))
    reader, other = (
        harness.hospital(B, grant_timeout_s=0.01),
        new_private_key(harness.hospitals.random),
    )
    reader.chain.wallet = replace(reader.chain.wallet, organization_keys=(other,))
    if is_replaced:
        administrator = harness.hospitals.staff[B]["administrator"]
        assert (await harness.submit(administrator, OrganizationRekey(other.public, 0))).ok
    with pytest.raises(Unavailable, match=cause) as caught:
        await reader.reader.open(reader.requester(), [record])
    assert "custodian" not in dict(awaited(caught.value))
