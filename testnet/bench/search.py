"""Measures how a FHIR search for one patient slows down as their record or access log grows.

On a network of one node, the benchmark alternates between two patients' searches. One search is
`AllergyIntolerance?patient=…`, with one match, and the other is `AuditEvent?patient=…&_count=20`.
The records are already indexed (search limits). The caller is their author, and a repeated search
commits no new access log entry.
"""

import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from client.api import Client
from client.builder import AccessClaim
from client.crypto.category import Recipient
from client.transport import Request, Transport
from client.wallets.wallet import card, new_wallet
from testnet.bench.gateway import BASE, Member
from testnet.bench.load import CONTENT
from testnet.bench.machine import cpu_time_s
from testnet.bench.measures import WAIT_S
from testnet.creation import Settings, make_testnet
from testnet.network import await_ready, operating, start, stop_all

ALLERGY: Final = b'{"resourceType":"AllergyIntolerance","code":{"text":"Penicillin"}}'
TRANSACTION_RECORDS: Final = 500
ROUNDS: Final = 5
PAGE_EVENTS: Final = 20
TRANSACTION_ACCESSES: Final = 100

_Admit = Callable[[Transport, Member, int], Awaitable[Request]]
"""Registers a patient of a given size, and returns the search to measure."""


async def search_cpu_ms(path: Path, sizes: tuple[int, ...], searches: int) -> list[float]:
    """Measures how the cost of a FHIR search depends on how many records a patient has.

    For each number in `sizes`, creates a patient with that many records, one of which is an
    allergy, and returns the node's CPU time in ms to search for it. The patients take turns, in
    `ROUNDS` rounds of `searches` searches. Uses a network of one node in `path`.
    """
    return await _cpu_ms(path, sizes, searches, _admit, matches=1)


async def audit_page_cpu_ms(path: Path, sizes: tuple[int, ...], searches: int) -> list[float]:
    """Works like `search_cpu_ms`, for the first page of `PAGE_EVENTS` AuditEvents of patients whose
    access logs have `sizes` entries."""
    return await _cpu_ms(path, sizes, searches, _admit_with_log, matches=PAGE_EVENTS)


async def _cpu_ms(
    path: Path, sizes: tuple[int, ...], searches: int, admit: _Admit, *, matches: int
) -> list[float]:
    testnet = make_testnet(path, Settings(1))
    name = testnet.nodes[0].name
    node = start(testnet, [name])[name]
    try:
        await await_ready(testnet, {name: node}, lambda _: None)
        async with operating(testnet, name, WAIT_S) as transport:
            member = Member.of(testnet, name)
            requests = [await admit(transport, member, size) for size in sizes]
            spent_s = [0.0] * len(sizes)
            for place, request in [*enumerate(requests)] * ROUNDS:
                before_s = cpu_time_s(node.pid)
                for _ in range(searches):
                    found = await transport.call(request)
                    assert found.body.count(b'"mode":"match"') == matches, "a match is missing"
                spent_s[place] += cpu_time_s(node.pid) - before_s
        return [1_000 * seconds / (ROUNDS * searches) for seconds in spent_s]
    finally:
        stop_all(testnet)
        node.kill()  # `stop_all` misses a node that is still starting.
        node.wait()


async def _admit(transport: Transport, member: Member, size: int) -> Request:
    """Registers a patient with `size` records, one of them an allergy, and returns the FHIR search
    that finds it. The records skip FHIR validation, which would take most of the time."""
    patient = new_wallet("patient", None, os.urandom)
    builder = member.builder(member.wallet)
    ours = Recipient(member.wallet.author, member.wallet.organization_keys[0].public)
    key = builder.register_patient(card(patient), patient.signing_key, ours)
    builder.put(ALLERGY, key)
    search = Request("GET", f"{BASE}/AllergyIntolerance", {"patient": patient.principal.hex()})
    for written in range(1, size, TRANSACTION_RECORDS):
        for _ in range(min(TRANSACTION_RECORDS, size - written)):
            builder.put(CONTENT, key)
        await Client(transport).commit(builder)
        # A search indexes new records at once, whereas background indexing is throttled.
        await transport.call(search)
        builder = member.builder(member.wallet)
    return search


async def _admit_with_log(transport: Transport, member: Member, size: int) -> Request:
    """Registers a patient whose one record is logged as read `size` times, and returns the FHIR
    search for a page of their AuditEvents."""
    patient = new_wallet("patient", None, os.urandom)
    builder = member.builder(member.wallet)
    ours = Recipient(member.wallet.author, member.wallet.organization_keys[0].public)
    key = builder.register_patient(card(patient), patient.signing_key, ours)
    record = builder.put(ALLERGY, key)
    await Client(transport).commit(builder)
    reader = member.wallet.principal
    claim = AccessClaim(patient.principal, reader, "TREAT", "author", records=(record,))
    for logged in range(0, size, TRANSACTION_ACCESSES):
        builder = member.builder(member.wallet)
        for _ in range(min(TRANSACTION_ACCESSES, size - logged)):
            builder.log_access(claim)
        await Client(transport).commit(builder)
    query = {"patient": patient.principal.hex(), "_count": str(PAGE_EVENTS)}
    search = Request("GET", f"{BASE}/AuditEvent", query)
    await transport.call(search)  # The first search indexes the record.
    return search
