"""Measures the FHIR gateway: bundle writes at one hospital and consented reads at another."""

import asyncio
import json
import os
import re
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Any, Final
from uuid import uuid4

from client.api import Client
from client.builder import BuiltTransaction, Network, Provision, TransactionBuilder
from client.crypto.category import Recipient
from client.genesis_file import load_genesis
from client.transport import Request, Transport
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.ids import organization_owner
from node.operator.config import NodeConfig
from node.operator.errors import InvalidArgument
from testnet.bench.load import CONTENT, VALID_MS, enroll_services
from testnet.network import operating
from testnet.patients import PEOPLE, records_of, reference
from testnet.state import Testnet

BUNDLE_RESOURCES: Final = 70
"""The resources in each benchmark bundle: one patient and their observations."""
CONCURRENT_BUNDLES: Final = 4
WAIT_S: Final = 120.0
BASE: Final = "/fhir/R4"
HEADERS: Final = {"Content-Type": "application/fhir+json"}
_UUID: Final = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


async def resources_per_s(testnet: Testnet, member: str, bundles: Sequence[bytes]) -> float:
    """Posts FHIR `bundles` to `member`, and returns the resources committed per second. The first
    bundle only warms up the node."""
    resources, waiting = sum(map(size_of, bundles[1:])), iter(bundles)
    async with operating(testnet, member, WAIT_S) as transport:
        await post_bundle(transport, next(waiting))
        started = time.perf_counter()

        async def post() -> None:
            for body in waiting:
                await post_bundle(transport, body)

        async with asyncio.TaskGroup() as tasks:
            for _ in range(CONCURRENT_BUNDLES):
                tasks.create_task(post())
        return resources / (time.perf_counter() - started)


async def consented_read_ms(
    testnet: Testnet, home: str, away: str, count: int
) -> tuple[float, float]:
    """Measures how long `count` readers at hospital `away` take to read a record from `home`.

    Each reader reads twice. Returns the median time in ms of the first reads, which wait for an
    access log entry to commit, and that of the second reads. Obtaining the key grant is not timed.
    """
    read = await permitted_read(testnet, home, away)
    async with operating(testnet, away, WAIT_S) as transport:
        await transport.call(read)
    first: list[float] = []
    repeated: list[float] = []
    for wallet in await enroll_services(testnet, away, count):
        async with operating(testnet, away, WAIT_S, wallet) as transport:
            await transport.call(Request("GET", "/v1/time"))  # Connects and gets a token.
            for taken in (first, repeated):
                started = time.perf_counter()
                await transport.call(read)
                taken.append((time.perf_counter() - started) * 1_000)
    return median(first), median(repeated)


async def post_bundle(transport: Transport, body: bytes) -> bytes:
    """Posts a FHIR transaction, and returns the response's body. Raises if it is rejected."""
    return (await transport.call(Request("POST", BASE, {}, body, HEADERS))).body


async def create_all(transport: Transport, bundle: bytes) -> list[str]:
    """Posts a FHIR transaction, and returns a reference to each resource that it has created."""
    entries = json.loads(await post_bundle(transport, bundle))["entry"]
    return [entry["response"]["location"].partition("/_history")[0] for entry in entries]


async def permitted_read(testnet: Testnet, home: str, away: str) -> Request:
    """Writes a record at hospital `home`, whose patient permits hospital `away` to read it. Returns
    the FHIR request that reads the record."""
    member = Member.of(testnet, home)
    patient = new_wallet("patient", None, os.urandom)
    builder = member.builder(member.wallet)
    ours = Recipient(member.wallet.author, member.wallet.organization_keys[0].public)
    key = builder.register_patient(card(patient), patient.signing_key, ours)
    record = builder.put(CONTENT, key)
    granting = member.builder(patient)
    async with operating(testnet, home, WAIT_S) as transport:
        api = Client(transport)
        await _submit(api, _signed(builder))
        granting.grant_consent(patient.principal, organization_owner(away), Provision())
        await _submit(api, _signed(granting))
    return Request("GET", f"{BASE}/Observation/{record.hex()}")


@dataclass(frozen=True, slots=True)
class Member:
    """The network and service wallet with which a benchmark builds a member's transactions."""

    network: Network
    wallet: Wallet

    @staticmethod
    def of(testnet: Testnet, name: str) -> Member:
        genesis = load_genesis(testnet.genesis)
        wallet = testnet.directory(name).load_wallet(NodeConfig())
        return Member(Network(genesis.chain_id, genesis.hash), wallet)

    def builder(self, sender: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.network, sender, os.urandom)


def _signed(builder: TransactionBuilder) -> BuiltTransaction:
    return builder.sign(time.time_ns() // 1_000_000 + VALID_MS)


async def _submit(api: Client, built: BuiltTransaction) -> None:
    await api.submit(built.raw, built.attachments)


def _resources(number: int, subject: str) -> list[dict[str, Any]]:
    patient: dict[str, Any] = {
        "resourceType": "Patient",
        "identifier": [{"system": "urn:bench", "value": f"{number}-{os.urandom(8).hex()}"}],
        "name": [{"family": f"Bench {number}", "given": ["Pat"]}],
        "gender": "other",
        "birthDate": "1970-01-01",
    }
    return [patient, *(observation(subject, index) for index in range(1, BUNDLE_RESOURCES))]


def uniform_bundle(number: int) -> bytes:
    """Returns a FHIR transaction with a new patient and nearly identical observations."""
    url = "urn:uuid:00000000-0000-4000-8000-{:012}".format
    resources = _resources(number, url(0))
    return _transaction({url(index): resource for index, resource in enumerate(resources)})


def sample_bundle() -> bytes:
    """Returns a FHIR transaction with a new patient who has the demo patient's varied records."""
    resources = records_of(PEOPLE[0], datetime(2026, 1, 1, tzinfo=UTC))
    resources[0]["identifier"][0]["value"] = str(uuid4())
    return _transaction({reference(resource)["reference"]: resource for resource in resources})


def read_bundle(path: Path) -> bytes:
    """Returns the FHIR bundle in a file. Raises `InvalidArgument` if it has no resources."""
    bundle = path.read_bytes()
    try:
        types = {entry["resource"]["resourceType"] for entry in json.loads(bundle)["entry"]}
    except ValueError, LookupError, TypeError:
        types = set()
    if not types:
        fix = "pass one patient's transaction bundle from Synthea, in JSON"
        raise InvalidArgument(f"{path} is not a FHIR bundle of resources", fix=fix)
    return bundle


def with_new_uuids(bundle: bytes) -> bytes:
    """Returns a copy of `bundle` with other UUIDs. The copy is about a new patient, because the
    patient numbers of Synthea and of `sample_bundle` are UUIDs."""
    new = defaultdict[bytes, bytes](lambda: str(uuid4()).encode())
    return _UUID.sub(lambda found: new[found[0]], bundle)


def size_of(bundle: bytes) -> int:
    """Returns the number of resources in `bundle`."""
    return len(json.loads(bundle)["entry"])


def _transaction(resources: Mapping[str, dict[str, Any]]) -> bytes:
    entries = [
        {
            "fullUrl": url,
            "resource": resource,
            "request": {"method": "POST", "url": resource["resourceType"]},
        }
        for url, resource in resources.items()
    ]
    return json.dumps({"resourceType": "Bundle", "type": "transaction", "entry": entries}).encode()


def observation(patient: str, number: int) -> dict[str, Any]:
    return {
        "resourceType": "Observation",
        "status": "final",
        "category": [
            {
                "coding": [
                    {
                        "system": "http://terminology.hl7.org/CodeSystem/observation-category",
                        "code": "vital-signs",
                    }
                ]
            }
        ],
        "code": {
            "coding": [{"system": "http://loinc.org", "code": "29463-7", "display": "Weight"}]
        },
        "subject": {"reference": patient},
        "effectiveDateTime": f"2020-01-01T00:{number % 60:02}:00Z",
        "valueQuantity": {
            "value": 70 + number / 10,
            "unit": "kg",
            "system": "http://unitsofmeasure.org",
            "code": "kg",
        },
    }
