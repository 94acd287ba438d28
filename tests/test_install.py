"""How `scripts/environment.bash` chooses a Python, installs Medlock and reports problems."""

import shutil
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[1]
BASH = shutil.which("bash") or "bash"
TOOLS = ("bash", "cat", "cksum", "dirname", "grep", "mkdir", "rm", "tail", "tee")
FILES = (
    "scripts/environment.bash",
    "pyproject.toml",
    "constraints.txt",
    "web/package-lock.json",
    "web/static/index.html",
)


class Machine:
    """A checkout with its own PATH and home directory, and only the programs that a test adds."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.checkout = path / "checkout"
        (path / "bin").mkdir()
        for tool in TOOLS:
            (path / "bin" / tool).symlink_to(shutil.which(tool) or tool)
        for file in FILES:
            (self.checkout / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / file, self.checkout / file)

    def add(self, name: str, script: str) -> str:
        program = self.path / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f"#!{BASH}\n{script}\n", "utf-8")
        program.chmod(0o755)
        return str(program)

    def add_python(self, name: str, minor: int, setup: str = "") -> str:
        """Adds a real interpreter that reports version 3.`minor` to the code given with `-c`."""
        prelude = f"import sys, sysconfig; sysconfig.get_paths(); sys.version_info = (3, {minor})"
        return self.add(name, f'exec {sys.executable} -I -c "{prelude}; {setup}\n$2"')

    def run(self, command: str, **environ: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [BASH, "-euc", f"source scripts/environment.bash; {command}"],
            cwd=self.checkout,
            env={"PATH": str(self.path / "bin"), "HOME": str(self.path), **environ},
            capture_output=True,
            text=True,
            check=False,
        )

    def error(self, command: str, **environ: str) -> str:
        """Returns the output of a command that must fail with exactly one error and one fix."""
        done = self.run(command, **environ)
        assert done.returncode == 1
        assert (done.stderr.count("error: "), done.stderr.count("fix: ")) == (1, 1), done.stderr
        return done.stderr


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize(
    "name", ["bin/python3", "bin/python3.15", ".pyenv/versions/3.15.1/bin/python3"]
)
def test_finds_a_supported_python(machine: Machine, name: str) -> None:
    machine.add_python("bin/python3", 14)
    python = machine.add_python(name, 15)
    assert machine.run("find_python").stdout.strip() == python


def test_prefers_the_requested_python(machine: Machine) -> None:
    machine.add_python("bin/python3", 15)
    requested = machine.add_python("mine", 15)
    assert machine.run("find_python", PYTHON=requested).stdout.strip() == requested


def test_falls_back_to_a_python_that_uv_installs(machine: Machine) -> None:
    machine.add_python("bin/python3", 13)
    machine.add("bin/uv", 'if [ "$2" = install ]; then echo /uv/python >found; else cat found; fi')
    assert machine.run("find_python").stdout == "/uv/python\n"


def test_names_the_command_that_installs_the_headers(machine: Machine) -> None:
    python = machine.add_python("bin/python3", 15)
    assert "apt-get install g++ libleveldb-dev" in machine.error(f"prepare_for_plyvel {python}")


def test_unpacks_missing_headers_once_without_root(machine: Machine) -> None:
    python = machine.add_python("bin/python3", 15)
    cache = machine.path / ".cache/medlock/leveldb"
    machine.add("bin/c++", f'cat; [[ "$*" = *"-I{cache}/usr/include"* ]]')
    machine.add("bin/apt-get", f'echo "$2" >>{machine.path}/asked; : >leveldb.deb')
    machine.add("bin/dpkg-deb", 'mkdir -p "$3/usr/lib/x86_64-linux-gnu"')
    for _ in range(2):
        done = machine.run(f'prepare_for_plyvel {python}; echo "$LDFLAGS"')
        assert f"-rpath,{cache}/usr/lib/x86_64-linux-gnu" in done.stdout, done.stderr
    assert (machine.path / "asked").read_text() == "download\n"


def test_names_the_package_that_provides_venv(machine: Machine) -> None:
    machine.add_python("bin/python3", 15, "sys.modules['ensurepip'] = None")
    assert "apt-get install python3-venv" in machine.error('install ""')


def test_rejects_an_older_python(machine: Machine) -> None:
    python = machine.add_python("bin/python3", 14)
    assert "requires Python 3.15" in machine.error('install ""')
    machine.add_python("bin/python3.15", 15)
    assert f"PYTHON={python} is not" in machine.error('install ""', PYTHON=python)


@pytest.fixture
def closed_url() -> Iterator[str]:
    """The URL of a port that refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{closed.getsockname()[1]}"


def test_replaces_a_partial_venv_and_reports_that_uv_reaches_no_registry(
    machine: Machine, closed_url: str
) -> None:
    machine.add("checkout/.venv/bin/activate", "")
    machine.add("bin/c++", "cat")
    (machine.path / "bin/uv").symlink_to(Path(sys.executable).with_name("uv"))
    output = machine.error(
        'install ""', PYTHON=sys.executable, UV_DEFAULT_INDEX=closed_url, UV_HTTP_RETRIES="0"
    )
    assert "Replacing .venv" in output
    assert "[1/2] Python packages" in output
    assert "a package registry could not be reached" in output
    assert not (machine.checkout / ".venv/.medlock-installed").exists()


def test_replaces_a_venv_without_pip(machine: Machine) -> None:
    venv = machine.checkout / ".venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    machine.add(
        "bin/python3", f'[ "$1" != -m ] || {{ echo "$@"; exit; }}; exec {sys.executable} "$@"'
    )
    machine.add("bin/c++", "cat")
    done = machine.run("is_venv_usable || create_venv")
    assert "Replacing .venv" in done.stderr
    assert (done.stdout, venv.exists()) == ("-m venv .venv\n", False)


@pytest.mark.slow
def test_reports_that_pip_reaches_no_registry(machine: Machine, closed_url: str) -> None:
    machine.add("checkout/.venv/bin/python", f'exec {sys.executable} "$@"')
    output = machine.error(
        "step Installing install_packages absent", PIP_INDEX_URL=closed_url, PIP_RETRIES="1"
    )
    assert "a package registry could not be reached" in output


def test_installs_with_uv_when_it_is_available(machine: Machine) -> None:
    machine.add("bin/uv", 'echo "$@"')
    assert machine.run("install_packages x").stdout.split() == [
        *("pip", "install", "--python", ".venv/bin/python", "--constraint", "constraints.txt", "x")
    ]


@pytest.mark.parametrize("failing", ["", "packages", "libraries"])
def test_runs_npm_during_the_python_installation(machine: Machine, failing: str) -> None:
    """Each step waits until the other has begun, so neither could finish if they took turns."""
    machine.add("bin/npm", "")
    machine.add("checkout/.venv/bin/python", "")
    steps = (
        "is_venv_usable() { :; }; prepare_for_plyvel() { :; }; "
        'meet() { : >"$1"; until [ -e "$2" ]; do [ $SECONDS -lt 20 ] || exit 3; done; '
        f'echo "output of $1"; [ "$1" != "{failing}" ]; }}; '
        "install_packages() { meet packages libraries; }; "
        'install_web_libraries() { meet libraries packages; }; install ""'
    )
    if failing:
        assert f"output of {failing}" in machine.error(steps)
    else:
        assert machine.run(steps).returncode == 0
    assert (machine.checkout / ".venv/.medlock-installed").exists() == (not failing)


def test_constraints_pin_every_dependency_to_an_allowed_version() -> None:
    lines = (ROOT / "constraints.txt").read_text("utf-8").splitlines()
    pins = [Requirement(line) for line in lines if not line.startswith("#")]
    versions = {canonicalize_name(pin.name): str(pin.specifier).removeprefix("==") for pin in pins}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    for group in (project["dependencies"], *project["optional-dependencies"].values()):
        for required in map(Requirement, group):
            version = versions.get(canonicalize_name(required.name))
            assert version is not None, f"{required.name} is not pinned: run scripts/constraints"
            assert version in required.specifier
