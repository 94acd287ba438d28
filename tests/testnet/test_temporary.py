"""No node outlives the test run that owns it."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from node.operator.errors import DirectoryInUse, NetworkNotReady
from testnet.creation import Settings, make_testnet
from testnet.network import is_down, start
from testnet.processes import OWNER_PIPE
from testnet.state import load_testnet
from testnet.temporary import owned, temporary_directory
from tests.network.harness import has_files, medlock
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.network
HANGING_TEST = """
import os

def test_hangs(medlock_network):
    if os.fork() == 0:  # Like a server under test, this process survives pytest.
        os.setsid()
        os.read(0, 1)
        os._exit(0)
    medlock_network.kill("wholesaler")
    print(medlock_network.path, flush=True)
    input()
"""


@pytest.mark.slow
def test_killed_pytest_leaves_no_nodes_and_no_files(tmp_path: Path) -> None:
    (tmp_path / "test_hanging.py").write_text(HANGING_TEST)
    with subprocess.Popen(
        [sys.executable, "-m", "pytest", "-qs", "-p", "testnet.pytest_plugin"],
        cwd=tmp_path,
        env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as run:
        assert run.stdout is not None
        path = Path(run.stdout.readline().strip())
        medlock("testnet", "restart", "hospital-b", "--dir", path)
        medlock("testnet", "pause", "hospital-b", "--dir", path)
        starting = start(load_testnet(path), ["wholesaler"])["wholesaler"]
        pids = [node.pid for node in load_testnet(path).nodes if node.pid]
        assert list(map(has_files, pids)) == [True] * 4
        os.killpg(run.pid, signal.SIGKILL)
        assert starting.wait(TIMEOUT_S) == -signal.SIGKILL
        until(lambda: not any(map(has_files, pids)), "the nodes to exit")
        until(lambda: not path.exists(), "the directory to be deleted")


def test_leaving_the_block_kills_a_node_that_is_still_starting() -> None:
    with temporary_directory() as path:
        network = make_testnet(path, Settings(1))
        with owned(network):
            (node,) = start(network, ["hospital-a"]).values()
            with pytest.raises(DirectoryInUse, match="another test run"), owned(network):
                pass
        assert node.wait(TIMEOUT_S) == -signal.SIGKILL
        assert is_down(network)
    assert not path.exists()


def test_no_node_starts_after_its_owner_has_died(tmp_path: Path) -> None:
    network = make_testnet(tmp_path, Settings(1))
    os.mkfifo(tmp_path / OWNER_PIPE)
    with pytest.raises(NetworkNotReady, match="has ended"):
        start(network, ["hospital-a"])
