"""Measures a hospital with two replicas behind HAProxy, in a network of four validators.

`--replicas` needs HAProxy, and runs four validators. Eight users search 20 patients' Observations,
first at one node and then in turn at two replicas. The CPU time is that of the hospital's nodes.

Then one client writes, one searches and one sends HL7 v2, through the shipped configuration without
TLS. Each repeats a request until it succeeds. Each replica in turn is killed and restarted, and
then frozen and resumed. The figures are each client's longest wait.
"""

import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import cycle, islice
from typing import Final

import aiohttp

from chain.peers import node_name
from testnet import injection, network
from testnet.bench.balancer import WITHOUT_TLS, Balancer
from testnet.bench.crowd import Crowd, job_of, work_through
from testnet.bench.fhir_users import VISITS, Hospital
from testnet.bench.figure import Figure, Progress
from testnet.bench.measures import WAIT_S
from testnet.bench.networks import AUTHOR, VALIDATORS, new_network
from testnet.bench.ward import Ward
from testnet.ports import HOST, free_ports
from testnet.replicas import add_replicas
from testnet.state import Testnet

REPLICA: Final = node_name(AUTHOR, 1)
WAIT_S_MAX: Final = {"a kill": 5.0, "a freeze": 10.0}
SEARCH_FACTOR: Final = 1.25
USERS: Final = 8
PATIENTS: Final = 20
SEARCHES: Final = 2_000


async def replica_figures(scale: float, progress: Progress) -> list[Figure]:
    """Returns the cost of searches with one and two replicas, and the waits after faults."""
    async with new_network(VALIDATORS) as original, AsyncExitStack() as opened:
        crowd = Crowd(_hospital_of(original), USERS, scale, progress)
        transport = await opened.enter_async_context(network.operating(original, AUTHOR, WAIT_S))
        hospital = Hospital(transport)
        for _ in range(crowd.scaled(PATIENTS)):
            await hospital.admit(hospital.charts.chart(VISITS))
        patients = hospital.stored["Patient"]
        alone = await _searches(crowd, "one replica", [hospital], patients)

        testnet = await add_replicas(original, {AUTHOR: 1})
        launch = partial(_launch, testnet, opened)
        await network.await_ready(testnet, launch([REPLICA]), lambda _: None)
        second = await opened.enter_async_context(network.operating(testnet, REPLICA, WAIT_S))
        crowd = Crowd(_hospital_of(testnet), USERS, scale, progress)
        both = await _searches(crowd, "two replicas", [hospital, Hospital(second)], patients)
        ratio = both[0].value / alone[0].value
        name = "a search's CPU, two replicas against one"
        figures = [*alone, *both, Figure(name, 100 * ratio, "%", 100 * SEARCH_FACTOR, at_most=True)]

        async with _behind_haproxy(testnet, patients[0].partition("/")[2]) as ward:
            for fault in WAIT_S_MAX:
                progress(f"measuring the wait after {fault}")
                figures += await _waits(testnet, ward, fault, launch)
        assert not ward.missed, "a search missed an acknowledged write"
        return figures


def _hospital_of(testnet: Testnet) -> Testnet:
    """Returns the part of `testnet` whose CPU time counts."""
    return replace(testnet, nodes=tuple(node for node in testnet.nodes if node.org == AUTHOR))


def _launch(
    testnet: Testnet, opened: AsyncExitStack, names: Sequence[str]
) -> dict[str, subprocess.Popen[bytes]]:
    started = network.start(testnet, names)
    opened.callback(network.kill_started, started)
    return started


async def _searches(
    crowd: Crowd, name: str, replicas: list[Hospital], patients: list[str]
) -> list[Figure]:
    """Returns the CPU time and the rate of searches that take turns at `replicas`."""
    searches = [
        job_of(replica.send, "GET", f"Observation?patient={patient}&_count=10")
        for patient in patients
        for replica in replicas
    ]
    await work_through(searches, crowd.users)  # Commits the first log entries.
    jobs = islice(cycle(searches), crowd.scaled(SEARCHES))
    return (await crowd.measure(f"searches with {name}", jobs))[:2]


@asynccontextmanager
async def _behind_haproxy(testnet: Testnet, patient: str) -> AsyncIterator[Ward]:
    api_port, mllp_port = free_ports(2)
    balancer = Balancer("haproxy", api_port, mllp_port, WITHOUT_TLS)
    async with network.operating(testnet, AUTHOR, WAIT_S) as transport:
        token = (await transport.token()).text  # It outlasts the faults.

    with balancer.running([testnet.node(AUTHOR), testnet.node(REPLICA)], testnet.path):
        async with aiohttp.ClientSession(f"http://{HOST}:{balancer.api_port}") as session:
            ward = Ward(session, token, balancer.mllp_port, patient)
            async with ward.working():
                await ward.until_served()
                yield ward


async def _waits(testnet: Testnet, ward: Ward, fault: str, launch: injection.Start) -> list[Figure]:
    """Returns each client's longest wait while the replicas fail and return in turn."""
    ward.longest_wait_s = dict.fromkeys(ward.longest_wait_s, 0.0)
    for name in (AUTHOR, REPLICA):
        await (injection.kill if fault == "a kill" else injection.pause)(testnet, name)
        await ward.until_served(20)
        if fault == "a kill":
            await injection.start(testnet, [name], launch)
        else:
            await injection.resume(testnet, name)
        await network.await_ready(testnet, {}, lambda _: None)
        await ward.until_served(20)
    return [
        Figure(
            f"longest wait after {fault}, {client}", wait_s, "s", WAIT_S_MAX[fault], at_most=True
        )
        for client, wait_s in ward.longest_wait_s.items()
    ]
