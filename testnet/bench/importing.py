"""Turns FHIR bundles into the files of a bulk export, and measures their import."""

import json
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple
from uuid import uuid4

from client.transport import Transport
from testnet.bench.gateway import with_new_uuids
from testnet.bench.machine import VerificationMeter
from testnet.bench.measures import WAIT_S, total_cpu_time_s, until_idle
from testnet.network import operating
from testnet.state import Testnet

type Importer = Callable[[Path, Transport], Awaitable[int]]
"""Imports a folder as `medlock fhir import` does, and returns the number of resources created."""
_ENTRY_URL: Final = re.compile(r"urn:uuid:[0-9a-f-]{36}")


class Imported(NamedTuple):
    """An import's resources per second, and the CPU time of all nodes for each resource."""

    per_s: float
    cpu_ms: float
    meter: VerificationMeter


@contextmanager
def exported(bundles: Iterable[bytes]) -> Iterator[Path]:
    """Yields a temporary folder of NDJSON files, with a new patient for each of the `bundles`."""
    with TemporaryDirectory(prefix="medlock-bench-") as folder:
        for bundle in bundles:
            _append(Path(folder), with_new_uuids(bundle))
        yield Path(folder)


def _append(folder: Path, bundle: bytes) -> None:
    entries, names = json.loads(bundle)["entry"], {}
    for entry in entries:
        resource = entry["resource"]
        resource["id"] = str(uuid4())
        names[entry.get("fullUrl")] = f"{resource['resourceType']}/{resource['id']}"
    for entry in entries:
        resource = entry["resource"]
        line = json.dumps(resource, separators=(",", ":"))
        line = _ENTRY_URL.sub(lambda url: names.get(url[0], url[0]), line)
        with (folder / f"{resource['resourceType']}.ndjson").open("a") as file:
            file.write(line + "\n")


async def measure_import(
    testnet: Testnet, member: str, bundles: Iterable[bytes], importer: Importer
) -> Imported:
    """Imports copies of `bundles` at `member`. The rate includes reading and sorting the files, and
    the CPU time what the nodes finish in the background."""
    with exported(bundles) as folder:
        await until_idle(testnet)
        before_s = total_cpu_time_s(testnet)
        async with operating(testnet, member, WAIT_S) as transport:
            with VerificationMeter() as meter:
                started_s = time.perf_counter()
                created = await importer(folder, transport)
                taken_s = time.perf_counter() - started_s
    await until_idle(testnet)
    cpu_ms = (total_cpu_time_s(testnet) - before_s) * 1_000
    return Imported(created / taken_s, cpu_ms / created, meter)
