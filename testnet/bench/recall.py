"""Measures `medlock supply recall patients` on a test network, from its start to its exit.

`--recall-among` runs `medlock supply recall patients` with a list of patients, of whom one in 250
received a dose. It runs the command again after those patients have been registered with an
Immunization, which adds a logged read for each. It reports both times, and the peak memory of the
command and of the node's own process.
"""

import asyncio
import json
import resource
import time
from collections.abc import Callable
from typing import Any, Final
from uuid import uuid4

from client.api import Client
from client.supply.dispensing import tags_of
from testnet.bench.figure import Figure
from testnet.bench.load import VALID_MS
from testnet.bench.machine import VerificationMeter, resident_mb
from testnet.bench.measures import WAIT_S, load
from testnet.bench.supply import MANUFACTURER, Goods
from testnet.creation import ADMINISTRATOR
from testnet.goods import events, names
from testnet.local import LocalNetwork
from testnet.network import await_agreement, operating
from testnet.state import Testnet, load_testnet

PATIENTS_PER_DOSE: Final = 250
TARGET_V: Final = 100_000
_HOSPITAL, _LOT = "hospital-a", "RECALLED"


def measure_recall(patients: int, progress: Callable[[str], None]) -> list[Figure]:
    """Finds the recipients of a lot in a list of `patients`: first by their dispensing events, and
    again after each dose has also been recorded as a FHIR Immunization."""
    recipients = [f"MRN{number:09}" for number in range(0, patients, PATIENTS_PER_DOSE)]
    with LocalNetwork() as network:
        testnet, file = load_testnet(network.path), network.path / "patients.txt"
        with file.open("w") as stream:
            stream.writelines(f"MRN{number:09}\n" for number in range(patients))
        progress(f"dispensing {len(recipients):,} doses")
        lot = asyncio.run(_dispense(testnet, recipients))

        def run(user: str, *arguments: object) -> Any:
            return json.loads(network.run("supply", "recall", *arguments, "--json", user=user))

        recall = run(f"{MANUFACTURER}{ADMINISTRATOR}", "open", lot, "--class", "I")["recall"]

        def timed(source: str, recorded: int) -> Figure:
            network.wait_for_agreement()
            with VerificationMeter() as meter:
                started = time.perf_counter()
                found = run(_HOSPITAL, "patients", recall, "--patients", file)
                taken_ms = (time.perf_counter() - started) * 1_000
            counts = found["counts"]["resolved"], len(found["recorded"]), found["gaps"]
            assert counts == (len(recipients), recorded, []), f"the list is wrong: {counts}"
            name = f"recall: {len(recipients):,} of {patients:,} patients, {source}"
            cost = meter.in_verifications(taken_ms)
            return Figure(name, cost, "v", TARGET_V, at_most=True, absolute=f"{taken_ms:,.0f} ms")

        figures = [timed("by events", 0)]
        progress("recording the doses as Immunizations")
        asyncio.run(_record(testnet, recipients))
        figures.append(timed("by events and records", len(recipients)))
        node = testnet.directory(_HOSPITAL).running()
        assert node is not None, "the hospital's node has stopped"
        # The nodes are still running, so only the commands count as children.
        command_mb = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1_024 / 1e6
        return [
            *figures,
            Figure("recall: peak memory of the command", command_mb, "MB"),
            Figure("recall: peak memory of the node", resident_mb(node.pid, peak=True), "MB"),
        ]


async def _dispense(testnet: Testnet, recipients: list[str]) -> str:
    """Gives each recipient one dose of a new lot, and returns the lot's identifier."""
    goods, now_ms = await Goods.open(testnet), time.time_ns() // 1_000_000
    lot, count = names.lot(goods.product, _LOT), str(len(recipients))
    sent = events.shipping_of_amount(MANUFACTURER, lot, count, "EA", _HOSPITAL, now_ms)
    for member, event in (
        (MANUFACTURER, events.making(MANUFACTURER, lot, count, "EA", "2099-12-31", now_ms)),
        (MANUFACTURER, sent),
        (_HOSPITAL, sent | events.receiving(_HOSPITAL, [], now_ms)),
    ):
        await goods.commit(member, goods.capture(member, event).sign(now_ms + VALID_MS))
        await await_agreement(testnet, 1, lambda _: None, WAIT_S)
    dose = events.dispensing(_HOSPITAL, [], now_ms)
    dose["quantityList"] = [{"epcClass": names.link(lot), "quantity": 1}]
    signed = []
    for patient in recipients:
        event_id = uuid4().urn
        tag = tags_of(goods.authors[_HOSPITAL].wallet, patient, event_id)[0]
        builder = goods.capture(_HOSPITAL, dose | {"eventID": event_id}, tag)
        signed.append(builder.sign(now_ms + VALID_MS))
    await load(testnet, signed, 1)
    return lot


async def _record(testnet: Testnet, recipients: list[str]) -> None:
    async with operating(testnet, _HOSPITAL, WAIT_S) as transport:
        for start in range(0, len(recipients), 8):
            bundles = map(_vaccination, recipients[start : start + 8])
            await asyncio.gather(*(Client(transport).write_fhir(bundle, {}) for bundle in bundles))


def _vaccination(number: str) -> bytes:
    """Returns a FHIR transaction with a new Patient and their dose of the lot."""
    url = uuid4().urn
    patient = {"resourceType": "Patient", "identifier": [{"system": "urn:mrn", "value": number}]}
    dose = {
        "resourceType": "Immunization",
        "status": "completed",
        "patient": {"reference": url},
        "vaccineCode": {"text": "Vaccine"},
        "occurrenceDateTime": "2024-03-01",
        "lotNumber": _LOT,
    }
    entries = [
        {"fullUrl": url, "resource": patient, "request": {"method": "POST", "url": "Patient"}},
        {"resource": dose, "request": {"method": "POST", "url": "Immunization"}},
    ]
    return json.dumps({"resourceType": "Bundle", "type": "transaction", "entry": entries}).encode()
