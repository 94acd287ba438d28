"""Every signal from a service manager, log rotation or a terminal makes a node either stop cleanly
or reload its configuration."""

import asyncio
import json
import os
import re
import select
import signal
import socket
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final
from unittest.mock import patch

import aiohttp
import pytest

from client.transport import Request, Response, RetryPolicy, Transport
from node.operator.directory import Directory
from testnet import creation
from tests.network.harness import NODES, Testnet, load, medlock, running
from tests.network.reconfigured import AT, log, reconfigured, restart
from tests.support.certificates import certificate_for
from tests.support.settings import write
from tests.support.waiting import TIMEOUT_S, async_until, until

pytestmark = [pytest.mark.network, pytest.mark.long]
OTHERS: Final = tuple(name for name in NODES if name != AT)
RELOADING: Final = ("SIGHUP", "SIGUSR1", "SIGUSR2")
STOPPING: Final = ("SIGTERM", "SIGINT", "SIGQUIT", "SIGPWR")


class CountingTransport(Transport):
    """A transport that records the highest number of attempts that any request needed."""

    attempts_max = 0

    async def call(self, call: Request) -> Response:
        response = await super().call(call)
        self.attempts_max = max(self.attempts_max, response.attempts)
        return response


def presented_certificate(base: str) -> str:
    """Returns the certificate that the node presents to a new connection."""
    host, port = base.removeprefix("https://").split(":")
    return ssl.get_server_certificate((host, int(port)))


@asynccontextmanager
async def client(network: Testnet, base: str, trusted: str) -> AsyncIterator[CountingTransport]:
    wallet = network.wallet(AT)
    async with aiohttp.ClientSession() as session:
        yield CountingTransport(
            base,
            session,
            (wallet.principal, wallet.signing_key),
            RetryPolicy(deadline_s=TIMEOUT_S, attempt_s=TIMEOUT_S),
            tls=ssl.create_default_context(cadata=trusted),
        )


async def view_changes(network: Testnet) -> list[bytes]:
    """Returns each other node's count of blocks that were decided after a view change."""
    counted: list[bytes] = []
    for name in OTHERS:
        async with network.api(name) as api:
            response = await api._transport.call(Request("GET", "/metrics"))
        counted += re.findall(
            rb"^medlock_consensus_decided_above_view_zero_total (\S+)$", response.body, re.MULTILINE
        )
    assert len(counted) == len(OTHERS)
    return counted


@pytest.fixture
def steady(tmp_path: Path) -> Iterator[Testnet]:
    """A network whose consensus timeout is too long for a busy machine to cause a view change."""
    with patch.dict(creation.TESTNET_PARAMETERS, timeout_base_ms=10_000):
        Testnet(tmp_path / "testnet").make()
    with running(tmp_path / "testnet") as network:
        yield network


async def test_a_certificate_is_reloaded_without_a_failed_request_or_a_view_change(
    steady: Testnet, tmp_path: Path
) -> None:
    (tmp_path / "next").mkdir()
    files, renewed = (certificate_for(each, "127.0.0.1") for each in (tmp_path, tmp_path / "next"))
    both = files.certificate.read_text() + renewed.certificate.read_text()
    lines = f'\ntls_certificate = "{files.certificate}"\ntls_key = "{files.key}"\n'
    base = steady.base(AT).replace("http:", "https:")
    with reconfigured(steady, "api", lines) as directory:
        async with (
            client(steady, base, both) as transport,
            load(steady, OTHERS[:1]) as acknowledged,
        ):
            await async_until(lambda: request_and_check(transport, acknowledged, 5))
            process = directory.running()
            before = await view_changes(steady)
            first = await asyncio.to_thread(presented_certificate, base)
            renewed.certificate.replace(files.certificate)
            renewed.key.replace(files.key)
            command = ("node", "reload", "--dir", directory.path, "--json")
            outcome = (await asyncio.to_thread(medlock, *command)).document
            assert (outcome["changed"], outcome["restart"]) == ([], [])
            second = await asyncio.to_thread(presented_certificate, base)
            more = len(acknowledged) + 5
            await async_until(lambda: request_and_check(transport, acknowledged, more))
            assert transport.attempts_max == 1, "a request had to be retried"
            assert await view_changes(steady) == before
            assert directory.running() == process
    assert first != second
    assert second.strip() in both


async def request_and_check(
    transport: CountingTransport, acknowledged: list[bytes], count: int
) -> bool:
    """Sends the node a request, and returns whether `count` transactions have been committed."""
    await transport.call(Request("GET", "/v1/status"))
    return len(acknowledged) >= count


def test_a_reload_applies_log_settings_and_reports_those_that_need_a_restart(
    faulty_network: Testnet,
) -> None:
    with reconfigured(faulty_network) as directory:
        process = directory.running()
        log_path = directory.log_path / "node.log"
        log_path.rename(directory.log_path / "rotated.log")
        write(directory, "log", 'level = "debug"\n')
        write(directory, "mempool", "transactions_max = 777\n")
        outcome = medlock("node", "reload", "--dir", directory.path, "--json").document
        assert outcome["changed"] == ["log.level"]
        assert outcome["restart"] == ["mempool.transactions_max"]
        assert "need a restart: mempool.transactions_max" in log(directory)

        (directory.path / "clients").mkdir()
        (directory.path / "clients" / "odd").write_text("")
        write(directory, "log", 'format = "text"\n')
        assert "error[E025]" in medlock("node", "reload", "--dir", directory.path, exit_code=3).err
        (directory.path / "clients" / "odd").unlink()
        write(directory, "log", 'levle = "info"\n')
        rejected = medlock("node", "reload", "--dir", directory.path, exit_code=3).err
        assert "log.levle" in rejected
        *_, last = (each for each in log(directory).splitlines() if "E003" in each)
        assert json.loads(last)["number"] == "E003", "a failed reload must keep the log format"
        assert directory.running() == process


def test_a_reload_changes_the_address_of_a_peer(faulty_network: Testnet) -> None:
    peer = Directory(faulty_network.path / OTHERS[0])
    with reconfigured(faulty_network) as directory, socket.create_server(("127.0.0.1", 0)) as moved:
        with directory.config_path.open("a") as file:
            file.write(f'\n[p2p.peers]\n{OTHERS[0]} = "127.0.0.1:{moved.getsockname()[1]}"\n')
        outcome = medlock("node", "reload", "--dir", directory.path, "--json").document
        assert outcome["changed"] == ["p2p.peers"]
        medlock("stop", "--dir", peer.path)
        dialled, _, _ = select.select([moved], [], [], TIMEOUT_S)
        restart(peer)
    assert dialled


@pytest.fixture(scope="module")
def own_interpreter(network: Testnet) -> None:
    """Runs the node in its own interpreter, which sets up signals as it does in production."""
    restart(Directory(network.path / AT), forked=False)


@pytest.mark.usefixtures("own_interpreter")
@pytest.mark.parametrize("name", RELOADING)
def test_signals_of_log_rotation_and_closed_terminals_reload(
    faulty_network: Testnet, name: str
) -> None:
    directory = Directory(faulty_network.path / AT)
    process = directory.running()
    assert process is not None
    before = log(directory).count("configuration reloaded")
    os.kill(process.pid, getattr(signal, name))
    until(lambda: log(directory).count("configuration reloaded") > before)
    assert directory.running() == process


@pytest.mark.usefixtures("own_interpreter")
@pytest.mark.parametrize("name", STOPPING)
def test_termination_signals_stop_a_node_cleanly(faulty_network: Testnet, name: str) -> None:
    directory = Directory(faulty_network.path / AT)
    process = directory.running()
    assert process is not None
    before = log(directory).count('"stopping"')
    os.kill(process.pid, getattr(signal, name))
    until(lambda: directory.running() is None)
    assert log(directory).count('"stopping"') == before + 1
    restart(directory, forked=False)
