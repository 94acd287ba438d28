"""Follows the same errors from the node through every interface."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from chain.errors import InvalidMessage, Kind, MedlockError, Rejected
from client.errors import WalletError
from client.wallets.wallet import save_wallet
from client.wire import CONTENT_TYPE, SUBMISSION, Submission
from gateway.core.chain import NoQuorum
from gateway.hl7v2.credentials import Credentials
from gateway.hl7v2.mllp import END, START, MllpServer
from ledger.schema.consent import ConsentRevoke
from node.api.server.listener import open_port
from node.backend import Busy
from node.clock import SystemClock
from node.workers import ThreadWorkers
from tests.cli.member_commands import FAST, settings
from tests.cli.terminal import Terminal
from tests.gateway.epcis.epcis_client import EpcisClient, document, event
from tests.gateway.harness import SECRET
from tests.gateway.hl7v2.feeds import ADT, adt, pid
from tests.gateway.http.harness import Harness, patient
from tests.gateway.http.helpers import save_wallets
from tests.support.randomness import random_bytes


class FutureError(MedlockError):
    """An error that no interface has heard of."""

    code, kind, field, cause = "future.denied", Kind.DENIED, "sender", "not yet"


@pytest.fixture
async def port(harness: Harness) -> AsyncIterator[MllpServer]:
    workers = ThreadWorkers(1)
    server = MllpServer(
        socket=open_port("127.0.0.1", 0),
        credentials=Credentials((replace(ADT, application="APP"),), Path(), None),
        accept=harness.a.gateway.intake.accept,
        workers=workers,
        clock=SystemClock(),
        connections_max=8,
        development=False,
    )
    task = asyncio.create_task(server.run())
    yield server
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    server.socket.close()
    workers.close()


async def acknowledgment(port: MllpServer) -> tuple[str, str]:
    """Sends a message. Returns the acknowledgment, if any, and the code that the operator sees."""
    reader, writer = await asyncio.open_connection(*port.socket.getsockname())
    writer.write(START + adt("A01", 1, pid(), "1") + END)
    reply = (await reader.read(4_096)).decode()
    writer.close()
    code = port.traffic.document()[ADT.name]["rejections"][0]["code"]
    assert not reply or f"|{code}|" in reply
    return reply.partition("MSA|")[2][:2], code


@pytest.mark.parametrize(
    ("error", "status", "issue", "exception", "hl7", "exit_code"),
    [
        (InvalidMessage("codec.malformed", "body"), 400, "structure", "Validation", "AE", 1),
        (InvalidMessage("json.too_large"), 413, "too-long", "CaptureLimitExceeded", "AE", 1),
        (Rejected("consent.too_many", "actions[0]"), 422, "business-rule", "Validation", "AE", 1),
        # A command reports an unknown outcome, because an earlier retry may have been accepted.
        (Busy("mempool.full", "full", 10), 503, "transient", "Implementation", "", 6),
        (FutureError(), 403, "forbidden", "Security", "AE", 5),
    ],
    ids=lambda value: value.code if isinstance(value, MedlockError) else None,
)
async def test_an_error_keeps_its_code_in_every_interface(
    harness: Harness,
    port: MllpServer,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    error: MedlockError,
    status: int,
    issue: str,
    exception: str,
    hl7: str,
    exit_code: int,
) -> None:
    harness.clock.follow_real_time()
    site = harness.a
    site.solo.failure = error

    fhir = await site.post("/Patient", patient("Liz"))
    assert (fhir.status, fhir.reason, fhir.issue["code"]) == (status, error.code, issue)

    epcis = await EpcisClient(site).post("/events", document(event(1)))
    assert (epcis.status, epcis.document["code"]) == (status, error.code)
    assert epcis.document["type"] == f"epcisException:{exception}Exception"

    assert await acknowledgment(port) == (hl7, error.code)

    administrator = site.staff["administrator"]
    builder = harness.builder(administrator)
    builder.add(ConsentRevoke(bytes(32)))
    body = SUBMISSION.encode(Submission(builder.sign(harness.clock.now_ms + 60_000).raw, ()))
    url, headers = f"{site.runner.url}/v1/transactions", {"Content-Type": CONTENT_TYPE}
    api = await site.ask("POST", url, who="administrator", data=body, headers=headers)
    assert api.status == status
    assert (api.document["code"], api.document["field"]) == (error.code, error.field)

    save_wallets(tmp_path, harness, [])
    save_wallet(tmp_path / "wallets" / "admin.wallet", administrator, SECRET, random_bytes, FAST)
    # The timeout is shorter than the busy node's Retry-After, so the command does not wait.
    line = f"principal block {site.staff['clinician'].principal.hex()} --as admin --timeout 9"
    with settings(tmp_path, site.runner.url):
        command = await asyncio.to_thread(Terminal(capsys).run, *line.split(), "--json")
    assert command.code == exit_code, command.err
    assert (command.error["code"], command.error["field"]) == (error.code, error.field)


async def test_a_write_that_was_not_sent_differs_from_one_that_may_commit(harness: Harness) -> None:
    for submitted, issue, code in (
        (False, "transient", "network.no_quorum"),
        (True, "timeout", "transaction.timeout"),
    ):
        harness.a.solo.failure = NoQuorum(submitted=submitted)
        reply = await harness.a.post("/Patient", patient("Liz"))
        assert (reply.status, reply.reason) == (503, code)
        assert (reply.issue["code"], reply.headers["Retry-After"]) == (issue, "2")


async def test_errors_about_the_nodes_own_files_stay_private(
    harness: Harness, port: MllpServer, caplog: pytest.LogCaptureFixture
) -> None:
    harness.a.solo.failure = WalletError("wallet.unreadable", "cannot read /srv/secret")
    for reply in (
        await harness.a.post("/Patient", patient("Liz")),
        await EpcisClient(harness.a).post("/events", document(event(1))),
    ):
        assert (reply.status, b"/srv/secret" in reply.body) == (500, False)
    assert await acknowledgment(port) == ("AE", "hl7v2.defect")
    caplog.clear()  # These incidents are expected.
