"""Sends steady traffic, samples resource use and checks the history. `install.py` starts this."""

import json
import logging
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

from testnet.bench.machine import VerificationMeter
from tests.network.hosts.clients import Client, WrongResponseError
from tests.network.hosts.consortium import PATIENCE_S, Consortium, Host, founded
from tests.network.hosts.history import Write
from tests.network.hosts.usage import usage, write_plots
from tests.network.hosts.workload import Chart, Doctor, Workload
from tests.support import databases

SAMPLE_S = 30
LOG_WINDOW = timedelta(minutes=1)
"""A search returns at most 5,000 AuditEvents, so the access log is read in parts."""
log = logging.getLogger(__name__)


def activate(patient: str, doctor: Doctor) -> str:
    """Gives a patient their first keys at the front desk, and returns their wallet's path."""
    host, wallet = doctor.host, f"./{patient}.wallet"
    desk = _start(host, f"patient activate {patient} --as {doctor.wallet} --dir {host.member}")
    device = _start(host, f"wallet cosign '{_last_word(desk, 'http')}' {wallet} --yes")
    change = desk.communicate(_last_word(device, "fingerprint") + "\n", PATIENCE_S)[0].split()[-1]
    host.medlock(f"identity approve {change} --as ./{host.member}-officer.wallet")
    output = device.communicate(timeout=PATIENCE_S)
    assert device.returncode == 0, output
    return wallet


def _start(host: Host, arguments: str) -> subprocess.Popen[str]:
    command, pipe = host.as_user(f"medlock {arguments}"), subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def _last_word(process: subprocess.Popen[str], of_line_with: str) -> str:
    assert process.stderr is not None
    return next(line for line in process.stderr if of_line_with in line).split()[-1]


class SteadyWorkload(Workload):
    """Each hospital reads and searches the other's chart under a consent, and every admission is
    for a new patient. Both a patient's record and the number of patients therefore keep growing."""

    write_interval_s = 1.0
    read_interval_s = 1.25
    search_interval_s = 2.5
    shared_purpose = "TREAT"

    def __init__(self, consortium: Consortium) -> None:
        self._started = datetime.now(UTC)
        self._searched: list[Chart] = []
        super().__init__(consortium)
        self.history.planned = ()

    def clients(self) -> Iterator[Callable[[], None]]:
        yield from super().clients()
        # Services search, so that the log entry of a search cannot stand in for a doctor's read.
        for own, other in zip(self._charts, reversed(self._charts), strict=True):
            yield partial(self._keep_searching, own.hospital, other)

    def operations(self) -> dict[str, int]:
        """Returns how many requests of each kind have succeeded."""
        writes = Counter(each.protocol for each in self.history.acknowledged)
        return {**writes, "reads": len(self.history.served), "searches": len(self._searched)}

    def stored(self) -> list[Write]:
        # A search across patients warns until the gateway has all the records under a consent.
        for own, other in zip(self._charts, reversed(self._charts), strict=True):
            own.hospital.read(f"AllergyIntolerance?patient={other.patient}&_count=1", "TREAT")
        return super().stored()

    def _share_charts(self) -> None:
        for chart, own, other in zip(self._charts, self._doctors, self._doctors[::-1], strict=True):
            wallet = activate(chart.patient, own)
            own.host.medlock(f"consent grant {other.host.member} --as {wallet}")

    def _admit(self, hospital: Client, visit: str) -> None:
        hospital.admit(visit, patient=visit.removeprefix("mark-"))

    def _access_log(self, chart: Chart) -> Iterator[Any]:
        for number in range((datetime.now(UTC) - self._started) // LOG_WINDOW + 2):
            start = self._started + number * LOG_WINDOW
            period = f"date=ge{start:%FT%TZ}&date=lt{start + LOG_WINDOW:%FT%TZ}"
            yield from chart.hospital.search(f"AuditEvent?patient={chart.patient}&{period}")

    def _keep_searching(self, hospital: Client, chart: Chart) -> None:
        query = f"AllergyIntolerance?patient={chart.patient}&_sort=-_lastUpdated&_count=10"
        for _ in self._turns(self.search_interval_s):
            with self._recording_failure(query):
                entries = hospital.read(query, "TREAT").get("entry", [])
                kinds = {each["resource"]["resourceType"] for each in entries}
                if "OperationOutcome" in kinds:
                    raise OSError("incomplete search")
                if not kinds:
                    raise WrongResponseError("the search found nothing")
                self._searched.append(chart)


def take_samples(consortium: Consortium, workload: SteadyWorkload, minutes: int) -> Iterator[Any]:
    """Yields a sample at once and then every `SAMPLE_S`. Counts and CPU times are cumulative."""
    (data,) = databases.server().admin.execute("SHOW data_directory").fetchone()
    postmaster = int(Path(data, "postmaster.pid").read_text().split()[0])
    started_s = time.monotonic()
    for due_s in range(0, minutes * 60 + 1, SAMPLE_S):
        with VerificationMeter() as meter:
            time.sleep(max(0, started_s + due_s - time.monotonic()))
        servers = {}
        for member, host in consortium.hosts.items():
            assert host.node.poll() is None, f"{member} has stopped by itself"
            servers[member] = usage(host.node.pid, host.home / member)
        yield {
            "minute": (time.monotonic() - started_s) / 60,
            "verification_us": meter.us,
            "operations": workload.operations(),
            "unavailable": len(workload.history.unavailable),
            "servers": servers | {"PostgreSQL": usage(postmaster, Path(data))},
        }


def run(consortium: Consortium, minutes: int, output: Path) -> bool:
    """Runs the soak, and returns whether its history has no violations."""
    workload = SteadyWorkload(consortium)
    workload.check_service()
    clients = list(workload.clients())
    output.mkdir(exist_ok=True)
    samples = output / "samples.jsonl"
    with ThreadPoolExecutor(len(clients)) as threads, samples.open("w") as file:
        running = [threads.submit(client) for client in clients]
        try:
            for sample in take_samples(consortium, workload, minutes):
                print(json.dumps(sample), file=file, flush=True)
                log.info("minute %(minute).1f: %(operations)s, %(unavailable)d unavailable", sample)
        finally:
            workload.stopping.set()
    for client in running:
        client.result()
    write_plots(samples)
    causes = Counter(each.partition(":")[0] for each in workload.history.unavailable)
    log.info("unavailable: %s; the samples and plots are in %s", dict(causes), output)
    violations = workload.violations()
    if not workload.operations()["searches"]:
        violations.append("never served: a search")
    log.info("violations: %s", "\n".join(violations) or "none")
    return not violations


def main() -> None:
    folder, minutes, output = Path(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])
    # The tests' server never reclaims dead rows, and libfaketime would add to the CPU time.
    databases.server().crash()
    databases.server().start("--autovacuum=on", "--fsync=on")
    with founded(folder, own_clocks=False) as consortium:
        sys.exit(0 if run(consortium, minutes, output) else 1)


if __name__ == "__main__":
    main()
