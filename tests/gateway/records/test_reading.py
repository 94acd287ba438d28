"""Tests that plaintext is returned only with permission and only after the access is logged."""

import asyncio
from unittest.mock import create_autospec

import pytest

from client.builder import Provision
from client.crypto.category import seal_category_key
from client.crypto.content import content_id_of, seal_content
from client.wallets.wallet import recipient
from gateway.core.contents import Contents
from gateway.core.errors import (
    Denied,
    Erased,
    Retracted,
    TooLarge,
    Unavailable,
    Unknown,
    Unreadable,
)
from gateway.fhir.demographics import Demographics
from gateway.records.permissions import Group, Requester
from gateway.records.reading import AuditedReader
from gateway.repository.resources import resource_of
from ledger.access import patient_queries
from ledger.access.accesses import REPEAT_MS
from ledger.ids import new_case_id
from ledger.schema.care import EmergencyOpen, ErasureApprove, ErasureRequest
from ledger.schema.consent import ConsentRevoke
from ledger.schema.fields import Period
from ledger.schema.record import RecordAmend
from node.backend import Busy
from storage.errors import AttachmentMissing
from tests.gateway.harness import DAY_MS, Harness
from tests.support.vaults import stored_key
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


def groups_of(reader: AuditedReader, requester: Requester, owner: bytes) -> tuple[Group, ...]:
    with reader.decider.permissions_for(requester) as permissions:
        return permissions.groups(owner)


async def test_author_read_is_logged(harness: Harness) -> None:
    first, second = await harness.register(TEXT, b"another")
    height = harness.height()
    opened = await harness.a.reader.open(harness.a.requester(), [second, first])
    assert [each.content for each in opened] == [b"another", TEXT]
    assert [each.record for each in opened] == [second, first]
    (entry,) = harness.accesses()
    assert entry.basis == "author"
    assert entry.records == tuple(sorted((first, second)))
    assert entry.actor == harness.a.clinician.principal
    assert harness.height() == height + 1
    assert opened[0].name == harness.name(second)
    found = patient_queries.access(harness.solo.store.state, opened[0].access or b"")
    assert found == entry
    place = harness.solo.store.find_transaction(opened[0].transaction or b"")
    assert place == (height + 1, 0)


@pytest.mark.parametrize("name", [b"div", rb"\u0064iv"])
async def test_unsafe_narrative_from_an_author_is_not_displayed(
    harness: Harness, name: bytes
) -> None:
    """The harness's hospitals write content without validating it."""
    narrative = b'{"' + name + b'":"<div onclick=\'a()\'>a</div>","status":"generated"}'
    (record,) = await harness.register(b'{"resourceType":"Condition","text":' + narrative + b"}")
    (opened,) = await harness.a.reader.open(harness.a.requester(), [record])
    assert b"onclick" in opened.content
    shown = resource_of(opened)
    assert "onclick" not in str(shown)
    assert "hidden because it is not safe" in str(shown["text"])


@pytest.mark.guarantee("P4", "C6")
async def test_nothing_is_decrypted_before_the_access_is_committed(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    (record,) = await harness.register(TEXT)
    harness.solo.autocommit = False
    decrypt = create_autospec(Contents.open, side_effect=Contents.open)
    monkeypatch.setattr(Contents, "open", decrypt)
    opening = asyncio.create_task(harness.a.reader.open(harness.a.requester(), [record]))
    await async_until(lambda: bool(harness.solo._pool))
    assert not decrypt.called
    harness.solo.commit()
    (read,) = await opening
    assert decrypt.call_count == 1
    # Only a reader that really waited for the commit can know the access ID.
    assert [patient_queries.access(harness.solo.store.state, read.access or b"")] == list(
        harness.accesses()
    )


async def test_denial_for_a_period_leaves_other_records_readable(
    harness: Harness,
) -> None:
    await harness.register(TEXT)
    harness.clock.now_s += 60
    until_ms = harness.clock.now_ms
    builder = harness.builder(harness.anna)
    provision = Provision("deny", data_period=Period(0, until_ms))
    builder.grant_consent(harness.anna.principal, harness.a.clinician.principal, provision)
    assert (await harness.finish(builder)).ok
    assert harness.general is not None
    later = await harness.put(b"later", await harness.rotate(harness.general))
    opened = tuple(
        (await harness.a.reader.open_groups(harness.a.requester(), harness.anna.principal)).values()
    )
    assert [each.record for each in opened] == [later]


async def test_other_hospital_is_denied_without_a_consent(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    with pytest.raises(Denied) as denied:
        await harness.b.reader.open(harness.b.requester(), [record])
    assert denied.value.decision.why == "nothing_permits"
    with pytest.raises(Denied):
        await harness.b.reader.open_groups(harness.b.requester(), harness.anna.principal)
    with pytest.raises(Denied):
        await harness.b.reader.stream(harness.b.requester(), record)
    assert harness.accesses() == []


async def test_author_grants_the_key_after_a_consented_access(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    consent = await harness.grant()
    async with harness.granting_keys(harness.general):
        (opened,) = await harness.b.reader.open(harness.b.requester(), [record])
    assert opened.content == TEXT
    (entry,) = harness.accesses()
    assert (entry.basis, entry.cited) == ("consent", consent)
    # The key is cached, so the next read needs no grant, but it is still logged.
    assert stored_key(harness.b.vault, harness.name(record)) == harness.general
    await harness.b.reader.open(harness.b.requester(), [record])
    assert len(harness.accesses()) == 2


async def test_standing_key_works_without_the_authors_node(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    await harness.grant(standing=(harness.general,))
    (opened,) = await harness.b.reader.open(harness.b.requester(), [record])
    assert opened.content == TEXT
    assert len(harness.accesses()) == 1


async def test_missing_key_grant_error_names_the_author(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    await harness.grant()
    hospital = harness.hospital("hospital-b", grant_timeout_s=0.05)
    with pytest.raises(Unavailable) as waiting:
        await hospital.reader.open(hospital.requester(), [record])
    assert waiting.value.code == "key.not_granted"
    assert waiting.value.cause == "waiting for hospital-a's node to grant the key"
    assert len(harness.accesses()) == 1
    hospital.local_log.close()


async def test_finds_a_granted_key_whose_attachment_arrives_late(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    await harness.grant()
    read = harness.solo.attachments.read
    looks = 0

    def late(digest: bytes) -> bytes:
        nonlocal looks
        entry = patient_queries.key_grants_of(harness.solo.store.state, harness.anna.principal, 1)
        if entry and digest == entry[0].entry.sealed:
            looks += 1
            if looks < 3:
                raise AttachmentMissing(digest.hex())
        return read(digest)

    harness.solo.attachments.read = late  # type: ignore[method-assign]
    async with harness.granting_keys(harness.general):
        (opened,) = await harness.b.reader.open(harness.b.requester(), [record])
    assert opened.content == TEXT


async def test_patient_authored_record_waits_for_the_patient(harness: Harness) -> None:
    await harness.register(TEXT)
    builder = harness.builder(harness.anna)
    key = builder.open_category(harness.anna.principal, (recipient(harness.anna),))
    report = builder.put(b"dizzy", key)
    assert (await harness.finish(builder)).ok
    await harness.grant()
    hospital = harness.hospital("hospital-b", grant_timeout_s=0.05)
    with pytest.raises(Unavailable) as waiting:
        await hospital.reader.open(hospital.requester(), [report])
    assert waiting.value.cause == "waiting for the patient to grant the key"
    hospital.local_log.close()


async def test_old_version_is_decrypted_with_its_own_epoch(harness: Harness) -> None:
    (old,) = await harness.register(TEXT, keep=False)
    assert harness.general is not None
    fresh = await harness.rotate(harness.general)
    new = await harness.put(b"after the rotation", fresh)
    # The vault is empty, so both keys come from their epochs' seals.
    opened = await harness.a.reader.open(harness.a.requester(), [old, new])
    assert [each.content for each in opened] == [TEXT, b"after the rotation"]
    assert [each.name.epoch for each in opened] == [0, 1]


async def test_revocation_denies_the_next_read(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    consent = await harness.grant(standing=(harness.general,))
    await harness.b.reader.open(harness.b.requester(), [record])
    await harness.revoke(consent)
    with pytest.raises(Denied):
        await harness.b.reader.open(harness.b.requester(), [record])
    assert len(harness.accesses()) == 1


async def test_consent_revoked_before_the_commit_gives_no_plaintext(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    consent = await harness.grant(standing=(harness.general,))
    await harness.b.reader.open(harness.b.requester(), [record])
    harness.clock.now_s += REPEAT_MS / 1_000 + 1
    harness.solo.autocommit = False
    opening = asyncio.create_task(harness.b.reader.outcomes(harness.b.requester(), [record]))
    await async_until(lambda: len(harness.solo._pool) == 1)
    builder = harness.builder(harness.anna)
    builder.add(ConsentRevoke(consent))
    built = harness.sign(builder)
    await harness.solo.submit(built.raw, built.attachments)
    # Put the revocation first in the block that contains both.
    harness.solo._pool = dict(reversed(harness.solo._pool.items()))
    height = harness.solo.commit()
    (outcome,) = await opening
    assert isinstance(outcome, Denied)
    assert outcome.decision.why == "nothing_permits"
    results = harness.solo.store.results(height)
    assert results is not None
    assert [each.code for each in results][1] == "access.basis_not_active"
    assert len(harness.accesses()) == 1


async def test_read_falls_back_to_another_consent(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    category = harness.general.name.category
    first = await harness.grant(standing=(harness.general,), categories=(category,))
    harness.solo.autocommit = False
    opening = asyncio.create_task(harness.b.reader.outcomes(harness.b.requester(), [record]))
    await async_until(lambda: len(harness.solo._pool) == 1)
    harness.solo.autocommit = True
    waiting, harness.solo._pool = harness.solo._pool, {}
    second = await harness.grant()
    await harness.revoke(first)
    harness.solo._pool = waiting
    harness.solo.commit()
    (opened,) = await opening
    assert getattr(opened, "content", None) == TEXT
    (entry,) = harness.accesses()
    assert entry.cited == second


@pytest.mark.guarantee("P39")
async def test_emergency_opens_only_the_summary(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    summary = await harness.put(b"allergic to penicillin", await harness.open_summary())
    clinician, requester = harness.b.clinician, harness.b.requester("ETREAT")
    with pytest.raises(Denied):
        await harness.b.reader.open(requester, [summary])
    case = new_case_id(harness.anna.principal, b"broken glass 016", clinician.principal)
    builder = harness.builder(clinician)
    readers = (recipient(harness.anna),)
    builder.add(EmergencyOpen(case, (), builder.note("why", harness.anna.principal, readers)))
    assert (await harness.finish(builder)).ok
    name = harness.name(summary)
    key = stored_key(harness.a.vault, name)
    assert key is not None
    async with harness.granting_keys(key):
        (opened,) = await harness.b.reader.open(requester, [summary])
    assert opened.content == b"allergic to penicillin"
    (entry,) = harness.accesses()
    assert (entry.basis, entry.cited, entry.purpose) == ("emergency", case, "ETREAT")
    with pytest.raises(Denied):
        await harness.b.reader.open(requester, [record])
    with pytest.raises(Denied):
        await harness.b.reader.open(harness.b.requester("TREAT"), [summary])
    everything = tuple(
        (await harness.b.reader.open_groups(requester, harness.anna.principal)).values()
    )
    assert [each.record for each in everything] == [summary]


async def test_reading_all_records_is_logged_per_category_and_author(harness: Harness) -> None:
    contents = [f"record {number}".encode() for number in range(5)]
    records = await harness.register(*contents)
    imaging = await harness.open_category()
    picture = await harness.put(b"a picture", imaging)
    opened = tuple(
        (await harness.a.reader.open_groups(harness.a.requester(), harness.anna.principal)).values()
    )
    assert {each.record: each.content for each in opened} == {
        **dict(zip(records, contents, strict=True)),
        picture: b"a picture",
    }
    entries = harness.accesses()
    assert [each.records for each in entries] == [(), ()]
    assert len({entry.contents for entry in entries}) == 2


async def test_reading_all_records_omits_denied_categories(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    sensitive = await harness.open_category()
    await harness.put(b"sensitive", sensitive)
    assert harness.general is not None
    category = harness.general.name.category
    await harness.grant(categories=(category,), standing=(harness.general,))
    opened = tuple(
        (await harness.b.reader.open_groups(harness.b.requester(), harness.anna.principal)).values()
    )
    assert [each.record for each in opened] == [record]
    groups = groups_of(harness.b.reader, harness.b.requester(), harness.anna.principal)
    assert {each.category: each.permit for each in groups} == {
        category: True,
        sensitive.name.category: False,
    }


async def test_data_period_consent_is_evaluated_per_record(harness: Harness) -> None:
    (early,) = await harness.register(TEXT)
    assert harness.general is not None
    start_ms = harness.clock.now_ms + 30 * DAY_MS
    harness.clock.now_s += 40 * DAY_MS / 1_000
    late = await harness.put(b"late")
    await harness.grant(
        data_period=Period(start_ms, start_ms + 90 * DAY_MS), standing=(harness.general,)
    )
    requester = harness.b.requester()
    (group,) = groups_of(harness.b.reader, requester, harness.anna.principal)
    assert (group.permit, group.per_record) == (False, True)
    opened = tuple((await harness.b.reader.open_groups(requester, harness.anna.principal)).values())
    assert [each.content for each in opened] == [b"late"]
    assert harness.accesses()[0].records == (late,)
    first, second = await harness.b.reader.outcomes(requester, [early, late])
    assert isinstance(first, Denied)
    assert getattr(second, "content", None) == b"late"
    name = harness.name(late)
    with harness.b.reader.decider.permissions_for(requester) as permissions:
        place = (name.owner, name.category, name.author)
        assert permissions.sees(*place, late)
        assert not permissions.sees(*place, early)
        assert not permissions.sees(b"nobody".ljust(16), name.category, name.author, late)


async def test_versions_and_retractions(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.amend(record, 2, b"amended", harness.general)
    assert (await harness.finish(builder)).ok
    requester = harness.a.requester()
    assert (await harness.a.reader.open(requester, [record]))[0].content == b"amended"
    first = await harness.a.reader.open_version(requester, record, 1)
    assert (first.content, first.entry.version) == (TEXT, 1)
    for version in (0, 3):
        with pytest.raises(Unknown):
            await harness.a.reader.open_version(requester, record, version)
    builder = harness.a.chain.builder()
    builder.retract(record, 3)
    assert (await harness.finish(builder)).ok
    with pytest.raises(Retracted):
        await harness.a.reader.open(requester, [record])
    assert (await harness.a.reader.open_version(requester, record, 2)).content == b"amended"
    assert await harness.a.reader.open_groups(requester, harness.anna.principal) == {}
    with pytest.raises(Denied):
        await harness.b.reader.open_version(harness.b.requester(), record, 1)


async def test_earlier_version_in_another_category_needs_that_category(
    harness: Harness,
) -> None:
    (record,) = await harness.register(b"placeholder")
    assert harness.general is not None
    sensitive = await harness.open_category()
    builder = harness.a.chain.builder()
    builder.amend(record, 2, b"sensitive", sensitive)
    builder.amend(record, 3, b"no longer", harness.general)
    assert (await harness.finish(builder)).ok
    category = harness.general.name.category
    await harness.grant(categories=(category,), standing=(harness.general,))
    (current,) = await harness.b.reader.open(harness.b.requester(), [record])
    assert current.content == b"no longer"
    with pytest.raises(Denied):
        await harness.b.reader.open_version(harness.b.requester(), record, 2)
    opened = await harness.a.reader.open_version(harness.a.requester(), record, 2)
    assert opened.content == b"sensitive"
    last = harness.accesses()[-1]
    assert [each.category for each in last.contents] == [sensitive.name.category]


async def test_erased_record_cannot_be_read(harness: Harness) -> None:
    record, other = await harness.register(TEXT, b"stays")
    case = new_case_id(harness.anna.principal, b"erase one record", harness.anna.principal)
    assert (await harness.submit(harness.anna, ErasureRequest(case, None, (record,)))).ok
    administrator = harness.hospitals.staff["hospital-a"]["administrator"]
    assert (await harness.submit(administrator, ErasureApprove(case))).ok
    for hospital in (harness.a, harness.b):
        with pytest.raises(Erased):
            await hospital.reader.open(hospital.requester(), [record])
    opened = tuple(
        (await harness.a.reader.open_groups(harness.a.requester(), harness.anna.principal)).values()
    )
    assert [each.record for each in opened] == [other]
    name = harness.name(other)
    with harness.a.reader.decider.permissions_for(harness.a.requester()) as permissions:
        assert not permissions.sees(name.owner, name.category, name.author, record)
    everything = new_case_id(harness.anna.principal, b"erase all of her", harness.anna.principal)
    assert (await harness.submit(harness.anna, ErasureRequest(everything, None, ()))).ok
    assert (await harness.submit(administrator, ErasureApprove(everything))).ok
    with pytest.raises(Erased):
        await harness.a.reader.open_groups(harness.a.requester(), harness.anna.principal)


async def test_nonexistent_record_or_patient_is_unknown(harness: Harness) -> None:
    await harness.register(TEXT)
    with pytest.raises(Unknown):
        await harness.a.reader.open(harness.a.requester(), [bytes(32)])
    with pytest.raises(Unknown) as unknown:
        groups_of(harness.a.reader, harness.a.requester(), bytes(16))
    assert unknown.value.code == "patient.unknown"
    with pytest.raises(Unknown):
        await harness.a.reader.decision(harness.a.requester(), bytes(32))


async def test_foreign_or_unknown_reader_is_denied(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    for principal in (harness.b.clinician.principal, bytes(16), harness.anna.principal):
        with pytest.raises(Denied) as denied:
            await harness.a.reader.open(Requester(principal, "TREAT"), [record])
        assert denied.value.decision.why == "reader.unknown"
    administrator = harness.hospitals.staff["hospital-a"]["administrator"].principal
    with pytest.raises(Denied) as denied:
        await harness.a.reader.open(Requester(administrator, "TREAT"), [record])
    assert denied.value.decision.why == "reader.not_permitted_kind"


async def test_organization_records_are_readable_by_all_members_without_logging(
    harness: Harness,
) -> None:
    builder = harness.a.chain.builder()
    owner = harness.a.chain.owner
    key = builder.open_category(owner, (harness.a.chain.recipient, harness.b.chain.recipient))
    ward = builder.put(b'{"resourceType":"Location"}', key)
    assert (await harness.finish(builder)).ok
    height = harness.height()
    for hospital in (harness.a, harness.b):
        (opened,) = await hospital.reader.open(hospital.requester(), [ward])
        assert opened.content == b'{"resourceType":"Location"}'
        assert (opened.access, opened.transaction) == (None, None)
        (group,) = groups_of(hospital.reader, hospital.requester(), owner)
        assert (group.permit, group.decision) == (True, None)
        assert len(await hospital.reader.open_groups(hospital.requester(), owner)) == 1
    assert harness.height() == height
    with pytest.raises(Denied):
        await harness.a.reader.open(Requester(bytes(16), "TREAT"), [ward])


async def test_failed_record_does_not_affect_others(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    outcomes = await harness.a.reader.outcomes(harness.a.requester(), [record, bytes(32), record])
    assert [type(each).__name__ for each in outcomes] == ["Opened", "Unknown", "Opened"]


async def test_many_records_are_logged_in_several_entries(harness: Harness) -> None:
    contents = [f"{number}".encode() for number in range(130)]
    records = await harness.register(*contents)
    opened = await harness.a.reader.open(harness.a.requester(), records)
    assert [each.content for each in opened] == contents
    assert sorted(len(each.records) for each in harness.accesses()) == [2, 128]


async def test_content_that_contradicts_the_chain_is_unreadable(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    key = harness.general
    place = content_id_of(key, harness.hospitals.network.chain_id, record, 1)
    elsewhere = seal_content(b"moved", place, key, harness.hospitals.random)
    builder = harness.a.chain.builder()
    name = key.name
    builder.add(
        RecordAmend(
            record,
            2,
            name.category,
            name.epoch,
            builder.attach(elsewhere.attachment),
            elsewhere.key_commitment,
        )
    )
    assert (await harness.finish(builder)).ok
    with pytest.raises(Unreadable) as unreadable:
        await harness.a.reader.open(harness.a.requester(), [record])
    assert unreadable.value.code == "content.wrong_place"
    stream = await harness.a.reader.stream(harness.a.requester(), record)
    with pytest.raises(Unreadable):
        _ = [chunk async for chunk in stream.chunks]


async def test_large_content_is_streamed(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.records.decrypting.STREAM_CHUNK_BYTES", 70_000)
    await harness.register(TEXT)
    content = bytes(range(256)) * 1_600
    builder = harness.a.chain.builder()
    assert harness.general is not None
    record = builder.put(content, harness.general)
    await harness.a.chain.commit(builder)
    stream = await harness.a.reader.stream(harness.a.requester(), record)
    assert len(harness.accesses()) == 1
    chunks = [chunk async for chunk in stream.chunks]
    assert b"".join(chunks) == content
    assert len(chunks) > 1


async def test_missing_attachment_is_unavailable(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    entry = (await harness.a.reader.open(harness.a.requester(), [record]))[0].entry
    assert entry.content is not None
    harness.solo.attachments._unlist([entry.content.ciphertext], marker=None)
    with pytest.raises(Unavailable) as missing:
        await harness.a.reader.open(harness.a.requester(), [record])
    assert missing.value.code == "attachment.missing"
    harness.solo.attachments.erase([entry.content.ciphertext])
    with pytest.raises(Erased):
        await harness.a.reader.open(harness.a.requester(), [record])


async def test_busy_node_is_temporarily_unavailable(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    harness.solo.busy = Busy("mempool.full", "the mempool is full", 7)
    with pytest.raises(Unavailable) as busy:
        await harness.a.reader.open(harness.a.requester(), [record])
    assert (busy.value.code, busy.value.retry_after_s) == ("mempool.full", 7)


async def test_reads_without_the_database(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    harness.a.vault.close()
    (opened,) = await harness.a.reader.open(harness.a.requester(), [record])
    assert opened.content == TEXT


# Confidentiality.


async def test_no_clinical_text_in_files_logs_or_reprs(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    canary = b"canary diagnosis"
    (record,) = await harness.register(canary)
    person = Demographics(("canary number",), (), ("canary name",), "", "")
    name = harness.name(record)
    harness.a.persons.store(record, 1, name.category, name.author, person)
    known = harness.a.persons.entry(record)
    (opened,) = await harness.a.reader.open(harness.a.requester(), [record])
    harness.solo.is_ready = False
    await harness.a.reader.open(harness.a.requester(), [record])
    on_disk = b"".join(path.read_bytes() for path in harness.path.rglob("*") if path.is_file())
    secret = stored_key(harness.a.vault, opened.name)
    assert secret is not None
    for leaked in (b"canary", secret.secret):
        assert leaked not in on_disk
    shown = f"{opened!r} {secret!r} {known!r} {harness.a.vault!r} {caplog.text}"
    assert "canary" not in shown


async def test_undecryptable_key_makes_the_record_unreadable(harness: Harness) -> None:
    (record,) = await harness.register(TEXT, keep=False)
    assert harness.general is not None
    name = harness.general.name
    other = harness.general.name.__class__(name.owner, name.category, name.author, 7)
    wrong = seal_category_key(
        harness.general.__class__(other, harness.general.secret),
        harness.hospitals.network.chain_id,
        (harness.a.chain.recipient,),
    ).raw
    harness.solo.attachments.read = lambda digest: wrong  # type: ignore[method-assign]
    with pytest.raises(Unreadable) as unreadable:
        await harness.a.reader.open(harness.a.requester(), [record])
    assert unreadable.value.code == "sealing.does_not_open"


async def test_records_over_the_size_limit_are_not_logged(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await harness.register(bytes(1_000), bytes(1_000))
    monkeypatch.setattr(
        "gateway.records.read_decisions.WHOLE_BYTES_MAX", 3_000
    )  # Each is padded to 2 KiB.
    opened, refused = await harness.a.reader.outcomes(harness.a.requester(), [first, second])
    assert getattr(opened, "content", None) == bytes(1_000)
    assert isinstance(refused, TooLarge)
    assert [each.records for each in harness.accesses()] == [(first,)]
