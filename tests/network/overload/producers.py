"""API callers that fill one of a node's bounded tables, and the requests of other callers that need
capacity in the same table."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from socket import SO_RCVBUF, SOL_SOCKET
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

import aiohttp

from chain.transaction import APPROVALS_MAX
from client.builder import CATEGORY_BYTES
from client.transport import make_assertion
from client.wallets.wallet import card
from client.wire import ASSERTION_TYPE, CONTENT_TYPE, DISCOVERY_PATH, SUBMISSION, Submission
from gateway.epcis.service.captures import JOB_BYTES_MIN
from ledger.ids import organization_owner
from ledger.schema.record import CategoryOpen
from testnet.state import load_testnet
from tests.gateway.epcis.epcis_client import document, event
from tests.gateway.http.harness import observation, patient, transaction
from tests.network.delays import health
from tests.network.gateways import B, Gateways
from tests.network.harness import in_half_an_hour_ms
from tests.support.randomness import random_bytes

AT: Final = B
GREEDY: Final = "doctor-b"
SIGNS_IN: Final = f"{AT}-administrator"
"""The greedy caller for token tables. It is separate because it displaces its own tokens."""
PATIENTS: Final = 48
"""Nearly the most patients that a person may name in one search."""
CONCURRENCY: Final = 16
EXCESS: Final = 10
"""The number of attempts beyond a table's capacity."""
OCTETS: Final = "application/octet-stream"
FHIR: Final = "application/fhir+json"
UPLOAD_BYTES: Final = 64 << 20
DOCUMENT_BYTES: Final = 8 << 20
CHUNK_BYTES: Final = 1 << 18
INLINE_BYTES: Final = 250_000
NOTE_BYTES: Final = 1_000_000


class Table(NamedTuple):
    """A table's usage as `status` reports it. `share` is the limit for one caller."""

    held: int
    share: int
    limit: int


class Callers:
    """The callers of one node, and the patients whose records they read."""

    def __init__(self, gateways: Gateways) -> None:
        self.gateways = gateways
        self.network = gateways.network
        self.patients: list[str] = []

    async def register(self) -> None:
        """Registers patients that have only a name."""
        for first in range(0, PATIENTS, APPROVALS_MAX):
            numbers = range(first, first + APPROVALS_MAX)
            made = transaction(*(patient("Liz", str(each)) for each in numbers))
            paths = await self.gateways.load(AT, made)
            self.patients += [each.partition("/")[2] for each in paths]

    async def request(self, method: str, path: str, status: int, **request: Any) -> None:
        """Sends a request as the node's service, which is not greedy, and checks the status."""
        reply = await self.gateways.request(AT, method, self.network.base(AT) + path, **request)
        assert reply.status == status, reply.body

    async def token(self, who: str) -> str:
        return f"Bearer {await self.gateways.token(AT, who)}"


class Connection:
    """A single HTTP connection that stays open for as long as the node allows."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def request(
        self, method: str, path: str, headers: dict[str, str], body: bytes = b""
    ) -> int:
        """Sends a request, reads the whole response and returns its status."""
        headers = {"Host": "localhost", "Content-Length": str(len(body))} | headers
        lines = [
            f"{method} {path} HTTP/1.1",
            *(f"{name}: {text}" for name, text in headers.items()),
        ]
        self._writer.write("\r\n".join([*lines, "", ""]).encode() + body)
        head = (await self._reader.readuntil(b"\r\n\r\n")).decode().lower()
        await self._reader.readexactly(int(head.partition("content-length: ")[2].split()[0]))
        return int(head.split()[1])

    async def request_unread(self, request: bytes) -> None:
        """Sends a raw request, and reads only the first line of the response."""
        # Otherwise the kernel may take the whole response.
        self._writer.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_RCVBUF, 1 << 16)
        self._writer.write(request)
        line = await self._reader.readline()
        assert line.split()[1] in {b"200", b"429"}, line


@asynccontextmanager
async def connected(callers: Callers, count: int) -> AsyncIterator[list[Connection]]:
    """Opens `count` connections to the node."""
    host, port = callers.network.base(AT).removeprefix("http://").split(":")
    streams = [await asyncio.open_connection(host, int(port)) for _ in range(count)]
    try:
        yield [Connection(*each) for each in streams]
    finally:
        for _, writer in streams:
            writer.close()


# Producers. Each tries to take the whole table, so that only its share limits it. A producer whose
# entries end with their requests runs forever; the others return.


async def forever(awaitables: Iterable[Awaitable[Any]] = ()) -> None:
    await asyncio.gather(*awaitables)
    await asyncio.Event().wait()


async def unfinished(
    callers: Callers, count: int, method: str, path: str, media_type: str, size: int, sent: int
) -> None:
    """Starts requests that announce `size` bytes of body and send only `sent` bytes."""

    async def body() -> AsyncIterator[bytes]:
        # asyncio takes quadratic time to send one large chunk.
        for start in range(0, sent, CHUNK_BYTES):
            yield bytes(min(CHUNK_BYTES, sent - start))
        await asyncio.Event().wait()

    headers = {
        "Authorization": await callers.token(GREEDY),
        "Content-Type": media_type,
        "Content-Length": str(size),
    }
    async with aiohttp.ClientSession(
        callers.network.base(AT), connector=aiohttp.TCPConnector(limit=0), headers=headers
    ) as session:

        async def begin() -> None:
            url = path.format(random_bytes(32).hex())
            # The node closes the connection of a refused request, which may still be sending.
            with suppress(aiohttp.ClientConnectionError):
                async with session.request(method, url, data=body()) as response:
                    await response.read()

        await forever(begin() for _ in range(count))


async def requests(callers: Callers, table: Table) -> None:
    await unfinished(callers, table.share + EXCESS, "PUT", "/v1/attachments/{}", OCTETS, 2, 1)


async def uploads(callers: Callers, table: Table) -> None:
    count = table.limit // UPLOAD_BYTES + EXCESS
    await unfinished(callers, count, "PUT", "/v1/attachments/{}", OCTETS, UPLOAD_BYTES, 1)


async def bodies(callers: Callers, table: Table) -> None:
    count = table.limit // DOCUMENT_BYTES + EXCESS
    await unfinished(callers, count, "POST", "/fhir/R4", FHIR, DOCUMENT_BYTES, DOCUMENT_BYTES - 1)


async def responses(callers: Callers, table: Table) -> None:
    """Asks for a large resource again and again, and reads none of the responses."""
    large = observation(f"Patient/{callers.patients[0]}", note=[{"text": "x" * NOTE_BYTES}] * 2)
    record = await callers.gateways.create(AT, large)
    head = f"Host: localhost\r\nAuthorization: {await callers.token(GREEDY)}\r\n\r\n"
    request = f"GET /fhir/R4/Observation/{record.hex()} HTTP/1.1\r\n{head}".encode()
    async with connected(callers, table.share // (2 * NOTE_BYTES) + EXCESS) as held:
        for connection in held:
            await connection.request_unread(request)
        await forever()


async def streams(callers: Callers, table: Table) -> None:
    headers = {"Authorization": await callers.token(GREEDY)}
    async with aiohttp.ClientSession(callers.network.base(AT), headers=headers) as session:

        async def listen() -> None:
            async with session.get("/v1/events") as response:
                await response.read()

        await forever(listen() for _ in range(table.limit + EXCESS))


async def connections(callers: Callers, table: Table) -> None:
    """Makes one authenticated request on each connection, and keeps them all open."""
    headers = {"Authorization": await callers.token(GREEDY)}
    async with connected(callers, table.share) as held:
        for each in held:
            await each.request("GET", f"/v1/transactions/{bytes(32).hex()}", headers)
        await forever()


async def silent_connections(callers: Callers, table: Table) -> None:
    async with connected(callers, table.share + EXCESS):
        await forever()


async def sign_ins(callers: Callers, _: Table) -> None:
    """Signs in repeatedly on authenticated connections, where responses are not delayed."""
    callers.gateways._tokens.pop((AT, SIGNS_IN), None)  # Newer tokens may have displaced it.
    wallet, token = callers.network.wallet(SIGNS_IN), await callers.token(SIGNS_IN)
    async with (
        aiohttp.ClientSession() as session,
        session.get(callers.network.base(AT) + DISCOVERY_PATH) as response,
    ):
        audience = (await response.json())["token_endpoint"]
    path = audience.removeprefix(callers.network.base(AT))

    async def sign_in(connection: Connection) -> None:
        assert await connection.request("GET", "/v1/status", {"Authorization": token}) == 200
        status = 200
        while status == 200:
            assertion = make_assertion(
                wallet.principal, wallet.signing_key, audience, time.time(), random_bytes(16).hex()
            )
            form = {
                "grant_type": "client_credentials",
                "client_assertion_type": ASSERTION_TYPE,
                "client_assertion": assertion,
            }
            headers = {"Content-Type": "application/x-www-form-urlencoded"}
            status = await connection.request("POST", path, headers, urlencode(form).encode())
        assert status == 503

    async with connected(callers, CONCURRENCY) as held:
        await forever(map(sign_in, held))


async def transactions(callers: Callers, table: Table) -> None:
    url = callers.network.base(AT) + "/v1/transactions"
    for _ in range(table.limit // INLINE_BYTES + EXCESS):
        body = SUBMISSION.encode(Submission(*opened_category(callers, SIGNS_IN, INLINE_BYTES)))
        headers = {"Content-Type": CONTENT_TYPE}
        await callers.gateways.request(AT, "POST", url, SIGNS_IN, data=body, headers=headers)


async def posts(callers: Callers, path: str, made: Callable[[int], Any], count: int) -> None:
    """Posts `count` objects that the node stores."""
    slots = asyncio.Semaphore(CONCURRENCY)

    async def post(number: int) -> None:
        async with slots:
            url = callers.network.base(AT) + path
            await callers.gateways.request(AT, "POST", url, GREEDY, json=made(number))

    await asyncio.gather(*(post(number) for number in range(count)))


async def captures(callers: Callers, table: Table) -> None:
    await posts(callers, "/epcis/capture", captured, table.limit // JOB_BYTES_MIN + EXCESS)


async def queries(callers: Callers, table: Table) -> None:
    await posts(callers, "/epcis/queries", query, table.limit + EXCESS)


async def cosignings(callers: Callers, table: Table) -> None:
    await posts(callers, "/v1/cosignings", lambda _: invitation(callers), table.limit + EXCESS)


async def subscriptions(callers: Callers, table: Table) -> None:
    await callers.request("POST", "/epcis/queries", 201, json={"name": "all", "query": {}})
    path = "/epcis/queries/all/subscriptions"
    await posts(callers, path, lambda _: SUBSCRIPTION, table.limit + EXCESS)


async def fhir_subscriptions(callers: Callers, table: Table) -> None:
    """Enrolls a greedy service, because people cannot subscribe."""
    gateways, administrator = callers.gateways, f"{AT}-administrator"
    wallet = load_testnet(callers.network.path).new_wallet("subscriber", "service", AT)
    builder = gateways.builder(callers.network.wallet(administrator))
    builder.enroll(card(wallet), ["TREAT"])
    await gateways.commit(AT, builder, administrator)
    gateways.staff["subscriber"] = wallet
    for _ in range(table.share + EXCESS):
        reply = await gateways.request(
            AT, "POST", "/Subscription", "subscriber", resource=FHIR_SUBSCRIPTION
        )
        assert reply.status in {201, 429}, reply.body


async def searches(callers: Callers, _: Table) -> None:
    """Runs searches that each read all patients, and so log one access per patient.

    They come in bursts, because a steady stream is logged as fast as it is served and fills
    nothing.
    """
    form = {"_id": ",".join(callers.patients), "_count": str(PATIENTS)}
    url = callers.network.base(AT) + "/fhir/R4/Patient/_search"
    while True:
        async with asyncio.TaskGroup() as burst:
            for _search in range(2 * CONCURRENCY):
                burst.create_task(callers.gateways.request(AT, "POST", url, GREEDY, data=form))


# Requests of other callers. `number` differs on each call.


async def gets_status(callers: Callers, _: int) -> None:
    await callers.request("GET", "/v1/status", 200)


async def sends_a_document(callers: Callers, _: int) -> None:
    batch = {"resourceType": "Bundle", "type": "batch"}
    await callers.request("POST", "/fhir/R4", 200, resource=batch)


async def uploads_an_attachment(callers: Callers, number: int) -> None:
    content = b"%d" % number
    headers = {"Content-Type": OCTETS}
    path = f"/v1/attachments/{sha256(content).hexdigest()}"
    await callers.request("PUT", path, 201, data=content, headers=headers)


async def listens(callers: Callers, _: int) -> None:
    async with aiohttp.ClientSession(callers.network.base(AT)) as session:
        headers = {"Authorization": await callers.token(AT)}
        async with session.get("/v1/events", headers=headers) as response:
            assert response.status == 200


async def gets_health(callers: Callers, number: int) -> None:
    await health(callers.network, number)


async def signs_in(callers: Callers, _: int) -> None:
    await callers.network.get(AT)


async def submits(callers: Callers, _: int) -> None:
    async with callers.network.api(AT) as api:
        await api.submit(*opened_category(callers, AT, 1_000), "accepted")


async def captures_an_event(callers: Callers, number: int) -> None:
    await callers.request("POST", "/epcis/capture", 202, json=captured(500 + number))


async def names_a_query(callers: Callers, number: int) -> None:
    await callers.request("POST", "/epcis/queries", 201, json=query(1_000 + number))


async def invites(callers: Callers, _: int) -> None:
    await callers.request("POST", "/v1/cosignings", 201, json=invitation(callers))


async def subscribes(callers: Callers, number: int) -> None:
    name = f"subscribed-{number}"
    await callers.request("POST", "/epcis/queries", 201, json={"name": name, "query": {}})
    path = f"/epcis/queries/{name}/subscriptions"
    await callers.request("POST", path, 201, json=SUBSCRIPTION)


async def subscribes_to_fhir(callers: Callers, _: int) -> None:
    reply = await callers.gateways.request(AT, "POST", "/Subscription", resource=FHIR_SUBSCRIPTION)
    assert reply.status == 201, reply.body
    await callers.request("DELETE", f"/fhir/R4/Subscription/{reply.document['id']}", 204)


async def reads(callers: Callers, _: int) -> None:
    await callers.request("GET", f"/fhir/R4/Patient/{callers.patients[0]}", 200)


# Request bodies.

SUBSCRIPTION: Final = {"dest": "http://127.0.0.1:1/", "stream": True}
FHIR_SUBSCRIPTION: Final = {
    "resourceType": "Subscription",
    "status": "requested",
    "reason": "Nothing matches, so nothing is posted",
    "criteria": "Flag?",
    "channel": {"type": "rest-hook", "endpoint": SUBSCRIPTION["dest"]},
}


def invitation(callers: Callers) -> Any:
    return {"purpose": "recovery.open", "patient": callers.patients[0][:32]}


def captured(number: int) -> Any:
    return document(event(number))


def query(number: int) -> Any:
    return {"name": f"query-{number}", "query": {}}


def opened_category(callers: Callers, who: str, size: int) -> tuple[bytes, tuple[bytes, ...]]:
    """Returns a signed transaction and its attachment of `size` bytes."""
    builder = callers.gateways.builder(callers.network.wallet(who))
    seals = builder.attach(random_bytes(size))
    builder.add(CategoryOpen(organization_owner(AT), random_bytes(CATEGORY_BYTES), seals))
    built = builder.sign(in_half_an_hour_ms())
    return built.raw, built.attachments


class Producer(NamedTuple):
    """`fill` takes as much of a table as it can, and `request` is what another caller attempts.
    `needs_quorum` is false if the node must be isolated because new blocks would drain the table.
    """

    fill: Callable[[Callers, Table], Coroutine[Any, Any, None]]
    request: Callable[[Callers, int], Awaitable[None]]
    needs_quorum: bool = True


PRODUCERS: Final = {
    "HTTP requests": Producer(requests, gets_status),
    "request bodies": Producer(bodies, sends_a_document),
    "responses": Producer(responses, reads),
    "event streams": Producer(streams, listens),
    "connections with a token": Producer(connections, gets_status),
    "connections without a token": Producer(silent_connections, gets_health),
    "uploads": Producer(uploads, uploads_an_attachment),
    "named queries": Producer(queries, names_a_query),
    "co-signings": Producer(cosignings, invites),
    "subscriptions": Producer(subscriptions, subscribes),
    "FHIR subscriptions": Producer(fhir_subscriptions, subscribes_to_fhir),
    "accesses to log": Producer(searches, reads),
    "capture jobs": Producer(captures, captures_an_event, needs_quorum=False),
    "mempool": Producer(transactions, submits, needs_quorum=False),
    "tokens": Producer(sign_ins, signs_in),
    "used assertions": Producer(sign_ins, signs_in),
    "local log": Producer(searches, reads, needs_quorum=False),
}
"""A producer for each table that callers can fill. Those that lock their caller out for minutes
come last."""
