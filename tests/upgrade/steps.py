"""The steps that the upgrades from both release candidates share."""

import json
import logging
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from tests.network.hosts.install import install
from tests.network.transcript import ROOT
from tests.support.file_hashes import file_hashes
from tests.support.programs import UV
from tests.support.randomness import random_bytes, reseed
from tests.upgrade import history
from tests.upgrade.history import NODES, TIMEOUT_S, Answers, Release

_EXACT: Final = ("versions", "events")
"""The collections that hold what users wrote. Other responses may gain fields."""
_CREATE: Final = (
    "import json, sys; from pathlib import Path;"
    "from medlock.testnet.creation import Settings, make_testnet;"
    "make_testnet(Path('network').absolute(), Settings(overrides=json.loads(sys.argv[1])))"
)
"""Creates a network on free ports. `testnet up` would take the default ones from other tests."""
log: Final = logging.getLogger(__name__)


def install_old(folder: Path, commit: str, python: str) -> None:
    """Builds the wheel of `commit`, and installs it in `folder`/venv."""

    def uv(*arguments: str | Path) -> None:
        subprocess.run([UV, "--quiet", *arguments], cwd=folder, check=True)

    folder.mkdir()
    archive = folder / "source.tar"
    if subprocess.run(["git", "archive", "-o", archive, commit], cwd=ROOT, check=False).returncode:
        sys.exit(f"Commit {commit} is missing: use a clone with the whole git history.")
    shutil.unpack_archive(archive, folder / "clone")
    uv("venv", "--python", python, "venv")
    uv("build", "--python", "venv", "--wheel", "--out-dir", "dist", "clone")
    (wheel,) = folder.glob("dist/*.whl")
    options = ("--python", "venv", "--constraint", "clone/constraints.txt", "--compile-bytecode")
    uv("pip", "install", *options, f"{wheel}[postgresql]")


def prepare(commit: str, python: str, settings: dict[str, Any]) -> tuple[Release, Release]:
    """Installs the release of `commit` and this version, and lets the former create a network with
    these `settings` by node."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", datefmt="%X")
    reseed("upgrade")
    folder = Path(tempfile.mkdtemp(prefix="medlock-upgrade-"))
    log.info("Building both wheels in %s, which a failure leaves in place", folder)
    install_old(folder / "old", commit, python)
    install(folder / "new")
    create = [folder / "old/venv/bin/python", "-Ic", _CREATE, json.dumps(settings)]
    subprocess.run(create, cwd=folder, check=True)
    return Release(folder / "old/venv", folder), Release(folder / "new/venv", folder)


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


def compare(new: Release, saved: Answers, paths: list[str], growing: Collection[str] = ()) -> None:
    """Compares all answers, except those whose key has one of the IDs in `growing`."""
    for resource in history.ERASED:
        status, content = new.request("PUT", history.address(resource), resource)
        assert status == 410, f"the erased {resource['id']} got {status}: {content!r}"
    saved, found = _without(saved, growing), _without(history.ask(new, paths), growing)
    (new.folder / "found.json").write_text(json.dumps(found))
    problems = list(differences(saved, found))
    assert not problems, "\n".join([f"{len(problems)} differences:", *problems[:20]])
    log.info("Intact: %s", ", ".join(f"{len(saved[name])} {name}" for name in saved))


def _without(answers: Answers, ids: Collection[str]) -> Answers:
    return {
        name: {key: answer for key, answer in found.items() if not any(id_ in key for id_ in ids)}
        for name, found in answers.items()
    }


def directory(node: str) -> tuple[str, str]:
    return ("--dir", f"network/{node}")


def backup(release: Release, verb: str, file: str, node: str) -> None:
    release.run("backup", verb, file, *directory(node), "--passphrase-file", "passphrase")


def save_files(old: Release, saved: Answers) -> dict[str, Any]:
    """Saves backups, stock lists, the chain and receipts. Returns what each receipt proves."""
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


def restore(new: Release, processes: ExitStack, node: str) -> None:
    """Follows the runbook for a lost disk, with the backup that the old release made."""
    (new.network.path / node).rename(new.folder / "lost")
    backup(new, "restore", f"{node}.backup", node)
    source = ("--api", new.network.node(NODES[-1]).api_url)
    new.run("node", "find-peers", *directory(node), *source)
    new.run("chain", "import", *directory(node), *source)
    start(new, processes, node)


def check_new_write(new: Release) -> None:
    record = new.put(history.observation("later", "Permits", 2027))
    new.run("testnet", "wait")
    for node in NODES:
        resource = new.run("record", "get", record, "--as", history.wallet(record), "--node", node)
        assert json.loads(resource)["valueInteger"] == 2027, node
    log.info("All four nodes serve a new record")
