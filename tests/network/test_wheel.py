"""Tests the wheel as a user installs it, outside the repository. Requires the package index."""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright

from testnet.transcript import console_blocks
from tests.cli.help_cost import check_help
from tests.network.transcript import document_shell
from tests.support import zygote
from tests.support.programs import UV
from tests.web.every_page import every_page
from tests.web.harness import CHROMIUM, NO_CHROMIUM, Consortium, Devices, launch
from web.libraries import NODE_JS

pytestmark = [pytest.mark.network, pytest.mark.long]
ROOT = Path(__file__).parents[2]
SCENARIO = ROOT / "configs" / "scenarios" / "power-cut.toml"
TESTING = ROOT / "docs" / "testing-on-medlock.md"
SIMULATOR = ROOT / "docs" / "internals" / "simulator-api.md"
TUTORIAL = ROOT / "docs" / "tutorial.md"
IMPORT = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"
RESOLVE = "import pkgutil, sys; [pkgutil.resolve_name(name) for name in sys.argv[1:]]"
LEAKING = ("MEDLOCK_", "PYTEST_", "PYTHON", "VIRTUAL_ENV")
"""Prefixes of the environment variables that could point to the checkout."""
BUILD = ("build", "--wheel", "--no-build-isolation")
SDIST = "import setuptools.build_meta as backend; print(backend.build_sdist('dist'))"
MISNAMED = """
import node
import client.wire as wire
if wire: from chain import keys
import_module("ledger.codes")
spawn([python, "-m", "cli", "run"])
spawn([python, "-c", "import sys; from storage.store import Store"])
"""


@dataclass(frozen=True)
class Project:
    """A directory with a virtual environment."""

    path: Path

    @property
    def programs(self) -> Path:
        return self.path / ".venv" / "bin"

    @property
    def environ(self) -> dict[str, str]:
        kept = {name: text for name, text in os.environ.items() if not name.startswith(LEAKING)}
        return kept | {"PATH": str(self.programs)}  # This PATH has no Node.js.

    def run(self, *command: str | Path, exit_code: int = 0) -> str:
        """Runs a command, checks its exit code and returns its output."""
        program = shutil.which(command[0], path=self.environ["PATH"])
        assert program is not None, f"{command[0]} is not installed"
        done = subprocess.run(
            [program, *command[1:]],
            cwd=self.path,
            env=self.environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        output = f"{' '.join(map(str, command))} exited with {done.returncode}:\n{done.stdout}"
        assert done.returncode == exit_code, output
        return done.stdout

    def uv(self, *arguments: str | Path, exit_code: int = 0) -> str:
        python = ("--python", self.programs / "python")
        return self.run(UV, *arguments, *python, exit_code=exit_code)

    def install(self, *requirements: str | Path) -> None:
        """Installs packages with uv. The test of the operator's guide installs with pip."""
        self.uv("pip", "install", *requirements)

    def packages(self) -> set[str]:
        return {path.name for path in self.path.glob(".venv/lib/python*/site-packages/*")}


def create_project(path: Path) -> Project:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", path / ".venv"], check=True)
    project = Project(path)
    # plyvel has no wheel, so uv compiles it unless its cache has an earlier build.
    for name in ("git", "g++", "gcc", "as", "ld"):
        (project.programs / name).symlink_to(shutil.which(name) or name)
    return project


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Project:
    """A copy of the repository without tests or history, with the build requirements installed."""
    path = tmp_path_factory.mktemp("source") / "medlock"
    ignored = shutil.ignore_patterns(
        ".*", "__pycache__", "*.egg-info", "build", "dist", "tests", "node_modules", "vendor"
    )
    shutil.copytree(ROOT, path, ignore=ignored)
    project = create_project(path)
    settings = tomllib.loads((path / "pyproject.toml").read_text("utf-8"))
    project.install(*settings["build-system"]["requires"], NODE_JS)
    for name in ("node", "npm", "npx"):
        assert not (project.programs / name).exists()
    return project


@pytest.fixture(scope="module")
def wheel(source: Project) -> Path:
    return build_wheel(source, source.path, "dist")


def build_wheel(source: Project, project: Path, folder: str) -> Path:
    source.uv(*BUILD, "--out-dir", folder, project)
    (wheel,) = (source.path / folder).glob("*.whl")
    return wheel


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Project:
    """A separate project with its own Git history, in which the wheel is installed."""
    project = create_project(tmp_path_factory.mktemp("project"))
    before = project.packages()
    project.install("--no-deps", wheel)
    added = project.packages() - before
    assert added == {"medlock", f"{'-'.join(wheel.name.split('-')[:2])}.dist-info"}
    project.install(wheel, "pytest")
    project.run("git", "init")
    someone = ("-c", "user.name=Someone", "-c", "user.email=someone@example.org")
    project.run("git", *someone, "commit", "--allow-empty", "-m", "Begin")
    return project


@pytest.fixture(scope="module")
def printed(installed: Project) -> Iterator[str]:
    """The output of `testnet up`, whose network keeps running."""
    try:
        yield installed.run("medlock", "testnet", "up", "--detach")
    finally:
        installed.run("medlock", "testnet", "down")


@pytest.mark.gate
def test_every_installed_module_can_be_imported(installed: Project, wheel: Path) -> None:
    """The build rewrites imports, so the other tests do not run the code that users install."""
    paths = [name.removesuffix(".py") for name in contents(wheel) if name.endswith(".py")]
    modules = [path.removesuffix("/__init__").replace("/", ".") for path in paths]
    assert "medlock.ledger.codes" in modules
    installed.install(f"{wheel}[postgresql,s3]")
    installed.run("python", "-W", "error", "-c", IMPORT, *modules)
    installed.run("python", "-W", "error", "-c", "from medlock import *")


def test_a_program_may_have_modules_with_the_names_of_packages(installed: Project) -> None:
    folder = installed.path / "program"
    (folder / "storage").mkdir(parents=True)
    for name in ("node.py", "supply.py", "storage/__init__.py"):
        (folder / name).touch()
    (folder / "client.py").write_text("from medlock import LocalNetwork, connect\n")
    installed.run("python", str(folder / "client.py"))


@pytest.mark.gate
def test_the_wheel_contains_every_data_file(wheel: Path) -> None:
    """`package-data` in pyproject.toml names packages, so moving a data file can drop it."""
    names = set(contents(wheel))
    packages = {name.split("/")[1] for name in names if name.endswith("/__init__.py")}
    # The web package also holds npm files that are used only to build and check the web app.
    data_files = {
        f"medlock/{path.relative_to(ROOT)}"
        for package in packages - {"web"}
        for path in (ROOT / package).rglob("*")
        if path.is_file()
        and path.suffix not in {".py", ".pyc"}
        and not path.is_relative_to(ROOT / "chain" / "native")  # optional, and built separately
    }
    assert data_files
    assert data_files - names == set()


@pytest.mark.gate
def test_the_tutorial_works_with_the_installed_wheel(
    installed: Project, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
        monkeypatch.delenv(name, raising=False)
    blocks = console_blocks(TUTORIAL.read_text("utf-8"))
    program = zygote.installed_program(installed.programs / "medlock")
    # The `printed` fixture starts nodes in new interpreters. After this first use, they are forks.
    installed.run(program, "testnet", "--help")
    with document_shell(blocks, tmp_path, program, tls=False) as shell:
        assert shell.run("command -v medlock").strip() == str(program)
        for block in blocks[1:-1]:
            shell.check(block)


def test_a_network_runs_with_its_samples_and_demos(installed: Project, printed: str) -> None:
    assert "Try it as a patient" in printed
    assert "steps: passed" in installed.run("medlock", "testnet", "demo")
    assert "steps: passed" in installed.run("medlock", "testnet", "demo", "supply")


@pytest.mark.gate
@pytest.mark.skipif(CHROMIUM is None, reason=NO_CHROMIUM)
def test_every_page_is_served_without_node_js(installed: Project, printed: str) -> None:
    consortium = Consortium(installed.path / ".medlock" / "testnet", installed.programs / "medlock")
    with sync_playwright() as playwright, launch(playwright) as browser:
        devices = Devices(browser, consortium)
        for _, page in every_page(devices, printed, "en-GB"):
            if "/goods/scan" in page.url:  # The barcode reader is loaded only on demand.
                page.evaluate("import('/app/lib/barcodes.js').then(Boolean)")
        assert devices.faults() == []


def test_the_simulator_runs_seeds_and_scenarios_and_writes_a_trace_page(installed: Project) -> None:
    installed.run("medlock", "simulate", "--seeds", "1..2", "--report", "report.json")
    report = json.loads((installed.path / "report.json").read_text("utf-8"))
    assert report["result"] == "pass"
    assert report["commit"] == "unknown", "the project's commit must not be reported as Medlock's"
    assert "power-cut.toml: passed" in installed.run("medlock", "simulate", SCENARIO)
    installed.run("medlock", "simulate", "--repro", "3", "--trace", "run.html")
    assert "</html>" in (installed.path / "run.html").read_text("utf-8")


def examples(page: Path) -> dict[str, list[str]]:
    """Returns the code blocks of a page by language."""
    found: dict[str, list[str]] = {}
    for language, code in re.findall(r"```(.*?)\n(.*?)```", page.read_text("utf-8"), re.DOTALL):
        found.setdefault(language, []).append(code)
    return found


def test_the_simulator_s_examples_and_names_work_outside_the_repository(installed: Project) -> None:
    tests, program = examples(SIMULATOR)["python"]
    (installed.path / "test_example.py").write_text(tests, "utf-8")
    assert "5 passed" in installed.run("pytest", "-q", "test_example.py")
    installed.run("python", "-c", program)
    names = re.findall(r"`(medlock(?:\.\w+)+)`", SIMULATOR.read_text("utf-8"))
    installed.run("python", "-c", RESOLVE, *names)


def test_another_project_runs_every_example_of_the_testing_guide(
    installed: Project, wheel: Path, tmp_path: Path
) -> None:
    """The commands of the guide's CI workflow run its Python examples and the README's test."""
    guide = examples(TESTING)
    guide["python"] += examples(ROOT / "docs" / "reference" / "test-examples.md")["python"]
    assert guide.keys() == {"python", "sh", "yaml"}, "every kind of example must be run here"
    files = {code.splitlines()[0].removeprefix("# "): code for code in guide["python"]}
    (readme,) = examples(ROOT / "README.md")["python"]
    assert len(readme.splitlines()) <= 10
    for name, code in (files | {"test_readme.py": readme}).items():
        assert "def test_" in code
        (tmp_path / name).write_text(code, "utf-8")
    (tmp_path / "vendor").mkdir()
    shutil.copy(wheel, tmp_path / "vendor")
    installed.install("pip")

    def shell(script: str) -> str:
        setup = 'cd "$1"; PATH="$PATH:/usr/bin:/bin"\n'
        return installed.run("/bin/bash", "-euo", "pipefail", "-c", setup + script, "-", tmp_path)

    for script in guide["sh"]:
        shell(script)
    (workflow,) = guide["yaml"]
    output = shell("\n".join(re.findall(r"- run: (.*)", workflow)))
    count = "".join((*guide["python"], readme)).count("def test_")
    assert "2 workers" in output
    assert f"= {count} passed in " in output


def test_help_starts_quickly(installed: Project) -> None:
    check_help(installed.programs / "python", installed.path, installed.environ)


def test_a_source_distribution_builds_the_same_wheel(source: Project, wheel: Path) -> None:
    archive = source.run("python", "-c", SDIST).splitlines()[-1]
    again = build_wheel(source, source.path / "dist" / archive, "again")
    assert contents(again) == contents(wheel)


def contents(wheel: Path) -> dict[str, int]:
    """Returns the checksum of each file in the wheel, by name."""
    with zipfile.ZipFile(wheel) as archive:
        return {each.filename: each.CRC for each in archive.infolist()}


def test_an_import_that_would_break_after_installation_fails_the_build(
    source: Project, tmp_path: Path
) -> None:
    """Leaves out most other modules, because the build parses each of them."""
    broken = tmp_path / "medlock"
    shutil.copytree(source.path, broken, ignore=shutil.ignore_patterns(".*", "build", "dist"))
    for module in broken.glob("*/**/[!_]*.py"):
        if not module.is_relative_to(broken / "web"):
            module.unlink()
    (broken / "node" / "misnamed.py").write_text(MISNAMED, "utf-8")
    output = source.uv(*BUILD, broken, exit_code=1)
    for number in range(2, MISNAMED.count("\n") + 1):
        assert f"medlock/node/misnamed.py:{number}: " in output
