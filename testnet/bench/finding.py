"""Measures a question to three hospitals whose indexes are large, on a network of real nodes.

Only the people who are sought are registered through FHIR. The other patients are written straight
into the stopped gateways' indexes, because committing them would take hours.

`--find-among` times ten questions to three hospitals on a network of six nodes, from the
clinician's request to the response. That includes three commits: the question, the answers and the
close. The people who are sought are registered through FHIR. The other patients of each hospital,
with one visit each, are only in its index and not on the chain.
"""

import os
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from multiprocessing import get_context
from statistics import median
from typing import Any, Final
from uuid import uuid4

from gateway.index.record_index import IndexItem
from gateway.keys.vault import GATEWAY_FOLDER, open_vault_key
from gateway.plugin import time_zone_of
from ledger.ids import organization_owner
from testnet.bench.figure import Figure, Progress
from testnet.bench.hospital import CATEGORY, Hospital, records_of, written_ms
from testnet.local import LocalNetwork
from testnet.patients import bundle, reference
from testnet.state import Testnet, load_testnet

ASKED: Final = ("hospital-a", "hospital-b", "hospital-c")
ASKER: Final = "hospital-d"
QUESTIONS: Final = 10
TARGET_MS: Final = 1_000
_BATCH_PATIENTS: Final = 1_000


def measure_finding(patients: int, progress: Progress) -> list[Figure]:
    """Finds people whom all three hospitals have treated, among `patients` others at each."""
    with LocalNetwork(6) as network:
        progress(f"indexing {patients:,} patients at each of three hospitals")
        network.kill(*ASKED)
        with ProcessPoolExecutor(len(ASKED), get_context("spawn")) as pool:
            list(pool.map(partial(_fill, load_testnet(network.path), patients), ASKED))
        network.restart(*ASKED)
        network.wait_for_agreement()
        sought = [_person(number) for number in range(QUESTIONS)]
        for member in ASKED:
            charts = [resource for person in sought for resource in _chart(person)]
            network.client(member).write_record(bundle(charts), demo_wallet=False)
        network.wait_for_agreement()
        clinician, taken_ms = network.client(f"{ASKER}-clinician"), []
        for person in sought:
            started_s = time.perf_counter()
            found = clinician.find_patient(person, "ETREAT")
            taken_ms.append((time.perf_counter() - started_s) * 1_000)
            assert sorted(hit.member for hit in found.hits) == list(ASKED), "a hit is missing"
        network.kill(*ASKED)
        with closing(_index_of(load_testnet(network.path), ASKED[0])) as hospital:
            assert len(hospital.record_index) > 2 * patients, "the gateway has emptied its index"
    name = f"finding a person at three hospitals with {patients:,} patients each"
    return [
        Figure(f"{name}, p50", median(taken_ms), "ms", TARGET_MS, at_most=True),
        Figure(f"{name}, slowest of {QUESTIONS}", max(taken_ms), "ms", TARGET_MS, at_most=True),
    ]


def _person(number: int) -> dict[str, Any]:
    return {"name": [{"family": f"Sought{number}", "given": ["Pat"]}], "birthDate": "1970-01-01"}


def _chart(person: dict[str, Any]) -> list[dict[str, Any]]:
    patient = {"resourceType": "Patient", "id": str(uuid4()), **person}
    visit = {"status": "finished", "class": {"code": "AMB"}, "subject": reference(patient)}
    return [patient, {"resourceType": "Encounter", "id": str(uuid4()), **visit}]


def _index_of(testnet: Testnet, member: str) -> Hospital:
    directory = testnet.directory(member)
    config = directory.load_config({}, {}).config
    passphrase = directory.passphrase(config)
    key = open_vault_key(directory.path / "keys", passphrase, os.urandom, create=False)
    return Hospital(directory.path / GATEWAY_FOLDER, member, key, time_zone_of(config))


def _fill(testnet: Testnet, patients: int, member: str) -> None:
    def chart_of(number: int) -> list[IndexItem]:
        """Returns a synthetic patient's Patient and first Encounter."""
        author = organization_owner(member)
        return [
            IndexItem(item.record, 1, CATEGORY, author, written_ms(number), item.resource)
            for item in records_of(number, 2)
        ]

    with closing(_index_of(testnet, member)) as hospital:
        for start in range(0, patients, _BATCH_PATIENTS):
            hospital.admit(range(start, min(patients, start + _BATCH_PATIENTS)), chart_of)
