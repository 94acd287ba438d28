"""Measures the other interfaces with several users, each on a small and a large input.

`--other-users` times HL7 v2 senders, scans, EPCIS events, `$summary` and patients' apps on one
node. On four nodes, it times the first read of a whole record at another hospital, and `$match`.
All but the scans have a small and a large input.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import batched, cycle, islice
from typing import Final

from client import endpoints
from client.api import Client, now_ms
from client.builder import Provision
from client.transport import Request, Transport
from client.wallets.wallet import Wallet, load_wallet
from ledger.ids import organization_owner
from ledger.schema.discovery import DiscoverySet
from testnet.bench import hl7v2
from testnet.bench.apps import connect_apps
from testnet.bench.charts import VISIT, Charts, store_chart
from testnet.bench.crowd import Crowd, Job, Stopwatch, job_of, work_through
from testnet.bench.figure import Figure, Progress
from testnet.bench.gateway import BASE, HEADERS, WAIT_S, Member
from testnet.bench.load import administrator_of
from testnet.bench.networks import AUTHOR, READER, VALIDATORS, new_network
from testnet.bench.packs import deliver
from testnet.bench.supply import Goods
from testnet.goods import events
from testnet.network import await_agreement, operating
from testnet.state import PASSPHRASE, Testnet

_WARD_STOCK: Final = {"Content-Type": "application/json", "Medlock-No-Patient": "true"}
type _Send = Callable[[str], Awaitable[None]]


async def other_user_figures(users: int, scale: float, progress: Progress) -> list[Figure]:
    """Runs the workloads of one hospital on one node, and those between hospitals on four."""
    senders: dict[str, object] = {}
    for number in range(users):
        senders[f"hl7v2.senders.feed{number}.application"] = f"FEED{number}"
        senders[f"hl7v2.senders.feed{number}.numbers"] = {"": f"urn:example:{AUTHOR}:mrn"}
    async with new_network(1, senders) as testnet, operating(testnet, AUTHOR, WAIT_S) as transport:
        crowd = Crowd(testnet, users, scale, progress)
        figures = await _messages(crowd)
        figures += await _goods(crowd, transport)
        figures += await _charts(crowd, transport)
    async with (
        new_network(VALIDATORS) as testnet,
        operating(testnet, AUTHOR, WAIT_S) as home,
        operating(testnet, READER, WAIT_S) as away,
    ):
        crowd = Crowd(testnet, users, scale, progress)
        figures += await _first_reads(crowd, home, away)
        return figures + await _questions(crowd, home, away)


async def _messages(crowd: Crowd) -> list[Figure]:
    idle = asyncio.Queue[tuple[int, _Send]]()

    def report(order: int, results: int) -> Job:
        async def job(stopwatch: Stopwatch) -> None:
            sender, send = await idle.get()
            message = hl7v2.report_of(order % 50, order, results)
            await stopwatch.time(send(message.replace("ADMISSIONS", f"FEED{sender}")))
            idle.put_nowait((sender, send))

        return job

    async with AsyncExitStack() as opened:
        for sender in range(crowd.users):
            send = await opened.enter_async_context(hl7v2.sending(crowd.testnet, AUTHOR))
            idle.put_nowait((sender, send))
        small = [report(order, 5) for order in range(crowd.scaled(300))]
        large = [report(len(small) + order, 60) for order in range(crowd.scaled(48))]
        figures = await crowd.measure("HL7 v2 reports of 5 results", small)
        return figures + await crowd.measure("HL7 v2 reports of 60 results", large)


async def _goods(crowd: Crowd, transport: Transport) -> list[Figure]:
    def dispensing(packs: tuple[str, ...]) -> Awaitable[object]:
        event = events.dispensing(AUTHOR, packs, now_ms()) | {"@context": events.CONTEXT}
        body = json.dumps(event).encode()
        return transport.call(Request("POST", "/epcis/events", {}, body, _WARD_STOCK))

    goods, api = await Goods.open(crowd.testnet), Client(transport)
    packs = await deliver(goods, crowd.scaled(10), crowd.progress, sampled_every=1)
    scans = [job_of(api.get, endpoints.VERDICT, code=pack) for pack in packs[::10]]
    figures = await crowd.measure(f"scans among {len(packs):,} packs", scans)
    unused = iter(packs)
    for size, count in ((1, 200), (100, 40)):
        groups = islice(batched(unused, size, strict=False), crowd.scaled(count))
        captures = [job_of(dispensing, group) for group in groups]
        figures += await crowd.measure(f"EPCIS events of {size} pack(s)", captures)
    return figures


async def _charts(crowd: Crowd, transport: Transport) -> list[Figure]:
    figures, charts = [], Charts(2)
    for visits, count in ((2, 160), (1 + crowd.scaled(57), 32)):
        stored = [await store_chart(transport, charts.chart(visits), HEADERS) for _ in range(4)]
        size, patients = f"{len(stored[0]):,} records", [chart[0] for chart in stored]
        paths = islice(cycle(patients), crowd.scaled(count))
        summaries = [job_of(_get, transport, f"{patient}/$summary") for patient in paths]
        await work_through(summaries[: len(patients)], crowd.users)  # Commits the log entries.
        figures += await crowd.measure(f"$summary of {size}", summaries)
        wallets = [_wallet_of(crowd.testnet, patient) for patient in patients]
        async with connect_apps(crowd.testnet, AUTHOR, wallets) as apps:
            searches = islice(cycle(apps), crowd.scaled(240))
            jobs = [job_of(app.search, "Observation", _count="20") for app in searches]
            await work_through(jobs[: len(apps)], crowd.users)
            figures += await crowd.measure(f"an app's searches in {size}", jobs)
    return figures


async def _first_reads(crowd: Crowd, home: Transport, away: Transport) -> list[Figure]:
    figures, charts = [], Charts(3)
    member = Member.of(crowd.testnet, AUTHOR)
    for visits, count in ((1, 32), (20, 8)):
        reads, size = [], 1 + visits * len(VISIT)
        for _ in range(crowd.scaled(count)):
            chart = await store_chart(home, charts.chart(visits), HEADERS)
            wallet = _wallet_of(crowd.testnet, chart[0])
            builder = member.builder(wallet)
            builder.grant_consent(wallet.principal, organization_owner(READER), Provision())
            await Client(home).commit(builder)
            reads.append(job_of(_get, away, f"{chart[0]}/$everything"))
        await await_agreement(crowd.testnet, 1, lambda _: None)
        figures += await crowd.measure(f"first reads of {size:,} records elsewhere", reads)
    return figures


async def _questions(crowd: Crowd, home: Transport, away: Transport) -> list[Figure]:
    for name, transport in ((AUTHOR, home), (READER, away)):
        builder = Member.of(crowd.testnet, name).builder(administrator_of(crowd.testnet, name))
        builder.add(DiscoverySet(organization_owner(name), findable=True))
        await Client(transport).commit(builder)
    figures, charts = [], Charts(4)
    headers = {**HEADERS, "Medlock-User": "Registration"}
    for born, count in (("1950-01-01", 2), ("1900-01-01", 2 + crowd.scaled(98))):
        people = [
            {"name": [{"family": charts.random.randbytes(4).hex(), "given": ["Pat"]}]}
            | {"birthDate": born}
            for _ in range(count)
        ]
        admissions = [job_of(store_chart, home, charts.chart(1, **person)) for person in people]
        await work_through(admissions, 4)
        await await_agreement(crowd.testnet, 1, lambda _: None)
        questions = []
        for person in islice(cycle(people), crowd.scaled(80)):
            body = json.dumps({"resourceType": "Patient", **person}).encode()
            request = Request("POST", f"{BASE}/Patient/$match", {}, body, headers)
            questions.append(job_of(_find_one, away, request))
        figures += await crowd.measure(f"$match among {count} of one birth date", questions)
    return figures


async def _find_one(transport: Transport, question: Request) -> None:
    answer = (await transport.call(question)).document()
    assert answer.get("total") == 1, "a hit is missing"


async def _get(transport: Transport, path: str) -> None:
    await transport.call(Request("GET", f"{BASE}/{path}"))


def _wallet_of(testnet: Testnet, patient: str) -> Wallet:
    pseudonym = patient.removeprefix("Patient/")[:32]
    passphrase = (testnet.wallets / PASSPHRASE).read_bytes().strip()
    return load_wallet(testnet.wallets / f"patient-{pseudonym}.wallet", passphrase)
