"""Moves a test network's clocks forward."""

import asyncio
import math
from datetime import timedelta
from typing import Final

from chain.types import DAY_MS
from chain.validators import quorum
from client import endpoints
from client.api import Client
from client.errors import ApiError
from client.models.node import ADVANCED_MS_MAX, AdvanceClock
from node.operator.advanced_time import read_advanced_ms
from node.operator.errors import (
    InvalidArgument,
    NetworkNotReady,
    NodeNotRunning,
    NotADevelopmentNode,
)
from testnet.network import operating
from testnet.processes import process_state
from testnet.state import Testnet

TIMEOUT_S: Final = 30.0


def advanced_ms(testnet: Testnet) -> int:
    """Returns how far the network's clocks are ahead of the real time."""
    return max(read_advanced_ms(testnet.directory(node.name)) for node in testnet.nodes)


async def advance(testnet: Testnet, duration: timedelta | float) -> int:
    """Moves all clocks forward by `duration`, which may be in seconds, and commits a block. Returns
    the new `advanced_ms`. Raises `OperatorError` before any clock moves if not all can."""
    total_ms = advanced_ms(testnet) + _milliseconds(duration)
    if total_ms > ADVANCED_MS_MAX:
        raise InvalidArgument(
            f"the clocks cannot be more than {ADVANCED_MS_MAX // DAY_MS:,} days ahead",
            fix="pass a shorter duration, or start a new network",
        )
    names = [node.name for node in testnet.nodes]
    await asyncio.gather(*(_check_node(testnet, name) for name in names))
    await asyncio.gather(*(_post(testnet, name, total_ms, commit=False) for name in names))
    await _post(testnet, names[0], total_ms, commit=True)
    return total_ms


def _milliseconds(duration: timedelta | float) -> int:
    seconds: object = duration
    if isinstance(duration, timedelta):
        seconds = duration.total_seconds()
    if isinstance(seconds, int | float) and 0 < seconds < math.inf:
        return math.ceil(seconds * 1_000)
    raise InvalidArgument(
        f"cannot advance the clocks by {duration!r}",
        why="block time never goes back",
        fix="pass a positive timedelta or number of seconds; to go back, revert to a snapshot",
    )


async def _check_node(testnet: Testnet, name: str) -> None:
    state, _ = process_state(testnet.directory(name))
    if state != "running":
        raise NodeNotRunning(
            f"{name} is {state}",
            why="all clocks must move together",
            fix=f"restart or resume {name} first",
        )
    async with operating(testnet, name, TIMEOUT_S) as transport:
        client = Client(transport)
        is_development = (await client.get(endpoints.NETWORK)).development
        peers = (await client.get(endpoints.PEERS))["peers"]
    if not is_development:
        raise NotADevelopmentNode(
            f"{name} is not in development mode", why="only a test network's clocks can be moved"
        )
    voters = {node.name for node in testnet.validators}
    connected = [peer for peer in peers if peer["connected"] and peer["member"] in voters]
    if name == testnet.nodes[0].name and 1 + len(connected) < quorum(len(voters)):
        raise NetworkNotReady(
            f"{name} cannot reach a quorum",
            why="the new time needs a block",
            fix="heal the network first",
        )


async def _post(testnet: Testnet, name: str, total_ms: int, *, commit: bool) -> None:
    try:
        async with operating(testnet, name, TIMEOUT_S) as transport:
            await Client(transport).post(endpoints.ADVANCE_CLOCK, AdvanceClock(total_ms, commit))
    except ApiError as error:
        raise NetworkNotReady(
            f"{name} did not confirm the new time: {error.cause}",
            fix="heal the network, and advance it by one second to bring all clocks together",
            origin=error,
        ) from None
