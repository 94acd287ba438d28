"""A hospital's clients, which write, search and send HL7 v2 while its replicas fail.

Each repeats a request until it succeeds, as real clients do.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from typing import Any, Final

import aiohttp

from testnet.bench.hl7v2 import report_of
from testnet.ports import HOST

PAUSE_S: Final = 0.05
ATTEMPT_S: Final = 60.0
"""It is long, because the load balancer must end an attempt at a replica that has frozen."""
_UNAVAILABLE: Final = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE)
_HEIGHT: Final = {"coding": [{"system": "http://loinc.org", "code": "8302-2"}]}


class Ward:
    """The clients of the FHIR API at the base URL of `session`, and of the MLLP port. `token` is
    their bearer token. The writes and searches are about the Patient `patient`."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        token: str,
        mllp_port: int,
        patient: str,
    ) -> None:
        self._session = session
        self.token = token
        self._mllp_port = mllp_port
        self._patient = patient
        self._feed: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._is_open = False
        self.successes = {"writes": 0, "feed": 0, "searches": 0}
        self.longest_wait_s = dict.fromkeys(self.successes, 0.0)
        self.missed = 0
        """The number of searches that lacked an acknowledged write."""

    @asynccontextmanager
    async def working(self) -> AsyncIterator[None]:
        """Runs the clients during the block. Each finishes its last request."""
        self._is_open = True
        clients = {"writes": self._write, "feed": self._send_message, "searches": self._search}
        async with asyncio.TaskGroup() as tasks:
            for name, request in clients.items():
                tasks.create_task(self._repeat(name, request))
            yield
            self._is_open = False
        self._hang_up()

    async def until_served(self, count: int = 3) -> None:
        """Waits until each client has had `count` more successes."""
        wanted = {name: done + count for name, done in self.successes.items()}
        while any(self.successes[name] < wanted[name] for name in wanted):  # noqa: ASYNC110
            await asyncio.sleep(PAUSE_S)

    async def _repeat(self, name: str, request: Callable[[], Awaitable[bool]]) -> None:
        while self._is_open:
            started_s = time.monotonic()
            while not await self._attempt(request):  # noqa: ASYNC110 - a pause between attempts
                await asyncio.sleep(PAUSE_S)
            waited_s = time.monotonic() - started_s
            self.longest_wait_s[name] = max(self.longest_wait_s[name], waited_s)
            self.successes[name] += 1
            await asyncio.sleep(PAUSE_S)

    async def _attempt(self, request: Callable[[], Awaitable[bool]]) -> bool:
        with suppress(aiohttp.ClientError, OSError, EOFError):
            async with asyncio.timeout(ATTEMPT_S):
                return await request()
        return False

    async def _write(self) -> bool:
        observation = {
            "resourceType": "Observation",
            "status": "final",
            "code": _HEIGHT,
            "subject": {"reference": f"Patient/{self._patient}"},
        }
        key = {"Idempotency-Key": f"{self._patient}-{self.successes['writes']}"}
        return await self.fhir("POST", "Observation", observation, key) is not None

    async def _search(self) -> bool:
        acknowledged = self.successes["writes"]
        found = await self.fhir("GET", f"Observation?patient={self._patient}&_summary=count")
        if found is not None and found["total"] < acknowledged:
            self.missed += 1
        return found is not None

    async def fhir(
        self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None
    ) -> dict[str, Any] | None:
        """Returns the answer to one request, or None if the request must be repeated."""
        sent = {"Authorization": f"Bearer {self.token}", **(headers or {})}
        async with self._session.request(
            method, f"/fhir/R4/{path}", json=body, headers=sent
        ) as response:
            if response.status in _UNAVAILABLE:
                return None
            assert response.ok, f"a request failed: {response.status} {await response.text()}"
            document: dict[str, Any] = await response.json(content_type=None)
            return document

    async def _send_message(self) -> bool:
        number = self.successes["feed"]
        self._feed = self._feed or await asyncio.open_connection(HOST, self._mllp_port)
        reader, writer = self._feed
        try:
            writer.write(b"\x0b" + report_of(number, number, 1).encode() + b"\x1c\r")
            acknowledgment = await reader.readuntil(b"\x1c\r")
        except BaseException:
            self._hang_up()
            raise
        assert b"\rMSA|AA|" in acknowledgment, f"a message was rejected: {acknowledgment!r}"
        return True

    def _hang_up(self) -> None:
        if self._feed is not None:
            self._feed[1].close()
            self._feed = None
