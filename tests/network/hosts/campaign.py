"""Injects faults under load, and checks the history. `install.py` starts this module."""

import logging
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from random import Random

from tests.network.hosts.consortium import Consortium, Host, founded
from tests.network.hosts.faults import INJECT
from tests.network.hosts.history import FAULTS, History
from tests.network.hosts.workload import Workload

ROUND_MINUTES = 4
"""A round has one fault of each kind. A shorter campaign has one round of shorter faults."""
log = logging.getLogger(__name__)


def inject_faults(hosts: list[Host], history: History, minutes: int, rng: Random) -> None:
    """Strikes one host in even rounds. In odd rounds, it strikes two, which breaks the quorum."""
    rounds = max(1, minutes // ROUND_MINUTES)
    turn_s = minutes * 60 / rounds / len(FAULTS)
    for number in range(rounds):
        for kind in rng.sample(FAULTS, len(FAULTS)):
            fault_s = turn_s * rng.uniform(0.2, 0.6)
            time.sleep(turn_s - fault_s)
            for host in hosts:
                assert host.node.poll() is None, f"{host.member} has stopped by itself"
            victims = rng.sample(hosts, 1 + number % 2)
            with ExitStack() as repairs:
                detail = INJECT[kind](victims, rng, repairs)
                names = " and ".join(host.member for host in victims)
                log.info("%s (%s) of %s for %.0f s", kind, detail, names, fault_s)
                time.sleep(fault_s)
            history.faults.append(kind)
            log.info(
                "  repaired; %d writes, %d reads", len(history.acknowledged), len(history.served)
            )


def run(consortium: Consortium, minutes: int, rng: Random) -> bool:
    """Runs the campaign, and returns whether its history has no violations."""
    hosts = list(consortium.hosts.values())
    workload = Workload(consortium)
    workload.check_diversion()
    log.info("read a record through its key custodians")
    consortium.wait_until_ready()
    history = workload.history
    writes, reads = len(history.acknowledged), len(history.served)
    clients = list(workload.clients())
    with ThreadPoolExecutor(len(clients)) as threads:
        running = [threads.submit(client) for client in clients]
        try:
            inject_faults(hosts, history, minutes, rng)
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
    log.info("faults: %s", dict(Counter(history.faults)))
    violations = sorted(found.union(workload.violations()))
    log.info("violations: %s", "\n".join(violations) or "none")
    return not violations


def main() -> None:
    folder, minutes, seed = Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    with founded(folder) as consortium:
        sys.exit(0 if run(consortium, minutes, Random(seed)) else 1)


if __name__ == "__main__":
    main()
