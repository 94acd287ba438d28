"""Measures the search for a recalled lot in an index whose records all name goods.

`--recall-records` searches an encrypted index in a new process, without the chain, HTTP or logged
reads. Every record names goods. One in 1,000 has the recalled lot, and one in 100 is a device with
a serial number and no GTIN, which every recall must look up.
"""

import os
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from multiprocessing import get_context
from pathlib import Path
from random import Random
from typing import Final

from chain.exact_json import Value
from gateway.fhir.search.parameters import WITHOUT_GTIN
from gateway.index.record_index import IndexItem
from gateway.repository.recalls.goods import RecalledGoods, Serials
from gateway.repository.recalls.uses import find_uses
from ledger.ids import organization_owner
from supply.view.answers.recalls import Scope, reach_of
from supply.view.view import View
from testnet.bench.figure import Figure, Progress, time_figure
from testnet.bench.hospital import CATEGORY, OURS, Hospital, pseudonym, written_ms
from testnet.bench.machine import VerificationMeter, resident_mb
from testnet.goods import names

TARGET_V: Final = 100_000
TARGET_MB: Final = 300
PATIENT_RECORDS: Final = 1_000
_LOT: Final = "2026K0417"


def measure_recall_records(count: int, progress: Progress) -> list[Figure]:
    """Finds the one dose of the recalled lot in each thousand of `count` records."""
    patients = count // PATIENT_RECORDS
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        with closing(Hospital(Path(folder))) as hospital:
            for number in range(patients):
                if number % 50 == 0:
                    progress(f"indexing: {number * PATIENT_RECORDS:,} records so far")
                hospital.admit(range(number, number + 1), _records_of)
        with ProcessPoolExecutor(1, get_context("spawn")) as pool, VerificationMeter() as meter:
            found, taken_ms, peak_mb = pool.submit(_search, Path(folder)).result()
    assert found == patients, f"the search found {found} of {patients} doses"
    name = f"recall: {found:,} doses among {patients * PATIENT_RECORDS:,} records"
    return [
        time_figure(name, taken_ms, meter, TARGET_V),
        Figure("recall: peak memory of that process", peak_mb, "MB", TARGET_MB, at_most=True),
    ]


def _records_of(number: int) -> list[IndexItem]:
    random, items = Random(number), []  # noqa: S311 - the same data in each run
    for place in range(PATIENT_RECORDS):
        lot = f"2026{random.getrandbits(24):06X}" if place else f"Lot {_LOT}"
        resource: dict[str, Value] = {"resourceType": "Immunization", "lotNumber": lot}
        if place % 100 == 1:  # Every recall must look up a serial number that has no GTIN.
            resource = {"resourceType": "Device", "serialNumber": f"{random.getrandbits(40):X}"}
        record, author = pseudonym(number) + random.randbytes(16), organization_owner(OURS)
        items.append(IndexItem(record, 1, CATEGORY, author, written_ms(number), resource))
    return items


def _search(folder: Path) -> tuple[int, float, float]:
    """Returns the number of doses, the time in milliseconds, and the process's peak memory."""
    with closing(Hospital(folder)) as hospital, closing(View(folder / "view")) as view:
        index, state, started_s = hospital.record_index, hospital.state(), time.perf_counter()
        with view.snapshot() as snapshot:
            reach = reach_of(snapshot, Scope((names.lot(names.gtin(1), _LOT),)))
            recalled = RecalledGoods(snapshot, state, OURS, lambda _: None, reach)
            devices = index.with_goods([(WITHOUT_GTIN, "true")])
            serials = Serials(goods for _, entry in devices for goods in entry.goods)
            candidates = index.with_goods(set(recalled.terms(serials)))
            found, _ = find_uses(index, state, recalled, candidates)
    taken_ms = (time.perf_counter() - started_s) * 1_000
    return len(found), taken_ms, resident_mb(os.getpid(), peak=True)
