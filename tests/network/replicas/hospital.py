"""Hospital A's replicas behind a load balancer, with TLS on both of its sides."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import aiohttp

from client.api import Client
from testnet.bench.balancer import Balancer, Program
from testnet.bench.ward import Ward
from testnet.creation import Settings, make_testnet
from testnet.network import operating
from testnet.ports import free_ports, reserve
from testnet.state import load_testnet
from tests.network.harness import Testnet
from tests.network.tls import authority
from tests.support.programs import require_program
from tests.support.waiting import TIMEOUT_S, async_until

A = "hospital-a"
NAME = "node.hospital.example"
COUNT = {"_summary": "count"}
NGINX_FOLDERS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@dataclass
class Hospital:
    network: Testnet
    folder: Path
    ports: list[int]

    @classmethod
    def create(cls, folder: Path) -> Hospital:
        ports = free_ports(2)
        reserve(folder, ports)
        authority().issue(folder, NAME, "localhost", "127.0.0.1")
        chain, key = folder / "api.pem", folder / "api.key"
        (folder / "api-with-key.pem").write_bytes(chain.read_bytes() + key.read_bytes())
        (folder / "ca.pem").write_bytes(authority().root.read_bytes())
        settings = {
            "api.tls_certificate": str(chain),
            "api.tls_key": str(key),
            "api.public_url": f"https://localhost:{ports[0]}",
            "api.trusted_proxies": ["127.0.0.1"],
        }
        make_testnet(folder / "testnet", Settings(overrides={A: settings}))
        return cls(Testnet(folder / "testnet"), folder, ports)

    @property
    def replicas(self) -> list[str]:
        return [name for name in self.network.local.names if name.startswith(A)]

    @asynccontextmanager
    async def behind(self, program: Program) -> AsyncIterator[Ward]:
        """Yields working clients. Afterward, checks that each replica has each write once."""
        require_program(program, program)
        local = self.network.local
        temporary = "".join(f"{kind}_temp_path {self.folder}/temporary;" for kind in NGINX_FOLDERS)
        changes = {
            "/etc/medlock|/var/log/nginx|/run": str(self.folder),
            "user www-data;": "",
            "access_log off;": f"access_log off; {temporary}",
        }
        balancer = Balancer(program, *self.ports, changes)
        patient = local.new_patient().resource["id"]
        tls = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=authority().root))
        with balancer.running([*map(local.node, self.replicas)], self.folder):
            async with aiohttp.ClientSession(
                f"https://localhost:{self.ports[0]}", connector=tls
            ) as session:
                ward = Ward(session, local.token(A), balancer.mllp_port, patient)
                async with ward.working():
                    await ward.until_served()
                    yield ward
        await check_stored_once(self.network, ward, patient, self.replicas)

    async def fault(self, ward: Ward, action: str, name: str) -> None:
        """Calls the local network's `action` while the clients work, and lets them go on."""
        local = self.network.local
        await asyncio.to_thread(getattr(local, action), name)
        if action in ("restart", "resume"):
            await self.network.wait_for_readiness(name)
        ward.token = await asyncio.to_thread(local.token, A, self._other_than(name))
        await ward.until_served(5)

    def _other_than(self, name: str) -> str:
        return next(other for other in reversed(self.replicas) if other != name)

    async def writer(self, asked: str) -> int:
        return next(it["number"] for it in await self.listed(asked) if it["writes"])

    async def listed(self, asked: str) -> list[dict]:
        async with operating(load_testnet(self.network.path), asked, TIMEOUT_S) as transport:
            return (await Client(transport).get_json("/v1/replicas"))["replicas"]

    async def until_writer(self, number: int, asked: str) -> None:
        async def is_writer() -> bool:
            return await self.writer(asked) == number

        await async_until(is_writer)


async def check_stored_once(network: Testnet, ward: Ward, patient: str, names: list[str]) -> None:
    assert ward.missed == 0
    searches = [
        ("Observation", {"patient": patient}),
        ("Patient", {"family": "Bench"}),
        ("Observation", {"code": "2345-7"}),
    ]
    for name in names:
        counts = []
        async with operating(load_testnet(network.path), name, TIMEOUT_S) as transport:
            for kind, query in searches:
                found = await Client(transport).get_json(f"/fhir/R4/{kind}", query | COUNT)
                counts.append(found["total"])
        assert counts == [ward.successes[client] for client in ("writes", "feed", "feed")]
