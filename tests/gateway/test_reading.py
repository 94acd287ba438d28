"""From a request to plaintext: never without permission, never before the access is logged."""

import asyncio

import pytest

from client.builder import Provision
from client.crypto.category import seal_category_key
from client.crypto.content import content_id_of, seal_content
from client.wallets.wallet import recipient
from gateway.errors import (
    Denied,
    Erased,
    Retracted,
    TooLarge,
    Unavailable,
    Unknown,
    Unreadable,
)
from gateway.fhir.http.resources import resource_of
from gateway.fhir.model.demographics import Demographics
from gateway.records import reading
from gateway.records.permissions import Requester
from ledger.access import patient_queries
from ledger.ids import new_case_id
from ledger.schema.care import EmergencyOpen, ErasureApprove, ErasureRequest
from ledger.schema.consent import ConsentRevoke
from ledger.schema.fields import Period
from ledger.schema.record import RecordAmend
from node.backend import Busy
from storage.errors import AttachmentMissing
from tests.gateway.harness import DAY_MS, World, until

TEXT = b'{"resourceType":"Condition"}'


async def test_an_author_reads_what_is_its_own_and_logs_it_first(world: World) -> None:
    first, second = await world.register(TEXT, b"another")
    height = world.height()
    opened = await world.a.reader.open(world.a.requester(), [second, first])
    assert [each.content for each in opened] == [b"another", TEXT]
    assert [each.record for each in opened] == [second, first]
    (entry,) = world.accesses()
    assert entry.basis == "author"
    assert entry.records == tuple(sorted((first, second)))
    assert entry.actor == world.a.clinician.principal
    assert world.height() == height + 1
    assert opened[0].name == world.name(second)
    found = patient_queries.access(world.solo.store.state, opened[0].access or b"")
    assert found == entry
    place = world.solo.store.find_transaction(opened[0].transaction or b"")
    assert place == (height + 1, 0)


@pytest.mark.parametrize("name", [b"div", rb"\u0064iv"])
async def test_what_an_author_s_software_did_not_check_is_not_displayed(
    world: World, name: bytes
) -> None:
    """The world's hospitals seal whatever they like."""
    narrative = b'{"' + name + b'":"<div onclick=\'a()\'>a</div>","status":"generated"}'
    (record,) = await world.register(b'{"resourceType":"Condition","text":' + narrative + b"}")
    (opened,) = await world.a.reader.open(world.a.requester(), [record])
    assert b"onclick" in opened.content
    shown = resource_of(opened)
    assert "onclick" not in str(shown)
    assert "not shown" in str(shown["text"])


async def test_nothing_is_opened_before_the_log_entry_is_committed(world: World) -> None:
    (record,) = await world.register(TEXT)
    world.solo.autocommit = False
    opened = []
    world.a.reader._contents.open = opened.append  # type: ignore[method-assign,assignment]
    opening = asyncio.create_task(world.a.reader.open(world.a.requester(), [record]))
    await until(lambda: bool(world.solo._pool))
    assert not opened
    world.solo.commit()
    (read,) = await opening
    assert len(opened) == 1
    # A reader that does not wait may merely be slow, but cannot know the committed entry's id.
    assert [patient_queries.access(world.solo.store.state, read.access or b"")] == list(
        world.accesses()
    )


async def test_a_denial_for_a_period_leaves_the_own_hospital_the_other_records(
    world: World,
) -> None:
    await world.register(TEXT)
    world.clock.now_s += 60
    until_ms = world.clock.now_ms
    builder = world.builder(world.anna)
    provision = Provision("deny", data_period=Period(0, until_ms))
    builder.grant_consent(world.anna.principal, world.a.clinician.principal, provision)
    assert (await world.finish(builder)).ok
    assert world.general is not None
    later = await world.put(b"later", await world.rotate(world.general))
    opened = tuple(
        (await world.a.reader.open_groups(world.a.requester(), world.anna.principal)).values()
    )
    assert [each.record for each in opened] == [later]


async def test_without_a_consent_another_hospital_is_denied_and_told_why(world: World) -> None:
    (record,) = await world.register(TEXT)
    with pytest.raises(Denied) as denied:
        await world.b.reader.open(world.b.requester(), [record])
    assert denied.value.decision.why == "nothing_permits"
    with pytest.raises(Denied):
        await world.b.reader.open_groups(world.b.requester(), world.anna.principal)
    with pytest.raises(Denied):
        await world.b.reader.stream(world.b.requester(), record)
    assert world.accesses() == []


async def test_under_a_consent_the_author_releases_the_key_in_answer_to_the_log(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    consent = await world.grant()
    async with world.answering(world.general):
        (opened,) = await world.b.reader.open(world.b.requester(), [record])
    assert opened.content == TEXT
    (entry,) = world.accesses()
    assert (entry.basis, entry.cited) == ("consent", consent)
    # The key is kept: the next read needs nobody, but is logged as well.
    assert world.b.vault.category_key(world.name(record)) == world.general
    await world.b.reader.open(world.b.requester(), [record])
    assert len(world.accesses()) == 2


async def test_a_standing_release_needs_no_node_of_the_author(world: World) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    await world.grant(standing=(world.general,))
    (opened,) = await world.b.reader.open(world.b.requester(), [record])
    assert opened.content == TEXT
    assert len(world.accesses()) == 1


async def test_while_the_authors_node_is_silent_the_reader_is_told_what_it_waits_for(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    await world.grant()
    hospital = world.hospital("hospital-b", release_s=0.05)
    with pytest.raises(Unavailable) as waiting:
        await hospital.reader.open(hospital.requester(), [record])
    assert waiting.value.code == "key.not_released"
    assert waiting.value.cause == "waiting for hospital-a's node to release the key"
    assert len(world.accesses()) == 1
    hospital.local_log.close()


async def test_a_released_key_whose_attachment_comes_after_its_block_is_found(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    await world.grant()
    read = world.solo.attachments.read
    looks = 0

    def late(digest: bytes) -> bytes:
        nonlocal looks
        entry = patient_queries.releases_of(world.solo.store.state, world.anna.principal, 1)
        if entry and digest == entry[0].entry.sealed:
            looks += 1
            if looks < 3:
                raise AttachmentMissing(digest.hex())
        return read(digest)

    world.solo.attachments.read = late  # type: ignore[method-assign]
    async with world.answering(world.general):
        (opened,) = await world.b.reader.open(world.b.requester(), [record])
    assert opened.content == TEXT


async def test_a_patients_own_report_waits_for_the_patient(world: World) -> None:
    await world.register(TEXT)
    builder = world.builder(world.anna)
    key = builder.open_category(world.anna.principal, (recipient(world.anna),))
    report = builder.put(b"dizzy", key)
    assert (await world.finish(builder)).ok
    await world.grant()
    hospital = world.hospital("hospital-b", release_s=0.05)
    with pytest.raises(Unavailable) as waiting:
        await hospital.reader.open(hospital.requester(), [report])
    assert waiting.value.cause == "waiting for the patient to release the key"
    hospital.local_log.close()


async def test_a_version_of_a_past_epoch_is_opened_with_that_epochs_key(world: World) -> None:
    (old,) = await world.register(TEXT, keep=False)
    assert world.general is not None
    fresh = await world.rotate(world.general)
    new = await world.put(b"after the rotation", fresh)
    # Nothing is in the vault: both are found by their epochs' seals.
    opened = await world.a.reader.open(world.a.requester(), [old, new])
    assert [each.content for each in opened] == [TEXT, b"after the rotation"]
    assert [each.name.epoch for each in opened] == [0, 1]


async def test_after_a_revocation_the_next_block_denies(world: World) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    consent = await world.grant(standing=(world.general,))
    await world.b.reader.open(world.b.requester(), [record])
    await world.revoke(consent)
    with pytest.raises(Denied):
        await world.b.reader.open(world.b.requester(), [record])
    assert len(world.accesses()) == 1


async def test_a_consent_that_ends_between_decision_and_block_gives_no_plaintext(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    consent = await world.grant(standing=(world.general,))
    await world.b.reader.open(world.b.requester(), [record])
    world.solo.autocommit = False
    opening = asyncio.create_task(world.b.reader.outcomes(world.b.requester(), [record]))
    await until(lambda: len(world.solo._pool) == 1)
    builder = world.builder(world.anna)
    builder.add(ConsentRevoke(consent))
    built = world.sign(builder)
    await world.solo.submit(built.raw, built.attachments)
    # The revocation comes first in the block that carries both.
    world.solo._pool = dict(reversed(world.solo._pool.items()))
    height = world.solo.commit()
    (outcome,) = await opening
    assert isinstance(outcome, Denied)
    assert outcome.decision.why == "nothing_permits"
    results = world.solo.store.results(height)
    assert results is not None
    assert [each.code for each in results][1] == "access.basis_not_in_force"
    assert len(world.accesses()) == 1


async def test_where_another_consent_permits_the_read_rests_on_that(world: World) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    category = world.general.name.category
    first = await world.grant(standing=(world.general,), categories=(category,))
    world.solo.autocommit = False
    opening = asyncio.create_task(world.b.reader.outcomes(world.b.requester(), [record]))
    await until(lambda: len(world.solo._pool) == 1)
    world.solo.autocommit = True
    waiting, world.solo._pool = world.solo._pool, {}
    second = await world.grant()
    await world.revoke(first)
    world.solo._pool = waiting
    world.solo.commit()
    (opened,) = await opening
    assert getattr(opened, "content", None) == TEXT
    (entry,) = world.accesses()
    assert entry.cited == second


async def test_an_emergency_opens_the_summary_and_nothing_else(world: World) -> None:
    (record,) = await world.register(TEXT)
    summary = await world.put(b"allergic to penicillin", await world.open_summary())
    clinician, requester = world.b.clinician, world.b.requester("ETREAT")
    with pytest.raises(Denied):
        await world.b.reader.open(requester, [summary])
    case = new_case_id(world.anna.principal, b"broken glass 016")
    builder = world.builder(clinician)
    readers = (recipient(world.anna),)
    builder.add(EmergencyOpen(case, (), builder.note("why", world.anna.principal, readers)))
    assert (await world.finish(builder)).ok
    name = world.name(summary)
    key = world.a.vault.category_key(name)
    assert key is not None
    async with world.answering(key):
        (opened,) = await world.b.reader.open(requester, [summary])
    assert opened.content == b"allergic to penicillin"
    (entry,) = world.accesses()
    assert (entry.basis, entry.cited, entry.purpose) == ("emergency", case, "ETREAT")
    with pytest.raises(Denied):
        await world.b.reader.open(requester, [record])
    with pytest.raises(Denied):
        await world.b.reader.open(world.b.requester("TREAT"), [summary])
    everything = tuple((await world.b.reader.open_groups(requester, world.anna.principal)).values())
    assert [each.record for each in everything] == [summary]


async def test_everything_is_logged_by_category_and_author(world: World) -> None:
    contents = [f"record {number}".encode() for number in range(5)]
    records = await world.register(*contents)
    imaging = await world.open_category()
    picture = await world.put(b"a picture", imaging)
    opened = tuple(
        (await world.a.reader.open_groups(world.a.requester(), world.anna.principal)).values()
    )
    assert {each.record: each.content for each in opened} == {
        **dict(zip(records, contents, strict=True)),
        picture: b"a picture",
    }
    entries = world.accesses()
    assert [each.records for each in entries] == [(), ()]
    assert len({entry.contents for entry in entries}) == 2


async def test_everything_leaves_out_what_the_reader_may_not_see(world: World) -> None:
    (record,) = await world.register(TEXT)
    sensitive = await world.open_category()
    await world.put(b"sensitive", sensitive)
    assert world.general is not None
    category = world.general.name.category
    await world.grant(categories=(category,), standing=(world.general,))
    opened = tuple(
        (await world.b.reader.open_groups(world.b.requester(), world.anna.principal)).values()
    )
    assert [each.record for each in opened] == [record]
    groups = await world.b.reader.groups(world.b.requester(), world.anna.principal)
    assert {each.category: each.permit for each in groups} == {
        category: True,
        sensitive.name.category: False,
    }


async def test_a_consent_for_a_data_period_opens_records_one_by_one(world: World) -> None:
    (early,) = await world.register(TEXT)
    assert world.general is not None
    start_ms = world.clock.now_ms + 30 * DAY_MS
    world.clock.now_s += 40 * DAY_MS / 1_000
    late = await world.put(b"late")
    await world.grant(
        data_period=Period(start_ms, start_ms + 90 * DAY_MS), standing=(world.general,)
    )
    requester = world.b.requester()
    (group,) = await world.b.reader.groups(requester, world.anna.principal)
    assert (group.permit, group.singly) == (False, True)
    opened = tuple((await world.b.reader.open_groups(requester, world.anna.principal)).values())
    assert [each.content for each in opened] == [b"late"]
    assert world.accesses()[0].records == (late,)
    first, second = await world.b.reader.outcomes(requester, [early, late])
    assert isinstance(first, Denied)
    assert getattr(second, "content", None) == b"late"
    name = world.name(late)
    with world.b.reader.permissions_for(requester) as permissions:
        place = (name.owner, name.category, name.author)
        assert permissions.sees(*place, late)
        assert not permissions.sees(*place, early)
        assert not permissions.sees(b"nobody".ljust(16), name.category, name.author, late)


async def test_versions_and_retractions(world: World) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    builder = world.a.submitter.builder()
    builder.amend(record, 2, b"amended", world.general)
    assert (await world.finish(builder)).ok
    requester = world.a.requester()
    assert (await world.a.reader.open(requester, [record]))[0].content == b"amended"
    first = await world.a.reader.open_version(requester, record, 1)
    assert (first.content, first.entry.version) == (TEXT, 1)
    for version in (0, 3):
        with pytest.raises(Unknown):
            await world.a.reader.open_version(requester, record, version)
    builder = world.a.submitter.builder()
    builder.retract(record, 3)
    assert (await world.finish(builder)).ok
    with pytest.raises(Retracted):
        await world.a.reader.open(requester, [record])
    assert (await world.a.reader.open_version(requester, record, 2)).content == b"amended"
    assert await world.a.reader.open_groups(requester, world.anna.principal) == {}
    with pytest.raises(Denied):
        await world.b.reader.open_version(world.b.requester(), record, 1)


async def test_an_earlier_version_in_another_category_asks_for_that_category(
    world: World,
) -> None:
    (record,) = await world.register(b"placeholder")
    assert world.general is not None
    sensitive = await world.open_category()
    builder = world.a.submitter.builder()
    builder.amend(record, 2, b"sensitive", sensitive)
    builder.amend(record, 3, b"no longer", world.general)
    assert (await world.finish(builder)).ok
    category = world.general.name.category
    await world.grant(categories=(category,), standing=(world.general,))
    (current,) = await world.b.reader.open(world.b.requester(), [record])
    assert current.content == b"no longer"
    with pytest.raises(Denied):
        await world.b.reader.open_version(world.b.requester(), record, 2)
    opened = await world.a.reader.open_version(world.a.requester(), record, 2)
    assert opened.content == b"sensitive"
    last = world.accesses()[-1]
    assert [each.category for each in last.contents] == [sensitive.name.category]


async def test_what_is_erased_is_gone(world: World) -> None:
    record, other = await world.register(TEXT, b"stays")
    case = new_case_id(world.anna.principal, b"erase one record")
    assert (await world.submit(world.anna, ErasureRequest(case, None, record))).ok
    steward = world.hospitals.staff["hospital-a"]["administrator"]
    assert (await world.submit(steward, ErasureApprove(case))).ok
    for hospital in (world.a, world.b):
        with pytest.raises(Erased):
            await hospital.reader.open(hospital.requester(), [record])
    opened = tuple(
        (await world.a.reader.open_groups(world.a.requester(), world.anna.principal)).values()
    )
    assert [each.record for each in opened] == [other]
    name = world.name(other)
    with world.a.reader.permissions_for(world.a.requester()) as permissions:
        assert not permissions.sees(name.owner, name.category, name.author, record)
    everything = new_case_id(world.anna.principal, b"erase all of her")
    assert (await world.submit(world.anna, ErasureRequest(everything, None, None))).ok
    assert (await world.submit(steward, ErasureApprove(everything))).ok
    with pytest.raises(Erased):
        await world.a.reader.open_groups(world.a.requester(), world.anna.principal)


async def test_whoever_does_not_exist_is_unknown(world: World) -> None:
    await world.register(TEXT)
    with pytest.raises(Unknown):
        await world.a.reader.open(world.a.requester(), [bytes(32)])
    with pytest.raises(Unknown) as unknown:
        await world.a.reader.groups(world.a.requester(), bytes(16))
    assert unknown.value.code == "patient.unknown"
    with pytest.raises(Unknown):
        await world.a.reader.decision(world.a.requester(), bytes(32))


async def test_a_reader_of_another_hospital_or_none_is_denied(world: World) -> None:
    (record,) = await world.register(TEXT)
    for principal in (world.b.clinician.principal, bytes(16), world.anna.principal):
        with pytest.raises(Denied) as denied:
            await world.a.reader.open(Requester(principal, "TREAT"), [record])
        assert denied.value.decision.why == "reader.unknown"
    administrator = world.hospitals.staff["hospital-a"]["administrator"].principal
    with pytest.raises(Denied) as denied:
        await world.a.reader.open(Requester(administrator, "TREAT"), [record])
    assert denied.value.decision.why == "reader.not_permitted_kind"


async def test_every_member_reads_an_organisations_own_records_and_nobody_logs_it(
    world: World,
) -> None:
    builder = world.a.submitter.builder()
    owner = world.a.submitter.owner
    key = builder.open_category(owner, (world.a.submitter.recipient, world.b.submitter.recipient))
    ward = builder.put(b'{"resourceType":"Location"}', key)
    assert (await world.finish(builder)).ok
    height = world.height()
    for hospital in (world.a, world.b):
        (opened,) = await hospital.reader.open(hospital.requester(), [ward])
        assert opened.content == b'{"resourceType":"Location"}'
        assert (opened.access, opened.transaction) == (None, None)
        (group,) = await hospital.reader.groups(hospital.requester(), owner)
        assert (group.permit, group.decision) == (True, None)
        assert len(await hospital.reader.open_groups(hospital.requester(), owner)) == 1
    assert world.height() == height
    with pytest.raises(Denied):
        await world.a.reader.open(Requester(bytes(16), "TREAT"), [ward])


async def test_one_record_that_is_refused_does_not_take_others_along(world: World) -> None:
    (record,) = await world.register(TEXT)
    outcomes = await world.a.reader.outcomes(world.a.requester(), [record, bytes(32), record])
    assert [type(each).__name__ for each in outcomes] == ["Opened", "Unknown", "Opened"]


async def test_many_records_are_logged_in_several_entries(world: World) -> None:
    contents = [f"{number}".encode() for number in range(130)]
    records = await world.register(*contents)
    opened = await world.a.reader.open(world.a.requester(), records)
    assert [each.content for each in opened] == contents
    assert sorted(len(each.records) for each in world.accesses()) == [2, 128]


async def test_content_that_does_not_fit_the_chain_is_unreadable(world: World) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    key = world.general
    place = content_id_of(key, world.hospitals.network.chain_id, record, 1)
    elsewhere = seal_content(b"moved", place, key, world.hospitals.random)
    builder = world.a.submitter.builder()
    name = key.name
    builder.add(
        RecordAmend(record, 2, name.category, name.epoch, elsewhere.hash, elsewhere.key_commitment)
    )
    builder._attach(elsewhere.attachment)
    assert (await world.finish(builder)).ok
    with pytest.raises(Unreadable) as unreadable:
        await world.a.reader.open(world.a.requester(), [record])
    assert unreadable.value.code == "content.wrong_place"
    stream = await world.a.reader.stream(world.a.requester(), record)
    with pytest.raises(Unreadable):
        _ = [piece async for piece in stream.pieces]


async def test_a_large_content_is_streamed(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reading, "PIECE_BYTES", 70_000)
    await world.register(TEXT)
    content = bytes(range(256)) * 1_600
    builder = world.a.submitter.builder()
    assert world.general is not None
    record = builder.put(content, world.general)
    await world.a.submitter.commit(builder)
    stream = await world.a.reader.stream(world.a.requester(), record)
    assert len(world.accesses()) == 1
    pieces = [piece async for piece in stream.pieces]
    assert b"".join(pieces) == content
    assert len(pieces) > 1


async def test_an_attachment_that_is_still_on_its_way_is_unavailable(world: World) -> None:
    (record,) = await world.register(TEXT)
    entry = (await world.a.reader.open(world.a.requester(), [record]))[0].entry
    assert entry.content is not None
    world.solo.attachments._destroy([entry.content.ciphertext], leave=None)
    with pytest.raises(Unavailable) as missing:
        await world.a.reader.open(world.a.requester(), [record])
    assert missing.value.code == "attachment.missing"
    world.solo.attachments.erase([entry.content.ciphertext])
    with pytest.raises(Erased):
        await world.a.reader.open(world.a.requester(), [record])


async def test_a_busy_node_is_unavailable_for_a_while(world: World) -> None:
    (record,) = await world.register(TEXT)
    world.solo.busy = Busy("mempool.full", "the mempool is full", 7)
    with pytest.raises(Unavailable) as busy:
        await world.a.reader.open(world.a.requester(), [record])
    assert (busy.value.code, busy.value.retry_after_s) == ("mempool.full", 7)


async def test_a_record_is_read_without_the_database(world: World) -> None:
    (record,) = await world.register(TEXT)
    world.a.vault.close()
    (opened,) = await world.a.reader.open(world.a.requester(), [record])
    assert opened.content == TEXT


# What must not leak.


async def test_no_clinical_text_in_the_vault_in_logs_or_in_what_is_shown(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    canary = b"canary diagnosis"
    (record,) = await world.register(canary)
    person = Demographics(("canary number",), (), ("canary name",), "", "")
    name = world.name(record)
    world.a.vault.keep_person(record, 1, name.category, name.author, person)
    known = world.a.vault.entry(record)
    (opened,) = await world.a.reader.open(world.a.requester(), [record])
    world.solo.is_ready = False
    await world.a.reader.open(world.a.requester(), [record])
    on_disk = b"".join(path.read_bytes() for path in world.path.rglob("*") if path.is_file())
    secret = world.a.vault.category_key(opened.name)
    assert secret is not None
    for leaked in (b"canary", secret.secret):
        assert leaked not in on_disk
    shown = f"{opened!r} {secret!r} {known!r} {world.a.vault!r} {caplog.text}"
    assert "canary" not in shown


async def test_a_key_that_does_not_open_is_the_authors_fault(world: World) -> None:
    (record,) = await world.register(TEXT, keep=False)
    assert world.general is not None
    name = world.general.name
    other = world.general.name.__class__(name.owner, name.category, name.author, 7)
    wrong = seal_category_key(
        world.general.__class__(other, world.general.secret),
        world.hospitals.network.chain_id,
        (world.a.submitter.recipient,),
    ).raw
    world.solo.attachments.read = lambda digest: wrong  # type: ignore[method-assign]
    with pytest.raises(Unreadable) as unreadable:
        await world.a.reader.open(world.a.requester(), [record])
    assert unreadable.value.code == "sealing.does_not_open"


async def test_what_is_too_much_for_one_read_is_not_logged_either(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await world.register(bytes(1_000), bytes(1_000))
    monkeypatch.setattr(reading, "WHOLE_BYTES_MAX", 1_500)
    opened, refused = await world.a.reader.outcomes(world.a.requester(), [first, second])
    assert getattr(opened, "content", None) == bytes(1_000)
    assert isinstance(refused, TooLarge)
    assert [each.records for each in world.accesses()] == [(first,)]
