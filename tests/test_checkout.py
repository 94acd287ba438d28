"""A program that runs on the checkout's packages may have modules with their names."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
USE_CLIENT = "import medlock\nmedlock.connect\n"
USE_NETWORK = "from medlock import LocalNetwork\n"
USE_FIXTURE = "def test_it(medlock_network):\n    pass\n"


def run(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("own", "program", "source"),
    [
        ("client.py", "program.py", USE_CLIENT),
        ("client.py", "client.py", USE_CLIENT),
        ("supply.py", "program.py", USE_CLIENT),
        ("supply.py", "supply.py", USE_CLIENT),
        ("node.py", "node.py", USE_NETWORK),
        ("node.py", "program.py", USE_NETWORK),
        ("node.py", "program.py", "import medlock.simulation\n"),
    ],
)
def test_one_error_names_the_file_that_hides_a_package(
    tmp_path: Path, own: str, program: str, source: str
) -> None:
    (tmp_path / own).touch()
    (tmp_path / program).write_text(source)
    errors = run(tmp_path, program).stderr
    assert errors.count("Traceback") == 1
    assert errors.splitlines()[-1].startswith(f"ImportError: {tmp_path / own} hides")
    assert errors.endswith(f"pip install {ROOT}\n")


def test_a_module_that_hides_nothing_needed_does_no_harm(tmp_path: Path) -> None:
    for name in ("node.py", "cli.py", "web.py"):
        (tmp_path / name).touch()
    (tmp_path / "program.py").write_text(USE_CLIENT)
    assert run(tmp_path, "program.py").returncode == 0


@pytest.mark.slow
def test_a_fixture_names_the_file_too(tmp_path: Path) -> None:
    (tmp_path / "node.py").touch()
    (tmp_path / "test_program.py").write_text(USE_FIXTURE)
    assert f"{tmp_path / 'node.py'} hides" in run(tmp_path, "-m", "pytest").stdout
