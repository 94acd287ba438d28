"""The commands of `medlock testnet` that inject faults and remove them."""

import asyncio
import re
from functools import partial
from pathlib import Path
from typing import Final

import click

from cli.connection import testnet_directory
from cli.output import json_option, print_document
from testnet import injection, network, processes
from testnet.faults import SlowLink
from testnet.state import load_testnet

_NAME = click.argument("name")
_ONE_WAY = click.option("--one-way", is_flag=True, help="Affect only what SOURCE sends to TARGET.")
_ABRUPT = click.option(
    "--abrupt/--silent",
    default=True,
    help="Close the connections at once (the default), or let them time out.",
)
_BYTES: Final = {"": 1, "k": 1_000, "M": 1_000_000}


def milliseconds(text: str) -> int:
    """A click type for a duration such as 20ms or 1s."""
    match = re.fullmatch(r"(\d{1,5})(ms|s)?", text)
    if match is None:
        raise click.BadParameter("must be a duration such as 20ms or 1s")
    return int(match[1]) * (1_000 if match[2] == "s" else 1)


def rate(text: str) -> int:
    """A click type for bytes per second, such as 64kB or 2MB."""
    match = re.fullmatch(r"(\d{1,10})([kM]?)B?", text)
    if match is None:
        raise click.BadParameter("must be bytes per second, such as 64kB or 2MB")
    return int(match[1]) * _BYTES[match[2]]


@click.command()
@_NAME
@testnet_directory
@json_option
def kill(name: str, path: Path) -> None:
    """Kill a node (SIGKILL). NAME may be "primary"."""
    testnet = load_testnet(path)
    (name,) = asyncio.run(injection.resolve(testnet, name))
    injection.check_started(testnet, name)
    asyncio.run(injection.kill(testnet, name))
    print_document({"node": name, "killed": True}, f"{name} killed")


@click.command()
@_NAME
@testnet_directory
@json_option
def pause(name: str, path: Path) -> None:
    """Pause a node (SIGSTOP). NAME may be "primary"."""
    (name,) = asyncio.run(injection.pause(load_testnet(path), name))
    print_document({"node": name, "paused": True}, f"{name} paused")


@click.command()
@_NAME
@testnet_directory
@json_option
def resume(name: str, path: Path) -> None:
    """Resume a paused node (SIGCONT)."""
    (name,) = asyncio.run(injection.resume(load_testnet(path), name))
    print_document({"node": name, "resumed": True}, f"{name} resumed")


@click.command()
@_NAME
@testnet_directory
@json_option
def restart(name: str, path: Path) -> None:
    """Restart a node, or start it if it is stopped. Its links keep their faults."""
    testnet = load_testnet(path)
    (name,) = asyncio.run(injection.resolve(testnet, name))
    processes.stop(testnet.directory(name))
    started = asyncio.run(injection.start(testnet, [name], partial(network.start, testnet)))
    print_document({"node": name, "restarted": True, "pid": started[name].pid}, f"{name} restarted")


@click.command()
@click.argument("groups")
@_ABRUPT
@testnet_directory
@json_option
def partition(*, groups: str, abrupt: bool, path: Path) -> None:
    """Cut all links between groups of nodes, given as A,B/C,D."""
    parts = re.split(r"/(?!\d)", groups)  # A slash before a digit is part of a replica's name.
    named = [[name for name in group.split(",") if name] for group in parts]
    made = asyncio.run(injection.partition(load_testnet(path), named, abrupt=abrupt))
    print_document({"groups": made.groups}, "cut: " + " | ".join(map(", ".join, made.groups)))


@click.command()
@click.argument("source")
@click.argument("target")
@_ONE_WAY
@_ABRUPT
@testnet_directory
@json_option
def cut(*, source: str, target: str, one_way: bool, abrupt: bool, path: Path) -> None:
    """Cut the link between two nodes, in addition to other cuts.

    A one-way cut is always silent.
    """
    testnet = load_testnet(path)
    made = asyncio.run(injection.cut(testnet, source, target, one_way=one_way, abrupt=abrupt))
    print_document({"source": made.source, "target": made.target, "fault": str(made)}, str(made))


@click.command()
@click.argument("delay", type=milliseconds)
@click.argument("names", nargs=-1)
@testnet_directory
@json_option
def latency(delay: int, names: tuple[str, ...], path: Path) -> None:
    """Delay the messages between nodes, for example by 200ms.

    DELAY applies in each direction to every link of the nodes in NAMES (default: all), in addition
    to the --latency with which the network was created. `medlock testnet heal` removes it.
    """
    testnet = load_testnet(path)
    made = asyncio.run(injection.set_latency(testnet, delay, names))
    slow = made.names or [node.name for node in testnet.nodes]
    print_document({"latency_ms": delay, "nodes": slow}, f"{delay} ms latency: {', '.join(slow)}")


@click.command("slow-link")
@click.argument("source")
@click.argument("target")
@click.option("--latency", "latency_ms", type=milliseconds, help="The delay, such as 200ms.")
@click.option("--rate", "bytes_per_s", type=rate, help="The bytes per second, such as 64kB.")
@_ONE_WAY
@testnet_directory
@json_option
def slow_link(
    *,
    source: str,
    target: str,
    latency_ms: int | None,
    bytes_per_s: int | None,
    one_way: bool,
    path: Path,
) -> None:
    """Give the link between two nodes a latency or a rate limit, in each direction."""
    wanted = SlowLink(source, target, one_way, latency_ms or 0, bytes_per_s)
    made = asyncio.run(injection.slow_link(load_testnet(path), wanted))
    print_document({"source": made.source, "target": made.target, "fault": str(made)}, str(made))


@click.command("lose-response")
@_NAME
@testnet_directory
@json_option
def lose_response(name: str, path: Path) -> None:
    """Make a node carry out its next write, but close the connection instead of answering."""
    name = asyncio.run(injection.lose_response(load_testnet(path), name))
    print_document({"node": name, "lose_response": True}, injection.will_lose_response(name))


@click.command()
@testnet_directory
@json_option
def heal(path: Path) -> None:
    """Remove all faults and resume paused nodes. Nodes that were killed stay down."""
    asyncio.run(injection.heal(load_testnet(path)))
    print_document({"healed": True}, "healed")


COMMANDS: Final = (
    *(kill, pause, resume, restart),
    *(partition, cut, latency, slow_link, lose_response, heal),
)
