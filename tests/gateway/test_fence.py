"""A write that depends on a lookup is stored once, however its first attempt ended."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from chain.errors import InvalidMessage, Rejected
from chain.transaction import BODY, SIGNED
from client.builder import Provision
from client.wallets.wallet import load_wallet
from gateway.database.sqlite import DATABASE_FILE
from gateway.epcis.service.supply import DEFAULTS
from ledger import queries
from ledger.actions import kind_of
from ledger.schema.consortium import GatewayFence
from ledger.schema.identity import PRINCIPAL
from ledger.schema.identity_change import IDENTITY_CHANGE
from ledger.schema.record import CATEGORY, CategoryOpen
from node.backend import Busy
from node.blocks.admission import Offered
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, merge, open_ward, oru, pid
from tests.gateway.http.harness import SECRET, hospital, observation, patient
from tests.node.api.solo import Solo
from tests.support import campaign
from tests.support.waiting import async_until

DOCTOR = {"resourceType": "Practitioner", "identifier": [{"system": "urn:staff", "value": "7"}]}
BY_NUMBER = "/Practitioner?identifier=urn:staff|7"
Send = Callable[[], Awaitable[bool]]
"""Sends a write, and returns False if it must be sent again."""


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def gossip(node: Solo, offered: Offered) -> bytes:
    """Puts a transaction into the mempool, even if the ledger will reject it. Returns its ID."""
    (admitted,) = node._admission.admit([offered], node.genesis.parameters, strict=False)
    if isinstance(admitted, InvalidMessage):  # A retry has committed the same ciphertext.
        assert admitted.code == "attachment.committed_already"
        return SIGNED.decode(offered.raw).id
    return node._take(admitted)


@dataclass
class Delay:
    """Keeps one of hospital A's transactions in another node's mempool."""

    ward: Ward
    held: Offered | None = None
    waiter: asyncio.Task[Any] | None = None
    timeout: asyncio.Event = field(default_factory=asyncio.Event)

    @contextmanager
    def holding(self, kind: type = GatewayFence) -> Iterator[None]:
        """Holds the next transaction with this kind of action. Its sender waits for `timeout`."""
        node = self.ward.harness.a.solo
        submit, committed = node.submit, node.committed

        async def hold(raw: bytes, attachments: Sequence[bytes]) -> bytes:
            if self.held or kind not in map(kind_of, BODY.decode(SIGNED.decode(raw).body).actions):
                return await submit(raw, attachments)
            self.held, self.waiter = Offered(raw, attachments), asyncio.current_task()
            return b""

        async def wait(transaction: bytes, timeout_s: float) -> Any:
            if transaction:
                return await committed(transaction, timeout_s)
            await self.timeout.wait()
            return await committed(SIGNED.decode(self.held.raw).id, 0)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node, "submit", hold)
            patch.setattr(node, "committed", wait)
            yield

    async def start(self, send: Send) -> asyncio.Task[bool]:
        request = asyncio.create_task(send())
        await async_until(lambda: self.held or request.done(), "the write", poll_s=0.001)
        assert self.held, request.result()
        return request

    async def time_out(self, send: Send, kind: type = GatewayFence) -> None:
        self.timeout.set()
        with self.holding(kind):
            assert not await send()

    def arrive(self) -> None:
        """Makes the transaction the first of the next block."""
        gossip(self.ward.harness.solo, self.held)

    def commit(self) -> None:
        self.arrive()
        self.ward.harness.solo.commit()


async def ask(ward: Ward, method: str, path: str, resource: Any = None, **more: Any) -> bool:
    body = {} if resource is None else {"resource": resource}
    reply = await ward.harness.a.ask(method, path, **body, **more)
    done = {204, 404, 410} if method == "DELETE" else {200, 201}
    assert reply.status in {*done, 503}, reply.body
    assert ("Retry-After" in reply.headers) == (reply.status == 503)
    return reply.status != 503


def fhir(*request: Any, given: Any = None, **more: Any) -> Callable[[Ward], Awaitable[Send]]:
    async def prepare(ward: Ward) -> Send:
        first = given or {"resourceType": "Practitioner"}
        path = f"/{first['resourceType']}/given"
        assert await ask(ward, "PUT", path, first | {"id": "given"}, who="service")
        return partial(ask, ward, *request, **more)

    return prepare


def hl7v2(message: bytes) -> Callable[[Ward], Awaitable[Send]]:
    async def send(ward: Ward) -> bool:
        try:
            await ward.accept(message)
        except Busy:
            return False
        return True

    async def prepare(ward: Ward) -> Send:
        await ward.accept(adt("A28", 1, pid("1")), adt("A28", 1, pid("2")))
        return partial(send, ward)

    return prepare


def repair(kind: str) -> Callable[[Ward], Awaitable[Send]]:
    async def prepare(ward: Ward) -> Send:
        harness = ward.harness
        home = harness.b if kind == "join" else harness.a
        keyless = {"Prefer": "no-demo-wallet"}
        ours = (await harness.a.post("/Patient", patient("Ames"), headers=keyless)).document["id"][
            :32
        ]
        other = (await home.post("/Patient", patient("Ames", "2"))).document["id"][:32]
        if kind == "join":
            wallet = load_wallet(home.gateway.wallets.path(bytes.fromhex(other)), SECRET)
            builder = harness.builder(wallet)
            builder.grant_consent(wallet.principal, harness.a.gateway.chain.owner, Provision())
            await harness.finish(builder)
        rest = {"other": None, "records": []} if kind == "separate" else {"into": other}
        path, body = f"/v1/gateway/patients/{kind}", {"patient": ours, **rest}
        return lambda: ask(ward, "POST", harness.a.runner.url + path, json=body)

    return prepare


IMPORT = {
    "resourceType": "Bundle",
    "type": "transaction",
    "entry": [
        {"resource": each, "request": {"method": "PUT", "url": f"{each['resourceType']}/1"}}
        for each in ({"resourceType": "Patient", "id": "1"}, observation("Patient/1", id="1"))
    ],
}
PATCH = [{"op": "add", "path": "/active", "value": True}]
AS_PATCH = {"Content-Type": "application/json-patch+json"}
IF_NONE, KEY = {"If-None-Exist": "identifier=7"}, {"Idempotency-Key": "first"}
BINARY = {
    "resourceType": "Binary",
    "contentType": "text/plain",
    "securityContext": {"reference": "Patient/given"},
    "data": "eA==",
}
WRITES = {
    # How to prepare the write, and how many patients, record versions and repairs it adds.
    "numbered Patient": (fhir("POST", "/Patient", patient("Doe")), 1, 1, 0),
    "conditional create": (fhir("POST", "/Practitioner", DOCTOR, headers=IF_NONE), 0, 1, 0),
    "conditional update": (fhir("PUT", BY_NUMBER, DOCTOR), 0, 1, 0),
    "conditional patch": (fhir("PATCH", BY_NUMBER, PATCH, headers=AS_PATCH, given=DOCTOR), 0, 1, 0),
    "conditional delete": (fhir("DELETE", BY_NUMBER, given=DOCTOR), 0, 1, 0),
    "create by client ID": (fhir("PUT", "/Practitioner/d", DOCTOR | {"id": "d"}), 0, 1, 0),
    "update by client ID": (fhir("PUT", "/Practitioner/given", DOCTOR | {"id": "given"}), 0, 1, 0),
    "delete by client ID": (fhir("DELETE", "/Practitioner/given"), 0, 1, 0),
    "idempotency key": (fhir("POST", "/Practitioner", DOCTOR, headers=KEY), 0, 1, 0),
    "Binary": (fhir("POST", "/Binary", BINARY, headers=KEY, given=patient("Doe")), 0, 1, 0),
    "import": (fhir("POST", "", IMPORT, who="service"), 1, 2, 0),
    "HL7 v2 admission": (hl7v2(adt("A01", 2, pid("3", "Doe^Jo"), "V1")), 1, 2, 0),
    "HL7 v2 result": (hl7v2(oru(2, pid(), "O1", K=4)), 0, 2, 0),
    "HL7 v2 merge": (hl7v2(merge(2, pid(), "2")), 0, 0, 1),
    "merge": (repair("merge"), 0, 0, 1),
    "join": (repair("join"), 0, 0, 1),
    "separation": (repair("separate"), 1, 0, 1),
}


def totals(ward: Ward) -> list[int]:
    kinds = [entry.kind for _, entry in IDENTITY_CHANGE.scan(ward.state, b"")]
    repairs = sum(each in {"merge", "join", "separation"} for each in kinds)
    return [len([*PRINCIPAL.scan(ward.state, b"")]), sum(ward.versions().values()), repairs]


async def lose(ward: Ward, what: str) -> None:
    def delete_database() -> None:
        for each in ward.path.glob(f"hospital-a/gateway/{DATABASE_FILE}*"):
            each.unlink()

    if what == "database":
        await ward.restart(meanwhile=delete_database)
    elif what in {"process", "folder"}:
        await ward.restart(lose_database=what == "folder")


async def lose_chain(ward: Ward) -> None:
    """Restarts hospital A with only its keys. The node takes its empty chain for the current one,
    and gets the missing blocks only after it has sent a transaction."""
    harness, peer = ward.harness, ward.harness.solo
    height = peer.commit()
    (folder := ward.path / "empty").mkdir()
    node = harness.solo = Solo(harness.hospitals, folder, peer.clock)
    ward.running.callback(node.close)

    async def submit(raw: bytes, attachments: Sequence[bytes]) -> bytes:
        while ward.height < height:
            for each in peer.store.block(ward.height + 1).transactions:
                named = BODY.decode(SIGNED.decode(each).body).attachments
                gossip(node, Offered(each, [peer.attachments.read(it.hash) for it in named]))
            node.commit()
        transaction = gossip(node, Offered(raw, attachments))
        node.commit()
        return transaction

    node.submit = submit
    await ward.restart(lose_database=True)


def cases() -> Iterator[Any]:
    """Yields every fault for one write, and one fault for every write. The other combinations are
    `long`, and the suite has only a sample of them."""
    faults = ("response", "process", "database", "folder", "chain", "canceled", "concurrent")
    others = []
    for write, fault, arrival in product(WRITES, faults, ("before", "during", "after")):
        if write == "numbered Patient" or (fault, arrival) == ("folder", "during"):
            yield write, fault, arrival
        else:
            others.append(pytest.param(write, fault, arrival, marks=pytest.mark.long))
    yield from campaign.sample(others, 7)


@pytest.mark.parametrize(("write", "fault", "arrival"), list(cases()))
async def test_repeated_write_is_stored_once(
    ward: Ward, write: str, fault: str, arrival: str
) -> None:
    """`arrival` says when the first attempt is committed, relative to its repeat."""
    prepare, *added = WRITES[write]
    send, delay = await prepare(ward), Delay(ward)
    expected = [sum(each) for each in zip(totals(ward), added, strict=True)]
    repeats = []
    with delay.holding():
        first = await delay.start(send)
        if fault == "concurrent":
            repeats = [asyncio.create_task(send()) for _ in range(2)]
            for _ in range(5):  # Lets the repeats read the token and reach their locks.
                await ward.harness.a.get("/Practitioner/unknown")
        elif fault == "canceled":
            first.cancel()
            delay.waiter.cancel()
            await asyncio.wait([first, delay.waiter])
        else:
            delay.timeout.set()
            assert not await first
            await lose(ward, fault)
        if arrival == "before":
            delay.commit()
        elif arrival == "during":
            delay.arrive()
        if fault == "chain":
            await lose_chain(ward)
        delay.timeout.set()
        assert all(await asyncio.gather(*repeats or [send()]))
        await asyncio.wait([first])
    if arrival == "after":
        delay.arrive()
    ward.harness.solo.commit()
    assert totals(ward) == expected


def register(ward: Ward, family: str) -> Send:
    return partial(ask, ward, "POST", "/Patient", patient(family))


@pytest.mark.parametrize(
    "write", ["conditional create", "HL7 v2 result", "HL7 v2 merge", "merge", "join", "separation"]
)
async def test_write_starts_over_if_another_timeout_replaces_its_token(
    ward: Ward, write: str
) -> None:
    prepare, *added = WRITES[write]
    send, delay = await prepare(ward), Delay(ward)
    with delay.holding():
        request = await delay.start(send)
        await Delay(ward).time_out(register(ward, "Roe"))
        assert await register(ward, "Roe")()
        expected = [sum(each) for each in zip(totals(ward), added, strict=True)]
        delay.commit()
        delay.timeout.set()
        assert await request
    assert totals(ward) == expected


@pytest.mark.parametrize("write", ["conditional create", "HL7 v2 result", "merge"])
async def test_write_that_is_always_fenced_is_to_be_sent_again(
    ward: Ward, monkeypatch: pytest.MonkeyPatch, write: str
) -> None:
    send = await WRITES[write][0](ward)
    with monkeypatch.context() as patch:
        fenced = AsyncMock(side_effect=Rejected("gateway.fenced", "actions[1].token"))
        patch.setattr(ward.harness.a.solo, "submit", fenced)
        assert not await send()
    assert await send()


@pytest.mark.parametrize("lost", ["response", "folder"])
@pytest.mark.parametrize("arrival", ["before", "during", "after"])
async def test_gateway_does_not_take_its_own_late_token_for_another_gateways(
    ward: Ward, lost: str, arrival: str
) -> None:
    assert await register(ward, "Ames")()
    await Delay(ward).time_out(register(ward, "Doe"))
    replacement = Delay(ward)
    await replacement.time_out(register(ward, "Doe"))
    await lose(ward, lost)
    if arrival == "before":
        replacement.commit()
    elif arrival == "during":
        replacement.arrive()
    assert await register(ward, "Doe")()
    if arrival == "after":
        replacement.commit()
    assert await register(ward, "Roe")()
    assert (len(ward.versions()), list(ward.harness.a.gateway.warnings())) == (3, [])


@pytest.mark.parametrize("has_timed_out", [False, True])
async def test_gateway_stops_writing_once_a_second_one_writes(
    ward: Ward, *, has_timed_out: bool
) -> None:
    harness, first = ward.harness, ward.harness.a
    stored = (await first.post("/Patient", patient("Ames"))).document["id"]
    if has_timed_out:
        await Delay(ward).time_out(register(ward, "Doe"))
    async with hospital(
        harness.hospitals, ward.path / "copy", harness.solo, first.member, first.session, DEFAULTS
    ) as second:
        assert (await second.post("/Patient", patient("Doe"))).status == 201
        token = queries.fencing_token(ward.state, first.member)
        for resource in (patient("Doe"), observation(f"Patient/{stored}")):
            reply = await first.post(f"/{resource['resourceType']}", resource)
            assert (reply.status, reply.reason) == (503, "gateway.superseded")
            assert b"one gateway for each member" in reply.body
        with pytest.raises(Busy, match=r"gateway\.superseded"):
            await ward.send(adt("A28", 1, pid()))
        assert [each.code for each in first.gateway.warnings()] == ["gateway.superseded"]
        assert (await first.get(f"/Patient/{stored}")).status == 200
        for each in (second, harness.b):
            assert (await each.post("/Patient", patient("Roe"))).status == 201
            assert list(each.gateway.warnings()) == []
        assert queries.fencing_token(ward.state, first.member) == token
    await ward.restart()
    assert (await harness.a.post("/Patient", patient("Poe"))).status == 201


async def test_general_category_is_created_once(ward: Ward) -> None:
    send, delay = partial(ask, ward, "POST", "/Practitioner", DOCTOR), Delay(ward)
    await delay.time_out(send, CategoryOpen)
    await lose(ward, "folder")
    delay.arrive()
    assert await send()
    assert len([*CATEGORY.scan(ward.state, b"")]) == 1
