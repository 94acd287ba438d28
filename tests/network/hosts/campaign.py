"""Injects faults under load, and checks the history. `install.py` starts this module."""

import logging
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.network.hosts.budget import rounds_within
from tests.network.hosts.consortium import Consortium, Host, founded
from tests.network.hosts.faults import INJECT
from tests.network.hosts.history import FAULTS, LOSSES, PROTOCOLS, History
from tests.network.hosts.watched import WatchedWorkload

ROUND_MINUTES = 5
"""A round has one fault of each kind. A shorter campaign has one round of shorter faults."""
log = logging.getLogger(__name__)


class Outage(NamedTuple):
    kind: str
    victims: int
    duration_s: float
    repair_s: float


def choose_victims(kind: str, hosts: list[Host], round_number: int, rng: Random) -> list[Host]:
    """The hosts take turns to lose their data. Other faults strike one host in even rounds, and two
    in odd rounds, which breaks the quorum."""
    if kind in LOSSES:
        return [hosts[(round_number + LOSSES.index(kind)) % len(hosts)]]
    return rng.sample(hosts, 1 + round_number % 2)


def inject_faults(
    hosts: list[Host], workload: WatchedWorkload, minutes: int, rng: Random
) -> Iterator[Outage]:
    history = workload.history
    rounds = max(1, minutes // ROUND_MINUTES)
    turn_s = minutes * 60 / rounds / len(FAULTS)
    for number in rounds_within(rounds, minutes):
        for host in hosts:
            host.take_snapshot()
        for kind in rng.sample(FAULTS, len(FAULTS)):
            fault_s = turn_s * rng.uniform(0.2, 0.6)
            time.sleep(turn_s - fault_s)
            for host in hosts:
                assert host.node.poll() is None, f"{host.member} has stopped by itself"
            victims = choose_victims(kind, hosts, number, rng)
            # A lost disk takes the local log with it, and no runbook brings those reads back.
            precaution = workload.all_reads_logged() if kind in LOSSES else nullcontext()
            with ExitStack() as repairs:
                with precaution:
                    detail = INJECT[kind](victims, rng, repairs)
                names = " and ".join(host.member for host in victims)
                log.info("%s (%s) of %s for %.0f s", kind, detail, names, fault_s)
                time.sleep(fault_s)
                ended_s = time.monotonic()
            history.faults.append(kind)
            log.info(
                "  repaired; %d writes, %d reads", len(history.acknowledged), len(history.served)
            )
            yield Outage(kind, len(victims), fault_s, time.monotonic() - ended_s)


def figures(history: History, outages: list[Outage], violations: list[str]) -> str:
    """Returns the table of results for docs/internals/campaigns.md."""
    found = Counter(violation.partition(":")[0] for violation in violations)
    writes = Counter(write.protocol for write in history.acknowledged)
    durations = [outage.duration_s for outage in outages]
    recoveries = [outage.repair_s for outage in outages if outage.kind in LOSSES]
    rows = {
        "Measure": "Result",
        "---": "---",
        "Faults": (
            f"{len(outages)}, {len(outages) // len(FAULTS)} of each kind, of {min(durations):.0f} "
            f"to {max(durations):.0f} s each. {sum(outage.victims == 2 for outage in outages)} of "
            "them struck two hosts."
        ),
        "Time until a restored or wiped node was ready, once it reached its peers": (
            f"{min(recoveries):.0f} to {max(recoveries):.0f} s"
        ),
        "Acknowledged writes": f"{writes.total():,}: "
        + ", ".join(f"{writes[protocol]:,} through {protocol}" for protocol in PROTOCOLS),
        "Lost or doubled writes": found["lost"] + found["doubled"],
        "Served reads": f"{len(history.served):,}",
        "Reads missing from the patients' access logs": found["not logged"],
        "Answers whose version was compared": f"{len(history.sightings):,}",
        "Answers that went back in time": found["went back"],
        "Attempts that met an unavailable node or needed a new token": (
            f"{len(history.unavailable):,}, of which {history.refusals_in_recovery():,} got "
            "`node.recovering`"
        ),
        "Wrong responses": found["wrong response"],
    }
    return "\n".join(f"| {measure} | {result} |" for measure, result in rows.items())


def run(consortium: Consortium, minutes: int, rng: Random) -> bool:
    """Runs the campaign, and returns whether its history has no violations."""
    hosts = list(consortium.hosts.values())
    workload = WatchedWorkload(consortium)
    workload.check_diversion()
    log.info("read a record through its key custodians")
    consortium.wait_until_ready()
    for host in hosts:
        host.back_up()
    history = workload.history
    writes, reads = len(history.acknowledged), len(history.served)
    clients = list(workload.clients())
    with ThreadPoolExecutor(len(clients)) as threads:
        running = [threads.submit(client) for client in clients]
        try:
            outages = list(inject_faults(hosts, workload, minutes, rng))
        finally:
            workload.stopping.set()
    for client in running:
        client.result()
    # The requests before and after the faults must not hide that none succeeded in between.
    during = replace(
        history, acknowledged=history.acknowledged[writes:], served=history.served[reads:]
    )
    found = set(during.violations(during.acknowledged, during.served))
    try:
        consortium.wait_until_ready()
    except OSError as error:
        found.add(f"not ready without faults or load: {error}")
    final = workload.violations()
    log.info("figures:\n%s", figures(history, outages, final))
    violations = sorted(found.union(final))
    log.info("violations: %s", "\n".join(violations) or "none")
    return not violations


def main() -> None:
    folder, minutes, seed = Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    with founded(folder) as consortium:
        sys.exit(0 if run(consortium, minutes, Random(seed)) else 1)


if __name__ == "__main__":
    main()
