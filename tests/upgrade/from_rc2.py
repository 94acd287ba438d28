"""Fills four nodes with the wheel of 0.1.0rc2, upgrades them one at a time while clients write, and
compares their answers. See `scripts/campaign upgrade`."""

import logging
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from node.operator.directory import Directory
from tests.support.databases import server
from tests.upgrade import history
from tests.upgrade.history import HOSPITAL, NODES, OTHER, TIMEOUT_S, Release
from tests.upgrade.steps import (
    check_files,
    check_new_write,
    check_refusal,
    compare,
    directory,
    prepare,
    restore,
    save_files,
    start,
)
from tests.upgrade.writers import Writer, all_writers

COMMIT: Final = "8cd03058"
LATE: Final = "wholesaler"
"""The member that runs the old release when the new rules take effect."""
VOTERS: Final = (HOSPITAL, OTHER, "manufacturer", "pharmacy", "regulator")
log: Final = logging.getLogger(__name__)


@contextmanager
def writing(writers: list[Writer]) -> Iterator[None]:
    stopping = threading.Event()
    with ThreadPoolExecutor(len(writers)) as threads:
        running = [threads.submit(writer.run, stopping) for writer in writers]
        try:
            yield
        finally:
            stopping.set()
            for writer in running:
                writer.result()


class Operators:
    """Takes the steps of docs/upgrades.md, and lets every client write between any two."""

    def __init__(self, old: Release, new: Release, processes: ExitStack) -> None:
        self.old, self.new, self.processes = old, new, processes
        self.writers = all_writers(old)

    def upgrade(self) -> None:
        for node in NODES:
            self.restart(node, self.new)
        self.restart(HOSPITAL, self.old)
        self.restart(HOSPITAL, self.new)
        self.vote()
        self.restart(LATE, self.old)  # A rollback is allowed until the activation.
        self.vote("--after", "0", "--forced")
        late = Directory(self.new.network.path / LATE)
        self.new.network.wait_until(lambda: late.running() is None, TIMEOUT_S)
        assert "error[E037]" in (self.new.folder / f"{LATE}.log").read_text()
        log.info("%s has stopped at the activation", LATE)
        self.check_rollback_is_refused(LATE)
        assert all(self.new.network.status(node)["rules"]["version"] == 3 for node in NODES)

    def restart(self, node: str, release: Release) -> None:
        self.stop(node)
        self.start(node, release)

    def stop(self, node: str) -> None:
        network = self.new.network
        network.wait_until(lambda: "quorum.at_risk" not in str(network.status(node)), TIMEOUT_S)
        self.new.run("stop", *directory(node))

    def start(self, node: str, release: Release) -> None:
        started_s = time.monotonic()
        start(release, self.processes, node)
        version = self.new.network.status(node)["version"]
        assert release.run("--version").split() == ["medlock", version]
        log.info(
            "%s runs %s, and was ready after %.0f s", node, version, time.monotonic() - started_s
        )
        self.let_all_write()

    def let_all_write(self) -> None:
        for writer in self.writers:
            wanted = writer.acknowledged + 2
            self.new.network.wait_until(lambda: writer.acknowledged >= wanted, TIMEOUT_S)  # noqa: B023

    def vote(self, *options: str) -> None:
        def as_member(member: str) -> tuple[str, ...]:
            return ("--as", f"{member}-administrator", "--node", HOSPITAL)

        opened = self.new.json("consortium", "rules", "activate", 3, *options, *as_member(HOSPITAL))
        for member in VOTERS:
            vote = ("consortium", "proposal", "vote", opened["proposal"], "for")
            status = self.new.json(*vote, *as_member(member))["status"]
        assert status == "enacted", status
        log.info("The members have voted for version 3 %s", " ".join(options))
        self.let_all_write()

    def check_rollback_is_refused(self, node: str) -> None:
        check_refusal(self.old, "upgrade", "run", *directory(node))
        self.start(node, self.new)


def main() -> None:
    settings = {HOSPITAL: {"gateway.database": server().copy(None)}}
    old, new = prepare(COMMIT, str(Path(sys.executable).resolve()), settings)
    with ExitStack() as processes:
        processes.callback(old.attempt, "testnet", "down")
        log.info("Filling four nodes of 0.1.0rc2")
        old.run("testnet", "up", "--detach")
        assert old.network.status(HOSPITAL)["gateway"]["database"]["engine"] == "postgresql"
        paths = history.fill(old)
        operators = Operators(old, new, processes)
        growing = [writer.id for writer in operators.writers]
        saved = history.ask(old, paths)
        receipts = save_files(old, saved)
        with writing(operators.writers):
            operators.upgrade()
        new.tokens.clear()
        for writer in operators.writers:
            waited = f"the longest wait was {writer.longest_wait_s:.1f} s"
            log.info("%s: %d writes, and %s", writer, writer.acknowledged, waited)
            writer.check()
        compare(new, saved, paths, growing)
        check_files(new, receipts)

        log.info("Trying a rollback of %s, and restoring %s from its old backup", HOSPITAL, OTHER)
        operators.writers = []
        operators.stop(HOSPITAL)
        operators.check_rollback_is_refused(HOSPITAL)
        operators.stop(OTHER)
        restore(new, processes, OTHER)
        compare(new, saved, paths, growing)
        check_new_write(new)
    shutil.rmtree(old.folder)


if __name__ == "__main__":
    main()
