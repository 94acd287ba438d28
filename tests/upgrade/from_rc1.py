"""Fills four nodes with the wheel of 0.1.0rc1, follows the changelog to this version, and compares
their answers. See `scripts/campaign upgrade`."""

import json
import logging
import shutil
import subprocess
import sys
from contextlib import ExitStack
from typing import Final

from tests.support.programs import UV
from tests.upgrade import history
from tests.upgrade.history import HOSPITAL, NODES, OTHER, Release
from tests.upgrade.steps import (
    backup,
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

COMMIT: Final = "74122108"
OLD_PYTHON: Final = ">=3.11,<3.15"
log: Final = logging.getLogger(__name__)


def find_old_python() -> str:
    """Ends the campaign with advice if this machine cannot build the old release."""
    find = [UV, "python", "find", "--system", "--no-project", OLD_PYTHON]
    found = subprocess.run(find, capture_output=True, text=True, check=False)
    if found.returncode != 0:
        sys.exit("0.1.0rc1 needs Python 3.11 to 3.14: run `.venv/bin/uv python install 3.14`.")
    return found.stdout.strip()


def switch(old: Release, new: Release, processes: ExitStack) -> None:
    old.run("testnet", "wait")
    for node in NODES:
        old.run("stop", *directory(node))
    hashes = {old.json("inspect", *directory(node))["chain"]["block_hash"] for node in NODES}
    (last_block,) = hashes
    check_refusal(new, "switch_after", "run", *directory(HOSPITAL))
    for node in NODES:
        config = new.network.path / node / "node.toml"
        settings = f'switch_after = "{last_block}"\n'
        if node in (HOSPITAL, OTHER):
            settings += 'time_zone = "UTC"\n'
        config.write_text(settings + config.read_text())
    start(new, processes, *NODES)


def check_old_release_refuses(old: Release, new: Release) -> None:
    """Leaves the hospital's node stopped."""
    backup(new, "create", "new.backup", HOSPITAL)
    restoring = ("backup", "restore", "new.backup", "--passphrase-file", "passphrase")
    check_refusal(old, "install Medlock", *restoring, "--dir", "empty")
    assert new.json("status", *directory(HOSPITAL))["rules"]["version"] == 2
    new.run("stop", *directory(HOSPITAL))
    check_refusal(old, "list the valid keys", "run", *directory(HOSPITAL))
    # The old release stops at the unknown setting, so an operator would remove it next.
    config = new.network.path / HOSPITAL / "node.toml"
    _, _, settings = config.read_text().partition("\n")
    config.write_text(settings)
    check_refusal(old, "upgrade Medlock", "run", *directory(HOSPITAL))


def upgrade(old: Release, new: Release, paths: list[str], processes: ExitStack) -> None:
    saved = history.ask(old, paths)
    (old.folder / "saved.json").write_text(json.dumps(saved))
    receipts = save_files(old, saved)
    log.info("Switching to this version")
    switch(old, new, processes)
    compare(new, saved, paths)
    check_files(new, receipts)
    check_old_release_refuses(old, new)
    log.info("Restoring %s from its old backup", HOSPITAL)
    restore(new, processes, HOSPITAL)
    compare(new, saved, paths)
    check_new_write(new)


def main() -> None:
    old, new = prepare(COMMIT, find_old_python(), {})
    with ExitStack() as processes:
        processes.callback(old.attempt, "testnet", "down")
        log.info("Filling four nodes of 0.1.0rc1")
        old.run("testnet", "up", "--detach")
        paths = history.fill(old)
        upgrade(old, new, paths, processes)
    shutil.rmtree(old.folder)


if __name__ == "__main__":
    main()
