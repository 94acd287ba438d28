"""200 users of four nodes all get an answer, and a node votes while its database or disk hangs."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from node.operator.directory import Directory
from tests.gateway.http.harness import observation, patient
from tests.network.gateways import A, B, Gateways
from tests.network.harness import NODES, Testnet, running
from tests.network.reconfigured import restart
from tests.support import zygote
from tests.support.databases import server
from tests.support.settings import write

pytestmark = [pytest.mark.network, pytest.mark.long]
USERS = 200
SLOW_DISK = """
import os, pathlib, time

def slowed(sync, sign=pathlib.Path({sign!r})):
    def slowly(descriptor):
        if sign.exists():
            time.sleep(0.2)
        sync(descriptor)
    return slowly

os.fsync, os.fdatasync = slowed(os.fsync), slowed(os.fdatasync)
"""


@pytest.fixture(scope="module")
def hospitals(tmp_path_factory) -> Iterator[Testnet]:
    """A network in which hospital A uses PostgreSQL."""
    folder = tmp_path_factory.mktemp("many-users")
    script = folder / "disk.py"
    script.write_text(SLOW_DISK.format(sign=str(folder / "slow")))
    with running(folder / "testnet", "--launcher", zygote.launcher(script)) as network:
        directory = Directory(network.path / A)
        write(directory, "gateway", f'database = "{server().new_url()}"')
        restart(directory)
        yield network


@contextmanager
def slow_disk(sign: Path) -> Iterator[None]:
    sign.touch()
    try:
        yield
    finally:
        sign.unlink()


async def visit(gateways: Gateways, node: str, subject: str) -> list[int]:
    """Reads, searches and writes until a request is refused, and returns the statuses."""
    statuses = []
    for method, path, body in (
        ("GET", f"/{subject}", {}),
        ("GET", f"/Observation?patient={subject}&_count=20", {}),
        ("POST", "/Observation", {"resource": observation(subject)}),
    ):
        statuses.append((await gateways.request(node, method, path, **body)).status)
        if statuses[-1] >= 300:
            break
    return statuses


@pytest.mark.parametrize("fault", ["slow disk", "hung database"])
async def test_every_user_gets_an_answer_and_the_nodes_vote(hospitals: Testnet, fault) -> None:
    await hospitals.wait_for_readiness(A)
    gateways = Gateways(hospitals)
    subjects = {
        node: f"Patient/{(await gateways.create(node, patient('Liz'))).hex()}" for node in (A, B)
    }
    # Without one node, no block commits unless both hospitals vote.
    await hospitals.isolate(NODES[-1])
    try:
        with (
            slow_disk(hospitals.path.parent / "slow") if fault == "slow disk" else server().frozen()
        ):
            nodes = (A, B) * (USERS // 2)
            visits = asyncio.gather(*(visit(gateways, node, subjects[node]) for node in nodes))
            for _ in NODES:
                await hospitals.commit(B)
            statuses = Counter(status for each in await visits for status in each)
    finally:
        hospitals.local.heal()
        await hospitals.wait_for_readiness(NODES[-1])
    assert set(statuses) <= {200, 201, 429, 503}, statuses
    assert statuses[201] > 0, statuses
