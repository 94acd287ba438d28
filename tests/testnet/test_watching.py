"""Shell completion, and the tables that redraw themselves."""

import os
import pty
import re
import select
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.network.harness import NODES, Testnet, medlock, run
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.slow]
PROGRAM = str(Path(sys.executable).with_name("medlock"))


@pytest.mark.gate
def test_bash_completes_a_command_as_the_guide_sets_it_up():
    guide = (Path(__file__).parents[2] / "docs" / "install.md").read_text("utf-8")
    (setup,) = re.findall(r"^(.*bash_source.*?) +#", guide, re.MULTILINE)
    typing = "COMP_WORDS=(medlock testnet p); COMP_CWORD=2; _medlock_completion medlock"
    path = {"PATH": f"{Path(PROGRAM).parent}:{os.environ['PATH']}"}
    offered = run(["bash", "-c", f'{setup}; {typing}; echo "${{COMPREPLY[*]}}"'], path)
    assert offered.out.split() == [b"partition", b"pause", b"ps"]


@contextmanager
def terminal(*arguments):
    """Runs a command on a pseudo-terminal, and yields a function that waits for new output."""
    ours, theirs = pty.openpty()
    size = {"COLUMNS": "200", "LINES": "24", "TERM": "xterm"}
    process = subprocess.Popen(
        [PROGRAM, *map(str, arguments)], stdout=theirs, env=os.environ | size
    )

    def wait_for(pattern):
        screen = bytearray()

        def has_appeared():
            if select.select([ours], [], [], 0)[0]:
                screen.extend(os.read(ours, 65_536))
            return re.search(pattern, screen.decode(errors="replace"))

        until(has_appeared, pattern)
        return screen.decode()

    try:
        yield wait_for
    finally:
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130
        os.close(ours)
        os.close(theirs)


@pytest.mark.gate
def test_the_rows_change_when_a_node_is_killed(tmp_path):
    network = Testnet(tmp_path / "network", NODES[:2])
    network.up()
    here = ("--watch", "--dir", network.path)
    try:
        with terminal("testnet", "ps", *here) as nodes, terminal("peers", *here) as peers:
            nodes(r"hospital-b +hospital +\d+ +running")
            peers(r"hospital-b +yes")
            network.local.kill("hospital-b")
            redrawn = nodes(r"(?s)hospital-b +hospital +- +stopped.*fault: hospital-b is down")
            assert "\x1b[1A" in redrawn  # The cursor goes up, so the table stays in its place.
            peers(r"hospital-b +no")
            network.local.kill("hospital-a")
            peers("the node does not respond")
            network.up()
            nodes(r"hospital-b +hospital +\d+ +running")
            peers(r"hospital-b +yes")
    finally:
        network.down()


def test_a_network_remembers_that_it_has_no_samples(tmp_path):
    network = Testnet(tmp_path / "network", NODES[:1])
    network.up()
    try:
        network.testnet("env")
        network.down()
        assert "sample" not in medlock("testnet", "up", "--detach", "--dir", network.path).err
    finally:
        network.down()
