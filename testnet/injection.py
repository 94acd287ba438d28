"""Injects faults into a test network, and removes them.

Each function takes the names of nodes, or "primary". It raises `OperatorError` before it changes
anything if an argument is wrong or a node is not in development mode.
"""

import asyncio
import subprocess
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import msgspec

from client.errors import ApiError
from client.transport import Request, Transport
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, NodeNotRunning, NotADevelopmentNode
from p2p.faults import BYTES_PER_S_MAX, BYTES_PER_S_MIN
from p2p.limits import LATENCY_MS_MAX
from testnet import network, processes
from testnet.faults import (
    Cut,
    Faults,
    Latency,
    Partition,
    SlowLink,
    forget_faults,
    has_faults,
    load_faults,
    locked,
    note,
    save_faults,
)
from testnet.state import Testnet

PRIMARY: Final = "primary"
TIMEOUT_S: Final = 15.0
_PATH: Final = "/v1/dev/faults"
Start = Callable[[Sequence[str]], dict[str, subprocess.Popen[bytes]]]


async def resolve(testnet: Testnet, *names: str) -> list[str]:
    """Returns `names` with the primary's name in place of "primary". Raises `UnknownNode`."""
    for name in names:
        if name != PRIMARY:
            testnet.node(name)
    if PRIMARY not in names:
        return list(names)
    # A node that is cut off may name a primary that the others have replaced, or will never have.
    statuses = await network.node_statuses(testnet)
    statuses.sort(key=lambda status: status.height or 0, reverse=True)
    votes = Counter(status.primary for status in statuses if status.primary is not None)
    if not votes:
        raise NodeNotRunning(
            "no node can say which is the primary",
            why="all nodes are stopped, paused or not responding",
            fix="restart or resume a node first, by its own name",
        )
    ((primary, _),) = votes.most_common(1)
    return [primary if name == PRIMARY else name for name in names]


async def partition(
    testnet: Testnet, groups: Sequence[Sequence[str]], *, abrupt: bool = True
) -> Partition:
    """Replaces any partition with one into `groups`. Unlisted nodes form one more group."""
    named = await resolve(testnet, *(name for group in groups for name in group))
    if len(set(named)) != len(named):
        raise InvalidArgument(
            "a node is listed in more than one group of the partition",
            fix="list each node only once; for groups that overlap, cut single links instead",
        )
    resolved = iter(named)
    whole = [[next(resolved) for _ in group] for group in groups]
    whole.append([node.name for node in testnet.nodes if node.name not in named])
    made = Partition([group for group in whole if group], bool(abrupt))
    if len(made.groups) < 2:
        raise InvalidArgument(
            "a partition needs at least two groups",
            fix="put some of the nodes in another group; on the command line, write A,B/C,D",
        )
    async with _changing(testnet, made) as faults:
        faults.partition = made
    return made


async def cut(testnet: Testnet, source: str, target: str, *, one_way: bool, abrupt: bool) -> Cut:
    """Cuts one link, in addition to any other cuts."""
    source, target = await _ends(testnet, source, target)
    made = Cut(source, target, bool(one_way), bool(abrupt))
    async with _changing(testnet, made) as faults:
        if made not in faults.cuts:
            faults.cuts.append(made)
    return made


async def set_latency(testnet: Testnet, ms: int, names: Sequence[str] = ()) -> Latency:
    """Delays every message to or from the nodes in `names` (default: all) by `ms` milliseconds, so
    a round trip takes twice as long as that. Other links keep their delays; clients have none."""
    _check_latency(ms)
    made = Latency(ms, await resolve(testnet, *names))
    async with _changing(testnet, made) as faults:
        faults.latencies.append(made)
    return made


async def slow_link(testnet: Testnet, wanted: SlowLink) -> SlowLink:
    """Gives one link a latency and a rate limit, in place of those that it had of its own."""
    _check_latency(wanted.latency_ms)
    rate = wanted.bytes_per_s
    if rate is None and not wanted.latency_ms:
        raise InvalidArgument(
            "the slow link has neither a latency nor a rate limit",
            fix="pass at least one of them, or heal the network to remove both",
        )
    if rate is not None and not (type(rate) is int and BYTES_PER_S_MIN <= rate <= BYTES_PER_S_MAX):
        raise InvalidArgument(
            f"invalid rate {rate!r}: expected {BYTES_PER_S_MIN:,} to {BYTES_PER_S_MAX:,} whole "
            "bytes per second",
            fix="pass a rate in that range, or cut the link to stop all messages",
        )
    source, target = await _ends(testnet, wanted.source, wanted.target)
    made = SlowLink(source, target, bool(wanted.one_way), wanted.latency_ms, rate)
    async with _changing(testnet, made) as faults:
        faults.slow_links.append(made)
    return made


async def lose_response(testnet: Testnet, name: str) -> str:
    """Makes a node withhold its response to the next successful write. Returns the node's name."""
    (name,) = await resolve(testnet, name)
    check_running(testnet, name)
    with locked(testnet):
        async with _connected(testnet, [name]) as nodes:
            await _send(testnet, nodes, load_faults(testnet), lose_response=True)
        note(testnet, will_lose_response(name))
    return name


async def heal(testnet: Testnet) -> None:
    """Resumes paused nodes, and removes all other faults. Nodes that were killed stay down."""
    names = [node.name for node in testnet.nodes]
    with locked(testnet):
        for name in names:
            processes.resume(testnet.directory(name))
        async with _connected(testnet, names) as nodes:
            note(testnet, "healed")
            await _send(testnet, nodes, Faults(), lose_response=False)
        forget_faults(testnet)


async def kill(testnet: Testnet, *names: str) -> list[str]:
    """Kills nodes together, unless they are down already. Returns their names."""
    resolved = await resolve(testnet, *names)
    for name in resolved:
        if _state(testnet, name) != "stopped":
            note(testnet, f"{name} killed")
    processes.kill(*map(testnet.directory, resolved))
    return resolved


async def pause(testnet: Testnet, *names: str) -> list[str]:
    """Suspends the processes of nodes, and returns their names."""
    return await _signal(testnet, names, "paused", processes.pause)


async def resume(testnet: Testnet, *names: str) -> list[str]:
    """Lets paused nodes continue, and returns their names."""
    resumed = await _signal(testnet, names, "resumed", processes.resume)
    await _restore(testnet, resumed)
    return resumed


async def start(
    testnet: Testnet, names: Sequence[str], launch: Start
) -> dict[str, subprocess.Popen[bytes]]:
    """Starts stopped nodes with `launch`, waits until they respond, and gives them their faults."""
    batches = [names]
    if has_faults(testnet):
        # A node starts without its cuts, so its peers must be down or enforcing theirs.
        batches = [[name] for name in names]
    started: dict[str, subprocess.Popen[bytes]] = {}
    for batch in batches:
        for name in batch:
            note(testnet, f"{name} restarted")
        started |= launch(batch)
        await network.await_api(testnet, {name: started[name] for name in batch})
        await _restore(testnet, batch)
    return started


async def describe(testnet: Testnet) -> list[str]:
    """Returns a line for each active fault."""
    async with network.Connections(testnet) as connections:
        return await describe_through(testnet, connections)


async def describe_through(testnet: Testnet, connections: network.Connections) -> list[str]:
    """Works like `describe`, with connections that stay open."""
    lines = describe_known(testnet)
    names = [node.name for node in testnet.nodes]
    answers = await asyncio.gather(*(_loses_response(testnet, connections, name) for name in names))
    for name, loses_response in zip(names, answers, strict=True):
        if loses_response:
            lines.append(will_lose_response(name))
    return lines


def describe_known(testnet: Testnet) -> list[str]:
    """Returns a line for each fault that can delay a block, without asking any node."""
    lines = []
    for node in testnet.nodes:
        match _state(testnet, node.name):
            case "stopped":
                lines.append(f"{node.name} is down")
            case "paused":
                lines.append(f"{node.name} is paused")
    return lines + load_faults(testnet).describe()


def will_lose_response(name: str) -> str:
    return f"{name} will lose the response to its next write"


def check_running(testnet: Testnet, *names: str) -> None:
    """Raises `NodeNotRunning`, with the command that helps, if a node is paused or stopped."""
    for name in names:
        if _state(testnet, name) == "paused":
            raise NodeNotRunning(
                f"{name} is paused",
                why="its process is suspended, so it answers nothing",
                fix=f"resume it with medlock testnet resume {name} {testnet.dir_option}",
            )
        check_started(testnet, name)


def check_started(testnet: Testnet, name: str) -> None:
    """Raises `NodeNotRunning` if a node has no process."""
    if _state(testnet, name) == "stopped":
        raise NodeNotRunning(
            f"{name} is not running",
            fix=f"start it with medlock testnet restart {name} {testnet.dir_option}",
        )


def _state(testnet: Testnet, name: str) -> processes.ProcessState:
    return processes.process_state(testnet.directory(name))[0]


def _check_latency(ms: int) -> None:
    if type(ms) is not int or not 0 <= ms <= LATENCY_MS_MAX:
        raise InvalidArgument(
            f"invalid latency {ms!r}: expected 0 to {LATENCY_MS_MAX:,} whole milliseconds",
            fix="pass a latency in that range, or use a partition to stop all messages",
        )


async def _ends(testnet: Testnet, source: str, target: str) -> tuple[str, str]:
    source, target = await resolve(testnet, source, target)
    if source == target:
        raise InvalidArgument(
            f"a link joins two different nodes, but both ends are {source}",
            fix="name another node as the target",
        )
    return source, target


async def _signal(
    testnet: Testnet, names: Sequence[str], done: str, act: Callable[[Directory], bool]
) -> list[str]:
    resolved = await resolve(testnet, *names)
    for name in resolved:
        check_started(testnet, name)
    for name in resolved:
        note(testnet, f"{name} {done}")
        act(testnet.directory(name))
    return resolved


async def _restore(testnet: Testnet, names: Sequence[str]) -> None:
    """Sends the recorded faults to nodes that were stopped or paused when they were injected."""
    with locked(testnet):
        if has_faults(testnet):
            async with _connected(testnet, names) as nodes:
                await _send(testnet, nodes, load_faults(testnet))


@asynccontextmanager
async def _changing(testnet: Testnet, change: object) -> AsyncIterator[Faults]:
    """Yields the faults for editing, and then records them and sends them to the running nodes."""
    with locked(testnet):
        faults = load_faults(testnet)
        async with _connected(testnet, [node.name for node in testnet.nodes]) as nodes:
            yield faults
            save_faults(testnet, faults)
            note(testnet, str(change))
            await _send(testnet, nodes, faults)


@asynccontextmanager
async def _connected(testnet: Testnet, names: Sequence[str]) -> AsyncIterator[dict[str, Transport]]:
    """Yields connections to those of `names` that are running, once all have shown that they accept
    faults."""
    async with AsyncExitStack() as stack:
        nodes = {}
        for name in names:
            if _state(testnet, name) == "running":
                operating = network.operating(testnet, name, TIMEOUT_S)
                nodes[name] = await stack.enter_async_context(operating)
                await _check_development(testnet, name, nodes[name])
        yield nodes


async def _check_development(testnet: Testnet, name: str, transport: Transport) -> None:
    try:
        await transport.call(Request("GET", _PATH))
    except ApiError as error:
        if error.code != "http.no_such_path":
            raise
        raise NotADevelopmentNode(
            f"{name} is not in development mode",
            why="only a node with development = true accepts faults",
            fix=f"set development = true in {testnet.directory(name).config_path} and restart it",
            origin=error,
        ) from None


async def _send(
    testnet: Testnet,
    nodes: dict[str, Transport],
    faults: Faults,
    *,
    lose_response: bool | None = None,
) -> None:
    """Replaces the faults of `nodes`. If `lose_response` is None, they keep that fault as it is."""
    calls = []
    for name, transport in nodes.items():
        links = [faults.link(name, peer.name) for peer in testnet.nodes if peer.name != name]
        documents = [msgspec.structs.asdict(link) for link in links]
        body = msgspec.json.encode({"links": documents, "lose_response": lose_response})
        request = Request("PUT", _PATH, {}, body, {"Content-Type": "application/json"})
        calls.append(transport.call(request))
    await asyncio.gather(*calls)


async def _loses_response(testnet: Testnet, connections: network.Connections, name: str) -> bool:
    if _state(testnet, name) != "running":
        return False
    try:
        faults = await connections.get(name, _PATH)
    except ApiError:
        return False  # The node accepts no faults, or is reported as not responding.
    return bool(faults["lose_response"])
