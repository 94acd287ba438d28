"""docs/contributing.md: its examples fit the source as it is, and do what the page says."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "contributing.md").read_text("utf-8")
SECTIONS = {
    title: re.findall(r"^```diff\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    for title, text in re.findall(r"^## (.+)\n((?:(?!^## ).*\n)*)", PAGE, re.MULTILINE)
}
EXAMPLES = {title: "".join(found) for title, found in SECTIONS.items() if found}
PRODUCT_FILES_MAX = 4
LEFT_OUT = shutil.ignore_patterns(
    ".*", "__pycache__", "*.egg-info", "build", "dist", "node_modules"
)


def test_each_example_changes_few_files_of_the_product() -> None:
    assert len(EXAMPLES) == 3
    for title, example in EXAMPLES.items():
        changed = set(re.findall(r"^\+\+\+ b/(.+)$", example, re.MULTILINE))
        product = {path for path in changed if not path.startswith(("docs/", "tests/"))}
        assert 1 <= len(product) <= PRODUCT_FILES_MAX, (title, product)


class Copy:
    """A copy of the source with the examples in it, and a network that runs it."""

    def __init__(self, path: Path) -> None:
        self.source = path / "source"
        self.work = path / "work"
        shutil.copytree(ROOT, self.source, ignore=LEFT_OUT)
        self.work.mkdir()

    def apply(self, example: str) -> None:
        # Outside of a repository of its own, git would look for the files in ours.
        subprocess.run(["git", "init", "--quiet"], cwd=self.source, check=True)
        applied = subprocess.run(
            ["git", "apply", "--recount", "-"],
            input=example,
            cwd=self.source,
            capture_output=True,
            text=True,
            check=False,
        )
        assert applied.returncode == 0, f"change docs/contributing.md: {applied.stderr}"

    def python(self, *arguments: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, *arguments],
            cwd=cwd or self.work,
            env=os.environ | {"PYTHONPATH": str(self.source)},
            capture_output=True,
            text=True,
            check=False,
        )

    def medlock(self, *arguments: str) -> Any:
        """What a command prints: its document, or its error."""
        done = self.python("-m", "medlock", *arguments, "--json")
        return json.loads(done.stdout or done.stderr.splitlines()[-1])


@pytest.fixture(scope="module")
def extended(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Copy]:
    copy = Copy(tmp_path_factory.mktemp("contributing"))
    for example in EXAMPLES.values():
        copy.apply(example)
    yield copy
    copy.medlock("testnet", "down")


@pytest.mark.long
def test_nothing_is_missing(extended: Copy) -> None:
    """What the project checks of every action finds the new one complete."""
    checks = ("test_codes.py", "test_documentation.py", "test_execute.py", "test_odd_values.py")
    paths = [f"tests/ledger/{each}" for each in checks]
    done = extended.python("-m", "pytest", "-q", "-n", "0", *paths, cwd=extended.source)
    assert done.returncode == 0, done.stdout


@pytest.mark.network
@pytest.mark.long
def test_action_list_and_command_work(extended: Copy) -> None:
    run = extended.medlock
    assert len(run("testnet", "up", "-n", "1", "--detach")["nodes"]) == 1
    card = run("wallet", "new", "ward-7", "--demo", "--kind", "clinician", "--org", "hospital-a")
    (extended.work / "card.json").write_text(json.dumps(card["card"]))
    run("principal", "enrol", "card.json", "--as", "hospital-a-administrator")
    bundle = extended.source / "configs" / "samples" / "demo-patient.json"
    put = run("record", "put", str(bundle), "--as", "hospital-a")
    record = put["records"][0]["id"]

    refused = run("record", "confirm", record, "--version", "2", "--as", "ward-7")
    assert "record.not_current" in refused["error"]["cause"]
    assert run("record", "confirmations", record, "--as", "hospital-a") == {"confirmations": []}
    run("record", "confirm", record, "--version", "1", "--as", "ward-7")
    assert run("record", "confirmations", record, "--as", "hospital-a") == {
        "confirmations": [{"clinician": card["card"]["id"], "version": 1}]
    }
