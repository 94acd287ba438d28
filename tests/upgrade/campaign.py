"""Fills four nodes with the wheel of 0.1.0rc1, follows the changelog to this version, and compares
their answers. See `scripts/campaign upgrade`."""

import json
import logging
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from tests.network.hosts.install import install
from tests.network.transcript import ROOT
from tests.support.file_hashes import file_hashes
from tests.support.programs import UV
from tests.support.randomness import random_bytes, reseed
from tests.upgrade import history
from tests.upgrade.history import HOSPITAL, NODES, OTHER, TIMEOUT_S, Answers, Release

COMMIT: Final = "74122108"
OLD_PYTHON: Final = ">=3.11,<3.15"
_EXACT: Final = ("versions", "events")
"""The collections that hold what users wrote. Other responses may gain fields."""
_CREATE: Final = (
    "from pathlib import Path; from medlock.testnet.creation import Settings, make_testnet;"
    "make_testnet(Path('network').absolute(), Settings())"
)
"""Creates a network on free ports. `testnet up` would take the default ones from other tests."""
log: Final = logging.getLogger(__name__)


def find_old_python() -> str:
    """Ends the campaign with advice if this machine cannot build the old release."""
    commit = ["git", "cat-file", "-e", f"{COMMIT}^{{commit}}"]
    if subprocess.run(commit, cwd=ROOT, capture_output=True, check=False).returncode != 0:
        sys.exit(f"Commit {COMMIT} (0.1.0rc1) is missing: use a clone with the whole git history.")
    find = [UV, "python", "find", "--system", "--no-project", OLD_PYTHON]
    found = subprocess.run(find, capture_output=True, text=True, check=False)
    if found.returncode != 0:
        sys.exit("0.1.0rc1 needs Python 3.11 to 3.14: run `.venv/bin/uv python install 3.14`.")
    return found.stdout.strip()


def install_old(folder: Path, python: str) -> None:
    def uv(*arguments: str | Path) -> None:
        subprocess.run([UV, "--quiet", *arguments], cwd=folder, check=True)

    folder.mkdir()
    archive = folder / "source.tar"
    subprocess.run(["git", "archive", "--output", archive, COMMIT], cwd=ROOT, check=True)
    shutil.unpack_archive(archive, folder / "clone")
    uv("venv", "--python", python, "venv")
    uv("build", "--python", "venv", "--wheel", "--out-dir", "dist", "clone")
    (wheel,) = folder.glob("dist/*.whl")
    options = ("--python", "venv", "--constraint", "clone/constraints.txt", "--compile-bytecode")
    uv("pip", "install", *options, wheel)


def keeps(saved: Any, found: Any) -> bool:
    """Returns whether `found` equals `saved`, apart from new fields."""
    if isinstance(saved, dict) and isinstance(found, dict):
        return all(key in found and keeps(value, found[key]) for key, value in saved.items())
    if isinstance(saved, list) and isinstance(found, list):
        return len(saved) == len(found) and all(map(keeps, saved, found, strict=True))
    return saved == found


def differences(saved: Answers, found: Answers) -> Iterator[str]:
    for name, before in saved.items():
        after = found[name]
        if not before:
            yield f"{name}: nothing to compare"
        for key, answer in before.items():
            if key not in after:
                yield f"{name}: lost {key}"
            elif answer != after[key] and (name in _EXACT or not keeps(answer, after[key])):
                yield f"{name}: {key} was {answer}, and is {after[key]}"
        if name != "accesses":  # Asking again adds to the log.
            for key in sorted(after.keys() - before.keys()):
                yield f"{name}: gained {key}"


def compare(new: Release, saved: Answers, paths: list[str]) -> None:
    for resource in history.ERASED:
        status, content = new.request("PUT", history.address(resource), resource)
        assert status == 410, f"the erased {resource['id']} got {status}: {content!r}"
    found = history.ask(new, paths)
    (new.folder / "found.json").write_text(json.dumps(found))
    problems = list(differences(saved, found))
    assert not problems, "\n".join([f"{len(problems)} differences:", *problems[:20]])
    log.info("Intact: %s", ", ".join(f"{len(saved[name])} {name}" for name in saved))


def directory(node: str) -> tuple[str, str]:
    return ("--dir", f"network/{node}")


def backup(release: Release, verb: str, file: str, node: str) -> None:
    release.run("backup", verb, file, *directory(node), "--passphrase-file", "passphrase")


def save_files(old: Release, saved: Answers) -> dict[str, Any]:
    """Does the changelog's step 1 up to the stop. Returns what each receipt's check printed."""
    passphrase = old.folder / "passphrase"
    passphrase.touch(0o600)
    passphrase.write_text(random_bytes(16).hex())
    for node in NODES:
        backup(old, "create", f"{node}.backup", node)
        (old.folder / f"{node}.csv").write_text(old.run("supply", "stock", "--csv", "--as", node))
    old.run("chain", "export", "-o", "old.chain")
    transactions = {record["record"]["transaction"] for record in saved["records"].values()}
    receipts = {}
    for transaction in sorted(transactions)[:5]:
        file = f"{transaction}.receipt"
        old.run("receipt", "get", transaction, "-o", file)
        receipts[file] = old.json("receipt", "verify", file, "--genesis", old.network.genesis)
    return receipts


def check_refusal(release: Release, advice: str, *arguments: str) -> None:
    """Checks that a command fails with `advice`, and leaves the directory that it names alone."""
    path = release.folder / arguments[arguments.index("--dir") + 1]
    before = file_hashes(path)
    result = release.attempt(*arguments)
    assert result.returncode != 0, f"{arguments} was not refused"
    assert advice in result.stderr.partition("fix:")[2], result.stderr
    assert file_hashes(path) == before, f"{arguments} changed files"
    log.info("Refused as it should be: %s", result.stderr.strip())


def start(new: Release, processes: ExitStack, *nodes: str) -> None:
    """Runs nodes, and waits until they have rebuilt their views and indexes."""
    for node in nodes:
        with (new.folder / f"{node}.log").open("a") as output:
            command = [new.program, "run", *directory(node)]
            process = subprocess.Popen(
                command, cwd=new.folder, env=new.environment, stdout=output, stderr=output
            )
        processes.enter_context(process)
        processes.callback(process.kill)
    new.tokens.clear()  # A restart ends them.
    for node in nodes:
        new.run("status", *directory(node), "--wait", "--timeout", TIMEOUT_S - 10)
        new.network.wait_until(lambda node=node: is_rebuilt(new, node), TIMEOUT_S)


def is_rebuilt(new: Release, node: str) -> bool:
    status = new.json("status", *directory(node))
    rebuild = status["gateway"]["rebuild"]
    is_indexed = rebuild is None or rebuild["stage"] == "done"
    return is_indexed and status["supply_view"]["state"] == "following"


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


def check_files(new: Release, receipts: dict[str, Any]) -> None:
    genesis = ("--genesis", new.network.genesis)
    assert receipts
    for file, printed in receipts.items():
        assert keeps(printed, new.json("receipt", "verify", file, *genesis)), file
    new.run("chain", "export", "-o", "new.chain")
    for file in ("old.chain", "new.chain"):
        new.run("chain", "verify", file, *genesis)
    for node in NODES:
        backup(new, "verify", f"{node}.backup", node)
    log.info("Intact: %d receipts, 2 chain exports, %d backups", len(receipts), len(NODES))


def check_old_release_refuses(old: Release, new: Release) -> None:
    """Leaves the hospital's node stopped."""
    backup(new, "create", "new.backup", HOSPITAL)
    restore = ("backup", "restore", "new.backup", "--passphrase-file", "passphrase")
    check_refusal(old, "install Medlock", *restore, "--dir", "empty")
    assert new.json("status", *directory(HOSPITAL))["rules"]["version"] == 2
    new.run("stop", *directory(HOSPITAL))
    check_refusal(old, "list the valid keys", "run", *directory(HOSPITAL))
    # The old release stops at the unknown setting, so an operator would remove it next.
    config = new.network.path / HOSPITAL / "node.toml"
    _, _, settings = config.read_text().partition("\n")
    config.write_text(settings)
    check_refusal(old, "upgrade Medlock", "run", *directory(HOSPITAL))


def restore_hospital(new: Release, processes: ExitStack) -> None:
    """Follows the runbook for a lost disk, with the backup that the old release made."""
    (new.network.path / HOSPITAL).rename(new.folder / "lost")
    backup(new, "restore", f"{HOSPITAL}.backup", HOSPITAL)
    source = ("--api", new.network.node(OTHER).api_url)
    new.run("node", "find-peers", *directory(HOSPITAL), *source)
    new.run("chain", "import", *directory(HOSPITAL), *source)
    start(new, processes, HOSPITAL)


def check_new_write(new: Release) -> None:
    record = new.put(history.observation("later", "Permits", 2027))
    new.run("testnet", "wait")
    for node in NODES:
        resource = new.run("record", "get", record, "--as", history.wallet(record), "--node", node)
        assert json.loads(resource)["valueInteger"] == 2027, node
    log.info("All four nodes serve a new record")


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
    restore_hospital(new, processes)
    compare(new, saved, paths)
    check_new_write(new)


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", datefmt="%X")
    reseed("upgrade")
    python = find_old_python()
    folder = Path(tempfile.mkdtemp(prefix="medlock-upgrade-"))
    log.info("Building both wheels in %s, which a failure leaves in place", folder)
    install_old(folder / "old", python)
    install(folder / "new")
    old = Release(folder / "old/venv", folder)
    new = Release(folder / "new/venv", folder)
    subprocess.run([folder / "old/venv/bin/python", "-Ic", _CREATE], cwd=folder, check=True)
    with ExitStack() as processes:
        processes.callback(old.attempt, "testnet", "down")
        log.info("Filling four nodes of 0.1.0rc1")
        old.run("testnet", "up", "--detach")
        paths = history.fill(old)
        upgrade(old, new, paths, processes)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
