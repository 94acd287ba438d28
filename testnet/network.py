"""Starts, inspects and stops a test network."""

import asyncio
import dataclasses
import re
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final

import aiohttp

from client.errors import ApiError
from client.transport import Request, RetryPolicy, Transport
from client.wallets.wallet import Wallet
from node.health.condition import CUT_OFF
from node.operator.config import NodeConfig
from node.operator.errors import (
    CannotListen,
    NetworkNotReady,
    NoTestnet,
    OperatorError,
)
from node.operator.own_certificate import OwnCertificate
from testnet.faults import forget_faults
from testnet.ports import release, reserve
from testnet.processes import (
    console_tail,
    kill,
    process_state,
    spawn,
    stop,
    terminate,
    wait_until,
)
from testnet.state import Testnet, TestnetNode, load_testnet, save_testnet

READY_S: Final = 60.0
RESPONSE_TIMEOUT_S: Final = 3.0
POLL_S: Final = 0.05
END_S: Final = 15.0
_TRANSIENT_REASONS: Final = CUT_OFF | {"attachments.missing", "chain.recovering", "gateway.behind"}
"""The reasons for a node not being ready that go away by themselves soon after startup."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node's current status. The last four fields are None if it does not respond."""

    node: TestnetNode
    pid: int | None
    state: str
    height: int | None
    block_hash: str | None
    view: int | None = None
    primary: str | None = None

    def document(self) -> dict[str, Any]:
        """Returns the JSON that `medlock testnet ps --json` prints."""
        return {
            "name": self.node.name,
            "org": self.node.org,
            "role": self.node.role,
            "pid": self.pid,
            "state": self.state,
            "api": self.node.api,
            "p2p": self.node.p2p,
            "mllp": self.node.mllp,
            "height": self.height,
            "block_hash": self.block_hash,
            "view": self.view,
            "primary": self.primary,
        }


def start(testnet: Testnet, names: Sequence[str]) -> dict[str, subprocess.Popen[bytes]]:
    """Starts those of `names` that are not running, and returns their processes. If this fails or
    is interrupted, it kills the processes that it has started."""
    reserve(testnet.path, testnet.ports)
    started: dict[str, subprocess.Popen[bytes]] = {}
    try:
        for name in names:
            if testnet.directory(name).running() is None:
                started[name] = spawn(testnet.directory(name), testnet.launcher_of(name))
        nodes = tuple(
            dataclasses.replace(node, pid=started[node.name].pid) if node.name in started else node
            for node in testnet.nodes
        )
        save_testnet(dataclasses.replace(testnet, nodes=nodes))
    except BaseException:
        kill_started(started)
        raise
    return started


def kill_started(started: dict[str, subprocess.Popen[bytes]]) -> None:
    """Kills the processes that `start` returned. Unlike `stop_all`, this also reaches a node that
    is still starting and has not locked its directory yet."""
    for process in started.values():
        process.kill()
        process.wait()


def stop_all(testnet: Testnet) -> list[str]:
    """Stops all nodes like `stop_nodes`, and gives up their ports and faults."""
    ran = stop_nodes(testnet)
    release(testnet.path)
    forget_faults(testnet)
    return ran


def stop_nodes(testnet: Testnet) -> list[str]:
    """Stops all nodes, killing any that do not exit in time. Returns those that were running."""
    directories = {node.name: testnet.directory(node.name) for node in testnet.nodes}
    ran = [name for name, directory in directories.items() if directory.running() is not None]
    for name in ran:
        if (running := directories[name].running()) is not None:
            terminate(running)
    for name in ran:
        if not wait_until(lambda name=name: directories[name].running() is None, END_S):  # type: ignore[misc]
            kill(directories[name])
    return ran


def take_down(testnet: Testnet) -> list[str]:
    """Stops all nodes like `stop_all`, and marks the network as stopped on purpose (see
    `is_down`)."""
    stopped = stop_all(testnet)
    nodes = tuple(dataclasses.replace(node, pid=None) for node in testnet.nodes)
    save_testnet(dataclasses.replace(testnet, nodes=nodes))
    return stopped


def is_down(testnet: Testnet) -> bool:
    """Returns whether the network was taken down or deleted. Nodes that were only killed do not
    count, because they may be about to restart."""
    try:
        return all(node.pid is None for node in load_testnet(testnet.path).nodes)
    except NoTestnet, FileNotFoundError:
        return True


def restart(testnet: Testnet, name: str) -> subprocess.Popen[bytes]:
    directory = testnet.directory(name)
    state, _ = process_state(directory)
    if state != "stopped":
        stop(directory)
    return start(testnet, [name])[name]


async def await_api(testnet: Testnet, started: dict[str, subprocess.Popen[bytes]]) -> None:
    """Waits until the `started` nodes respond, whether or not the network has a quorum. Raises
    `NetworkNotReady` or `CannotListen` if one of them exits or takes too long."""
    deadline_s = time.monotonic() + READY_S
    for name, process in started.items():
        while (await node_statuses(testnet, [name]))[0].height is None:
            if process.poll() is not None:
                raise _start_failure(testnet, name, process.returncode)
            if time.monotonic() >= deadline_s:
                raise NetworkNotReady(f"{name} is not responding")
            await asyncio.sleep(POLL_S)


async def await_ready(
    testnet: Testnet,
    started: dict[str, subprocess.Popen[bytes]],
    progress: Callable[[int], None],
    timeout_s: float = READY_S,
) -> None:
    """Waits until every node is ready, reporting the number of ready nodes to `progress`. Raises
    `NetworkNotReady` on a timeout, or if one of the `started` processes exits."""
    deadline_s = time.monotonic() + timeout_s
    async with aiohttp.ClientSession() as session:
        while True:
            for name, process in started.items():
                if process.poll() is not None:
                    raise _start_failure(testnet, name, process.returncode)
            ready = await asyncio.gather(
                *(_is_ready(session, testnet, node.name) for node in testnet.nodes)
            )
            progress(sum(ready))
            if all(ready):
                return
            if time.monotonic() >= deadline_s:
                late = [
                    n.name for n, is_ready in zip(testnet.nodes, ready, strict=True) if not is_ready
                ]
                raise NetworkNotReady(f"nodes not ready after {timeout_s:g} s: {', '.join(late)}")
            await asyncio.sleep(POLL_S)


async def node_statuses(testnet: Testnet, names: Sequence[str] | None = None) -> list[NodeStatus]:
    """Returns the status of the nodes in `names` (default: all), querying them concurrently."""
    async with Connections(testnet) as connections:
        return await connections.statuses(names)


async def await_agreement(
    testnet: Testnet, height: int, progress: Callable[[int], None], timeout_s: float = READY_S
) -> list[NodeStatus]:
    """Waits until all nodes have the same tip, at `height` or above, and returns their statuses.
    Passes the lowest height to `progress`. Raises `NetworkNotReady` on a timeout."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        statuses = await node_statuses(testnet)
        heights = [status.height for status in statuses if status.height is not None]
        progress(min(heights, default=0))
        reached = len(heights) == len(statuses) and min(heights) >= height
        if reached and len({(status.height, status.block_hash) for status in statuses}) == 1:
            return statuses
        if time.monotonic() >= deadline_s:
            raise NetworkNotReady(f"the nodes did not reach the same block within {timeout_s:g} s")
        await asyncio.sleep(POLL_S)


def purge(testnet: Testnet) -> None:
    """Permanently deletes the network's directory, with any other files in it."""
    shutil.rmtree(testnet.path)


@asynccontextmanager
async def operating(
    testnet: Testnet,
    name: str,
    deadline_s: float = RESPONSE_TIMEOUT_S,
    wallet: Wallet | None = None,
) -> AsyncIterator[Transport]:
    """Yields a connection to the API of node `name`, signed in with `wallet` or, by default, as the
    service of that node's organization. `deadline_s` limits each request, including retries."""
    wallet = wallet or testnet.directory(name).load_wallet(NodeConfig())
    base, tls = node_api(testnet, name)
    async with aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session:
        yield Transport(
            base,
            session,
            (wallet.principal, wallet.signing_key),
            RetryPolicy(deadline_s=deadline_s, attempt_s=deadline_s),
            tls=tls,
        )


class Connections(AsyncExitStack):
    """Connects to each node of `testnet` on first use, and stays signed in until it is closed."""

    def __init__(self, testnet: Testnet) -> None:
        super().__init__()
        self._testnet = testnet
        self._transports: dict[str, Transport] = {}

    async def get(self, name: str, path: str) -> dict[str, Any]:
        """Returns a node's JSON response. Raises `ApiError`."""
        if name not in self._transports:
            self._transports[name] = await self.enter_async_context(operating(self._testnet, name))
        response = await self._transports[name].call(Request("GET", path))
        document: dict[str, Any] = response.document()
        return document

    async def statuses(self, names: Sequence[str] | None = None) -> list[NodeStatus]:
        """Returns the status of the nodes in `names` (default: all), querying them concurrently."""
        nodes = self._testnet.nodes if names is None else map(self._testnet.node, names)
        return list(await asyncio.gather(*map(self._status, nodes)))

    async def _status(self, node: TestnetNode) -> NodeStatus:
        state, running = process_state(self._testnet.directory(node.name))
        if running is None or state != "running":
            return NodeStatus(node, running.pid if running else None, state, None, None)
        try:
            document = await self.get(node.name, "/v1/status")
        except ApiError:
            return NodeStatus(node, running.pid, "unreachable", None, None)
        position = (document[field] for field in ("height", "block_hash", "view", "primary"))
        return NodeStatus(node, running.pid, state, *position)


def node_api(testnet: Testnet, name: str) -> tuple[str, OwnCertificate | None]:
    """Returns a node's URL and its certificate, if any. A running node's own URL takes precedence,
    because its settings may have changed since the network was created."""
    directory = testnet.directory(name)
    running = directory.running()
    base = running.api if running and running.api else testnet.node(name).api
    return base, OwnCertificate(directory) if base.startswith("https:") else None


async def _is_ready(session: aiohttp.ClientSession, testnet: Testnet, name: str) -> bool:
    """Returns whether a node has finished starting. It may still report problems that waiting would
    not solve, such as clock skew."""
    base, tls = node_api(testnet, name)
    try:
        async with session.get(
            f"{base}/readyz",
            ssl=tls or True,
            timeout=aiohttp.ClientTimeout(total=RESPONSE_TIMEOUT_S),
        ) as response:
            if response.status != HTTPStatus.SERVICE_UNAVAILABLE:
                return response.status == HTTPStatus.OK
            reasons = (await response.json(content_type=None)).get("reasons")
            return reasons is not None and all(
                reason["code"] not in _TRANSIENT_REASONS for reason in reasons
            )
    except aiohttp.ClientError, TimeoutError:
        return False


def _start_failure(testnet: Testnet, name: str, returncode: int) -> OperatorError:
    output = console_tail(testnet.directory(name))
    if taken := re.search(rf"^error\[{CannotListen.number}\] (.*)", output, re.MULTILINE):
        return CannotListen(
            f"{name}: {taken[1]}",
            fix="stop the process that uses the port, or delete the network so that the next one "
            f"gets free ports: medlock testnet down --purge --dir {testnet.path}",
        )
    details = f"; its output was:\n{output}" if output else ""
    return NetworkNotReady(
        f"{name} exited with code {returncode}{details}",
        fix=f"read the node's log with medlock testnet logs {name} --dir {testnet.path}",
    )
