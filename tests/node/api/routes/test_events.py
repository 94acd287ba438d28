"""The event stream: in order, resumable after any event, without loss or repetition."""

import asyncio

import pytest

from chain.keys import SigningKey
from client.builder import AccessClaim
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.schema.care import EMERGENCY_SURGE, EmergencyClose, EmergencyOpen
from ledger.schema.identity_change import (
    IdentityComplete,
)
from ledger.schema.recovery import RecoveryOpen
from node.api.routes import events
from node.api.server.limits import EVENT_STREAMS_CALLER_MAX
from tests.node.api.conftest import Node
from tests.node.api.helpers import listening
from tests.support.waiting import TIMEOUT_S


async def block_of(node: Node, count: int) -> list[str]:
    """Commits a block with `count` transactions; returns their ids."""
    ids = []
    for _ in range(count):
        built = node.transactions.enroll(node.transactions.newcomer())
        await node.solo.submit(built.raw, ())
        ids.append(built.id.hex())
    node.solo.commit()
    return ids


async def test_listener_receives_new_commits(node: Node) -> None:
    await block_of(node, 1)
    async with listening(node) as stream:
        ids = await block_of(node, 2)
        first, second, block = await stream.take(3)
    assert (first.id, first.kind, first.document["id"]) == ("2.0", "transaction", ids[0])
    assert (second.id, second.document["id"]) == ("2.1", ids[1])
    assert first.document["result"] == {"code": "ok", "field": ""}
    assert (block.id, block.kind) == ("2", "block")
    assert block.document["transactions"] == 2


@pytest.mark.parametrize("seen", range(8))
async def test_resumes_without_gaps_or_duplicates(node: Node, seen: int) -> None:
    for count in (2, 0, 3):
        await block_of(node, count)
    async with listening(node, "?after=0") as stream:
        everything = [each.id for each in await stream.take(8)]
    assert everything == ["1.0", "1.1", "1", "2", "3.0", "3.1", "3.2", "3"]
    async with listening(node, last_event_id=everything[seen]) as stream:
        await block_of(node, 1)
        rest = [each.id for each in await stream.take(8 - seen - 1 + 2)]
    assert rest == [*everything[seen + 1 :], "4.0", "4"]


@pytest.mark.parametrize("event_id", ["x", "-1", "1.x", "01", "1.", "0.0", "9" * 40, "1\u0661"])
async def test_rejects_malformed_event_id(node: Node, event_id: str) -> None:
    reply = await node.get("/v1/events", node.cast.auditor, headers={"Last-Event-ID": event_id})
    assert (reply.status, reply.code) == (400, "events.wrong_id")


async def test_lagging_node_reports_that_the_event_is_ahead(node: Node) -> None:
    reply = await node.get("/v1/events", node.cast.auditor, headers={"Last-Event-ID": "5"})
    assert (reply.status, reply.code) == (409, "events.ahead")
    assert reply.document["field"] == "header.last-event-id"
    reply = await node.get("/v1/events?after=5", node.cast.auditor)
    assert (reply.status, reply.code) == (409, "events.ahead")
    assert reply.document["field"] == "query.after"


async def test_streams_per_caller_are_limited_and_freed(node: Node) -> None:
    for _ in range(EVENT_STREAMS_CALLER_MAX):
        context = listening(node)
        await context.__aenter__()
    reply = await node.get("/v1/events", node.cast.administrator)
    assert (reply.status, reply.code) == (429, "http.too_many_requests")
    await node.session.close()


async def test_a_stream_ends_with_the_token_that_opened_it(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "EVENT_BEAT_S", 0.01)
    async with listening(node) as stream:
        node.clock.now_s += 301
        assert await stream.next() is None


async def test_stream_ends_before_the_next_block_when_its_key_is_revoked(node: Node) -> None:
    auditor = node.cast.auditor
    async with listening(node, wallet=auditor) as stream:
        builder = node.transactions.builder(auditor)
        builder.rotate_keys(auditor.principal, SigningKey(b"z" * 32), None, 0)
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
        assert await stream.next() is None


async def test_stopping_node_ends_its_streams_immediately(node: Node) -> None:
    node.runner._web_runner._shutdown_timeout = 3_600  # The grace period must not be what ends it.
    async with listening(node) as stream:
        stopping = asyncio.ensure_future(node.runner.cleanup())
        assert await stream.next() is None
        await asyncio.wait_for(stopping, TIMEOUT_S)


async def break_the_glass(node: Node, patient: Wallet, times: int = 1) -> str:
    """Registers `patient` in one block. In the next, a clinician declares several emergencies, of
    which the ledger accepts the first; returns its id."""
    registered, _ = node.transactions.register(patient, b"content")
    assert (await node.solo.committed_now(registered)).ok
    cases = []
    for _ in range(times):
        builder = node.transactions.builder(node.cast.clinician)
        cases.append(builder.new_case(patient.principal))
        note = builder.note("found unconscious", patient.principal, (node.transactions.author(),))
        builder.add(EmergencyOpen(cases[-1], (), note))
        built = node.transactions.finish(builder)
        await node.solo.submit(built.raw, built.attachments)
    node.solo.commit()
    return cases[0].hex()


@pytest.mark.guarantee("P14", "P58")
async def test_patient_is_alerted_only_to_their_own_break_glass_access(node: Node) -> None:
    cast = node.cast
    case = await break_the_glass(node, cast.patient)
    other = await break_the_glass(node, cast.other_patient)
    async with listening(node, "?after=0", wallet=cast.patient) as stream:
        heard = await stream.take(5)
    assert [each.kind for each in heard] == ["block", "alert", "block", "block", "block"]
    assert heard[1].document == {
        "kind": "emergency.open",
        "patient": cast.patient.principal.hex(),
        "subject": case,
        "transaction": heard[1].document["transaction"],
    }
    assert heard[2].document == {"height": 2}
    async with listening(node, "?after=0") as stream:
        reported = [each for each in await stream.take(10) if each.kind == "alert"]
    assert [each.document["subject"] for each in reported] == [case, other]


@pytest.mark.guarantee("P58")
async def test_patient_is_alerted_to_reads_and_key_changes(node: Node) -> None:
    patient, clinician = node.cast.patient, node.cast.clinician
    registered, (record,) = node.transactions.register(patient, b"content")
    assert (await node.solo.committed_now(registered)).ok
    phone = new_wallet("patient", None, node.solo.consortium.random)
    builder = node.transactions.builder(clinician)
    builder.log_access(
        AccessClaim(patient.principal, clinician.principal, "TREAT", "author", records=(record,))
    )
    keys = card(phone)
    change = builder.new_case(patient.principal)
    builder.add(RecoveryOpen(change, clinician.principal, keys.signing_key, keys.encryption_key))
    builder.approve_by(patient.principal, phone.signing_key)
    builder.approve_change(change, node.cast.auditor)
    async with listening(node, wallet=patient) as stream:
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
        heard = await stream.take(3)
    assert [each.document.get("kind") for each in heard] == [
        "access.log",
        "recovery.open",
        "identity.approve",
    ]

    # This ends the old key's streams. The hospital's service gets the alert and passes it on.
    builder = node.transactions.builder(patient)
    builder.add(IdentityComplete(change))
    async with listening(node, wallet=node.cast.service) as stream:
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
        (alert,) = await stream.take(1)
    assert alert.document.get("kind") == "identity.complete"


async def test_an_alert_is_repeated_if_its_transaction_event_was_not_received(node: Node) -> None:
    case = await break_the_glass(node, node.cast.patient)
    async with listening(node, last_event_id="1") as stream:
        assert [each.kind for each in await stream.take(3)] == ["alert", "transaction", "block"]
    async with listening(node, last_event_id="1", wallet=node.cast.patient) as stream:
        alert = await stream.next()
    assert alert is not None
    assert (alert.id, alert.document["subject"]) == ("", case)


async def test_rejected_transaction_causes_no_alert(node: Node) -> None:
    await break_the_glass(node, node.cast.patient, times=2)
    async with listening(node, last_event_id="1") as stream:
        heard = await stream.take(4)
    assert [each.kind for each in heard] == ["alert", "transaction", "transaction", "block"]
    assert heard[2].document["result"]["code"] == "emergency.open_already"


@pytest.mark.guarantee("P41")
async def test_emergency_surge_causes_its_own_alert(node: Node) -> None:
    registered, _ = node.transactions.register(node.cast.patient, b"content")
    assert (await node.solo.committed_now(registered)).ok
    surge = EMERGENCY_SURGE
    for _ in range(surge):
        builder = node.transactions.builder(node.cast.clinician)
        author = node.transactions.author()
        note = builder.note("found unconscious", node.cast.patient.principal, (author,))
        case = builder.open_emergency(node.cast.patient.principal, note)
        builder.add(EmergencyClose(case))
        assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    async with listening(node, "?after=1", wallet=node.cast.patient) as stream:
        heard = await stream.take(3 * surge + 1)
    kinds = [each.document["kind"] for each in heard if each.kind == "alert"]
    usual = ["emergency.open", "emergency.close"]
    assert kinds == [*usual * (surge - 1), "emergency.open", "emergency.surge", "emergency.close"]
