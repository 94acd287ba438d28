"""Installs the wheel and runs the fault campaign, soak or upgrade on it. See `scripts/campaign`.

The campaign gets its own network, mounts and process IDs. It therefore changes nothing on this
machine, and the kernel removes its processes and links however it ends.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.network.faults.namespaces import unavailable
from tests.network.hosts import budget
from tests.network.hosts.consortium import FAKETIME
from tests.network.hosts.upgrade.next_release import write_next_release
from tests.network.transcript import NOT_IN_A_CLONE, ROOT
from tests.support.programs import UV

ISOLATED = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")
PARENT = Path("/tmp")
"""Where the campaign's folder is. Not in TMPDIR, because another user needs access."""
ROLLING_MINUTES = 20


def install(folder: Path, *, next_release: bool = False) -> None:
    """Builds the wheel from a copy of the repository, and installs it in `folder`/venv."""

    def uv(*arguments: str | Path) -> None:
        subprocess.run([UV, "--quiet", *arguments], cwd=folder, check=True)

    shutil.copytree(ROOT, folder / "clone", ignore=shutil.ignore_patterns(*NOT_IN_A_CLONE))
    if next_release:
        write_next_release(folder / "clone")
    # A link to the interpreter may lie in a home folder that the nodes' user cannot enter.
    uv("venv", "--python", Path(sys.executable).resolve(), "venv")
    uv("build", "--python", "venv", "--wheel", "--out-dir", "dist", "clone")
    (wheel,) = folder.glob("dist/*.whl")
    options = ("--python", "venv", "--constraint", "clone/constraints.txt", "--compile-bytecode")
    uv("pip", "install", *options, f"{wheel}[postgresql]")


def main() -> None:
    if (reason := unavailable()) is not None:
        sys.exit(reason)
    if FAKETIME is None or not all(map(shutil.which, ("nft", "nginx", "psql"))):
        sys.exit("A program is missing: apt-get install libfaketime nftables nginx postgresql")
    budget.check_free_space(PARENT)
    folder = Path(tempfile.mkdtemp(prefix=budget.FOLDER_PREFIX, dir=PARENT))
    folder.chmod(0o755)
    install(folder)
    module, *arguments = sys.argv[1:]
    if module == "upgrade.campaign":
        install(folder / "next", next_release=True)
        minutes = ROLLING_MINUTES
    else:
        minutes = int(arguments[0])
    campaign = (sys.executable, "-m", f"tests.network.hosts.{module}", str(folder), *arguments)
    if failure := budget.run_within([*ISOLATED, *campaign], budget.time_limit_s(minutes)):
        history = budget.history_path(folder)
        sys.exit(f"{failure} See {history}. The nodes' directories and logs are in {folder}.")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
