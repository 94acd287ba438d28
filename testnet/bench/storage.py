"""Measures the bytes per record on nodes that do and do not copy other members' patient records.

The benchmark writes FHIR bundles of 70 small resources to a new network of two nodes, and then
searches each patient's records.
"""

import asyncio
import os
from pathlib import Path

from client.api import Client
from client.builder import Network, TransactionBuilder
from client.genesis_file import load_genesis
from client.transport import Request
from ledger.schema.consortium import ValidatorRemove
from testnet.bench.gateway import BASE, BUNDLE_RESOURCES, resources_per_s, uniform_bundle
from testnet.bench.load import administrator_of, enroll_services
from testnet.bench.measures import WAIT_S, disk_bytes
from testnet.creation import Settings, make_testnet
from testnet.network import await_agreement, await_ready, operating, restart, start, stop_all
from testnet.state import Testnet


async def bytes_per_record(path: Path, bundles: int) -> tuple[float, float, float]:
    """Writes `bundles` FHIR bundles to a new network in `path`, and returns three sizes in bytes.

    They are the space per record at its author, the space per record at a member that stores only
    its own attachments, and the space to log a reader's first search of a patient's records.
    """
    testnet = make_testnet(path, Settings(2))
    author, other = names = [node.name for node in testnet.nodes]
    try:
        await await_ready(testnet, start(testnet, names), lambda _: None)
        await keep_own(testnet, other)
        restarted = await asyncio.to_thread(restart, testnet, other)
        await await_ready(testnet, {other: restarted}, lambda _: None)
        before = [disk_bytes(testnet, name) for name in names]
        await resources_per_s(
            testnet, author, [uniform_bundle(number) for number in range(bundles)]
        )
        await await_agreement(testnet, 1, lambda _: None, WAIT_S)
        records = bundles * BUNDLE_RESOURCES
        return (
            (disk_bytes(testnet, author) - before[0]) / records,
            (disk_bytes(testnet, other) - before[1]) / records,
            await _bytes_per_search(testnet, author),
        )
    finally:
        stop_all(testnet)


async def _bytes_per_search(testnet: Testnet, member: str) -> float:
    async with operating(testnet, member, WAIT_S) as transport:
        patients = (await Client(transport).get_json(f"{BASE}/Patient"))["entry"]
    # The first reader's next search would be a repeated one, which has no entry of its own.
    (reader,) = await enroll_services(testnet, member, 1)
    before = disk_bytes(testnet, member)
    async with operating(testnet, member, WAIT_S, reader) as transport:
        for patient in patients:
            query = {"patient": patient["resource"]["id"], "_count": "20"}
            await transport.call(Request("GET", f"{BASE}/Observation", query))
    return (disk_bytes(testnet, member) - before) / len(patients)


async def keep_own(testnet: Testnet, name: str) -> None:
    """Removes a node from the validator set, and configures it so that, from its next start, it
    fetches other members' patient records only when they are read."""
    genesis = load_genesis(testnet.genesis)
    network = Network(genesis.chain_id, genesis.hash)
    others = [member.id for member in genesis.members if member.id != name]
    proposal = None
    async with operating(testnet, name, WAIT_S) as transport:
        for voter in others[: 2 * len(others) // 3 + 1]:
            builder = TransactionBuilder(network, administrator_of(testnet, voter), os.urandom)
            proposal = proposal or builder.open_proposal(ValidatorRemove(name, forced=True))
            builder.vote(proposal, "for")
            await Client(transport).commit(builder)
    await await_agreement(testnet, 1, lambda _: None, WAIT_S)
    config = testnet.directory(name).config_path
    config.write_text(config.read_text().replace("[storage]\n", '[storage]\nkeep = "own"\n'))
