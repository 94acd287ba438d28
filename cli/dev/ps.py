"""`medlock testnet ps`: lists a test network's nodes and faults."""

import asyncio
from pathlib import Path

import click

from cli.connection import testnet_directory
from cli.output import json_option, table
from cli.watching import show, watch_option
from testnet import injection
from testnet.network import Connections, NodeStatus
from testnet.state import Testnet, load_testnet


@click.command()
@testnet_directory
@watch_option
@json_option
def ps(*, path: Path, watches: bool) -> None:
    """List the nodes with their state, address, block, view and primary, and then any faults."""
    asyncio.run(_show_nodes(load_testnet(path), watches=watches))


async def _show_nodes(network: Testnet, *, watches: bool) -> None:
    async def look() -> tuple[object, str]:
        statuses = await connections.statuses()
        faults = await injection.describe_through(network, connections)
        lines = [_table(statuses), *(f"fault: {fault}" for fault in faults)]
        nodes = [status.document() for status in statuses]
        return {"nodes": nodes, "faults": faults}, "\n".join(lines)

    async with Connections(network) as connections:
        await show(look, watches=watches)


def _table(statuses: list[NodeStatus]) -> str:
    titles = ("node", "role", "pid", "state", "api", "mllp", "height", "block", "view", "primary")
    rows = [
        (
            status.node.name,
            status.node.role,
            status.pid or "-",
            status.state,
            status.node.api,
            status.node.mllp or "-",
            "-" if status.height is None else status.height,
            (status.block_hash or "-")[:16],
            "-" if status.view is None else status.view,
            status.primary or "-",
        )
        for status in statuses
    ]
    return table(titles, rows)
