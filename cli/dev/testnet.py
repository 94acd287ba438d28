"""`medlock testnet`: runs a test network of real node processes on this machine."""

import asyncio
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import FrameType
from typing import Final

import click

from cli.connection import testnet_directory, timeout_option
from cli.dev.advance import advance
from cli.dev.demo import demo
from cli.dev.environment import env
from cli.dev.faults import COMMANDS as FAULT_COMMANDS
from cli.dev.faults import milliseconds
from cli.dev.ps import ps
from cli.dev.sample_users import HOSPITAL, link_as
from cli.dev.samples import load_samples
from cli.dev.snapshots import revert, snapshot
from cli.output import (
    Bar,
    json_option,
    print_document,
    print_line,
    print_progress,
    wants_json,
)
from ledger.switch import RETIRED_RELEASE
from node.operator.errors import (
    NetworkNotReady,
    NodeNotRunning,
    SwitchRefused,
    TestnetExists,
)
from testnet import injection, processes
from testnet.creation import ADMINISTRATOR, ANY_HOST, Settings, make_testnet
from testnet.faults import has_faults
from testnet.local import LocalNetwork
from testnet.network import (
    NodeStatus,
    await_agreement,
    await_ready,
    is_down,
    kill_started,
    node_statuses,
    purge,
    start,
    stop_all,
    take_down,
)
from testnet.replicas import add_replicas, check_counts
from testnet.state import DEFAULT_DIRECTORY, Testnet, is_testnet, load_testnet
from testnet.timeline import LogReader, Timeline
from testnet.upgrade import needs_upgrade, upgrade

FOLLOW_POLL_S: Final = 0.2

testnet = click.Group("testnet", [advance, demo, env, ps, revert, snapshot, *FAULT_COMMANDS])


@testnet.command()
@click.option("-n", "validators", type=int, help="Number of validators, 1 to 13 (default 4).")
@testnet_directory
@click.option("--seed", type=int, help="Derive all keys from this seed, to reproduce a network.")
@click.option(
    "--latency",
    "latency_ms",
    type=milliseconds,
    help="Delay every message between nodes, for example by 20ms.",
)
@click.option(
    "--set",
    "overrides",
    multiple=True,
    help="A node.toml setting, as [NODE:]KEY=VALUE. Repeatable.",
)
@click.option(
    "--listen",
    metavar="ADDRESS",
    help=f"Serve clients on this address without TLS, such as {ANY_HOST} in a container.",
)
@click.option(
    "--replicas",
    multiple=True,
    metavar="MEMBER=COUNT",
    help="Give a member 1 to 3 replicas, named as in hospital-a/1. Repeatable.",
)
@click.option("--launcher", help="Prefix for each node's command, such as 'ip netns exec {node}'.")
@click.option(
    "--no-samples", is_flag=True, help="Start with an empty ledger and no key custodians."
)
@click.option(
    "--upgrade",
    "may_upgrade",
    is_flag=True,
    help=f"Upgrade a network of Medlock {RETIRED_RELEASE} without asking.",
)
@click.option("--detach", is_flag=True, help="Exit once the network is up and leave it running.")
@json_option
def up(  # noqa: PLR0913 - one parameter per option
    *,
    validators: int | None,
    path: Path,
    seed: int | None,
    latency_ms: int | None,
    overrides: tuple[str, ...],
    listen: str | None,
    replicas: tuple[str, ...],
    launcher: str | None,
    no_samples: bool,
    may_upgrade: bool,
    detach: bool,
) -> None:
    """Create the network if needed, and start it.

    Without --detach, it runs until you press Ctrl-C.
    """
    counts = _replica_counts(replicas)
    if is_testnet(path):
        network = load_testnet(path)
        _check_same(network, validators, seed, latency_ms, launcher)
        if listen not in {None, network.listen}:
            raise TestnetExists(
                f"the network in {path} already exists; --listen applies only to new networks"
            )
        if overrides:
            raise TestnetExists(
                f"the network in {path} already exists; --set applies only to new networks"
            )
        if needs_upgrade(network):
            _upgrade(network, is_confirmed=may_upgrade)
    else:
        settings = Settings(
            4 if validators is None else validators,
            seed,
            latency_ms or 0,
            _overrides(overrides),
            _launcher(launcher),
            default_ports=True,
            listen=listen,
        )
        network = make_testnet(path, settings)
        print_progress(f"Created {settings.validators} validators in {path}")
    if network.listen is not None:
        print_progress(
            f"warning: the nodes listen on {network.listen} without TLS. Anyone who can reach them "
            "can read their traffic and send HL7 v2 messages, so use only made-up data."
        )
    check_counts(counts, network)
    names = [node.name for node in network.nodes]
    if all(processes.process_state(network.directory(name))[0] == "running" for name in names):
        print_progress(f"The network in {path} is already running.")
        network = _start_replicas(network, counts, {})
        _show(network, asyncio.run(node_statuses(network)))
        return
    if no_samples:
        network.no_samples_path.touch()
    _remove_faults(network)
    started: dict[str, subprocess.Popen[bytes]] = {}
    try:
        started = start(network, names)
        _bring_up(network, started)
        network = _start_replicas(network, counts, started)
        statuses = _await_same_block(network)
    except BaseException:
        stop_all(load_testnet(path))
        kill_started(started)
        raise
    if detach:
        _show(network, statuses)
    else:
        _run_in_foreground(network, started, statuses)


@testnet.command()
@click.argument("wallet")
@testnet_directory
@json_option
def link(wallet: str, path: Path) -> None:
    """Print a link that opens the web app signed in with the demo wallet WALLET."""
    url = link_as(load_testnet(path), wallet)
    print_document({"link": url}, url)


@testnet.command()
@click.argument("name", required=False)
@testnet_directory
@click.option("-f", "--follow", is_flag=True, help="Print new lines as they are written.")
@click.option(
    "-n",
    "count",
    type=click.IntRange(1, 100_000),
    default=50,
    show_default=True,
    help="Number of log lines to show.",
)
@json_option
def logs(name: str | None, path: Path, follow: bool, count: int) -> None:  # noqa: FBT001 - click's
    """Print the logs of all nodes and the injected faults, merged by time.

    With NAME, print the end of that node's log as it was written, and of its console output.
    """
    network = load_testnet(path)
    read: Callable[[], Sequence[object]]
    if name is None:
        read = Timeline(network, [node.name for node in network.nodes]).read
        lines = [str(event) for event in read()[-count:]]
    else:
        (name,) = asyncio.run(injection.resolve(network, name))
        read = LogReader(network.directory(name).log_path / processes.LOG).read
        read()
        lines = processes.log_tail(network.directory(name), count)
    print_document({"node": name, "lines": lines}, "\n".join(lines))
    while follow:
        time.sleep(FOLLOW_POLL_S)
        for line in read():
            print_line(str(line))


@testnet.command()
@click.argument("names", nargs=-1)
@testnet_directory
@timeout_option
@json_option
def wait(names: tuple[str, ...], path: Path, timeout_s: float) -> None:
    """Wait until nodes have the same blocks and no pending transactions.

    NAMES are the nodes to wait for (default: all).
    """
    network = load_testnet(path)
    wanted = asyncio.run(injection.resolve(network, *names))
    injection.check_running(network, *(wanted or [node.name for node in network.nodes]))
    try:
        height = LocalNetwork(path=path).wait_for_agreement(*wanted, timeout_s=timeout_s)
    except (NetworkNotReady, NodeNotRunning) as error:
        fix = "run medlock testnet heal or restart first, or name only connected nodes"
        raise type(error)(error.cause, fix=fix) from None
    print_document({"height": height}, f"the nodes agree at height {height}")


@testnet.command()
@testnet_directory
@click.option("--purge", "delete", is_flag=True, help="Also delete the network's directory.")
@json_option
def down(path: Path, delete: bool) -> None:  # noqa: FBT001 - click's
    """Stop all nodes."""
    network = load_testnet(path)
    stopped = take_down(network)
    if delete:
        purge(network)
    print_document({"stopped": stopped, "purged": delete}, f"stopped {len(stopped)} nodes")


def _upgrade(network: Testnet, *, is_confirmed: bool) -> None:
    """Upgrades a network of the retired rules, if the user agrees."""
    outdated = f"Medlock {RETIRED_RELEASE} made the network in {network.path}"
    consequence = (
        f"an upgrade keeps all records and goods, but {RETIRED_RELEASE} cannot run the network "
        "afterward"
    )
    if not is_confirmed and sys.stdin.isatty() and not wants_json():
        is_confirmed = click.confirm(f"{outdated}; {consequence}. Upgrade it?", err=True)
    if not is_confirmed:
        raise SwitchRefused(
            f"{outdated}, so it needs an upgrade",
            why=consequence,
            fix=(
                "run the command again with --upgrade. To start over instead, first run: "
                f"{_program_name()} testnet down --purge --dir {network.path}"
            ),
        )
    last = upgrade(network)
    print_progress(f"Upgraded the network, which continues after block {last.height}.")


def _remove_faults(network: Testnet) -> None:
    """Removes what would keep the nodes from becoming ready."""
    if has_faults(network):
        asyncio.run(injection.heal(network))
        print_progress("Removed the network's faults.")
    for node in network.nodes:
        processes.resume(network.directory(node.name))


def _bring_up(network: Testnet, started: dict[str, subprocess.Popen[bytes]]) -> None:
    total = len(network.nodes)
    with Bar(f"Waiting for {total} nodes", total) as bar:
        asyncio.run(await_ready(network, started, bar.to))
    if network.no_samples_path.exists():
        return
    if _highest_block(network) == 0:
        asyncio.run(load_samples(network))
    elif not network.directory(HOSPITAL).demo_path.exists():
        print_progress(
            "The sample data is missing or incomplete, and only a new network can load it. To "
            f"start over, first run: {_program_name()} testnet down --purge --dir {network.path}"
        )


def _start_replicas(
    network: Testnet, counts: dict[str, int], started: dict[str, subprocess.Popen[bytes]]
) -> Testnet:
    """Gives the running network the replicas that it lacks, and adds their processes to
    `started`. Returns the network with them."""
    if not counts:
        return network
    network = asyncio.run(add_replicas(network, counts))
    started |= start(network, [node.name for node in network.nodes])
    with Bar("Waiting for the replicas", len(network.nodes)) as bar:
        asyncio.run(await_ready(network, started, bar.to))
    return network


def _await_same_block(network: Testnet) -> list[NodeStatus]:
    height = _highest_block(network)
    with Bar(f"Waiting for height {height} on all nodes", height) as bar:
        return asyncio.run(await_agreement(network, height, bar.to))


def _highest_block(network: Testnet) -> int:
    return max(status.height or 0 for status in asyncio.run(node_statuses(network)))


def _run_in_foreground(
    network: Testnet, started: dict[str, subprocess.Popen[bytes]], statuses: list[NodeStatus]
) -> None:
    """Prints how to use the network, and runs it until Ctrl-C, SIGTERM or `testnet down`. Reports
    faults, and any of the `started` processes that exit. `--json` prints the nodes' `statuses`."""

    def interrupt(_: int, __: FrameType | None) -> None:
        raise KeyboardInterrupt

    gone: set[str] = set()
    faults = Timeline(network, ())
    faults.read()  # Those of earlier runs.
    try:
        signal.signal(signal.SIGTERM, interrupt)
        _show(network, statuses)
        print_progress("Press Ctrl-C to stop the network.")
        while not is_down(network):
            time.sleep(FOLLOW_POLL_S)
            for event in faults.read():
                print_progress(event.text)
            for name in started.keys() - gone:
                if started[name].poll() is not None:
                    gone.add(name)
                    print_progress(f"{name} exited with code {started[name].returncode}")
    except KeyboardInterrupt:
        print_progress("Stopping the network.")
    finally:
        stop_all(load_testnet(network.path) if is_testnet(network.path) else network)


def _show(network: Testnet, statuses: list[NodeStatus]) -> None:
    """Prints the web app's address and what to do next or, with `--json`, the nodes' `statuses`."""
    program = f"{_program_name()} testnet"
    directory = "" if network.path == DEFAULT_DIRECTORY else f" --dir {network.path}"
    if network.directory(HOSPITAL).demo_path.exists() and network.listen is None:
        advice = "Try it as a patient, clinician, pharmacist, privacy officer or operator."
    else:
        advice = f"To sign in, run: {program} link {HOSPITAL}{ADMINISTRATOR}{directory}"
    if (mllp := network.node(HOSPITAL).mllp) is not None:
        advice += f"\n{HOSPITAL} receives HL7 v2 messages at {mllp}"
    print_document(
        {"nodes": [status.document() for status in statuses]},
        f"The web app is at {network.node(HOSPITAL).api}/app\n{advice}\n"
        f"To list the nodes, run: {program} ps{directory}",
    )
    if network.port_conflict is not None:
        print_progress(
            "The default ports were not free when this network was created "
            f"({network.port_conflict}), so it uses others."
        )


def _program_name() -> str:
    """Returns what the user must type to run `medlock` from the current directory, for hints."""
    if shutil.which("medlock") is not None:
        return "medlock"
    program = Path(sys.argv[0])
    if program.name == "__main__.py":
        return "python -m medlock"
    return str(program.relative_to(Path.cwd()) if program.is_relative_to(Path.cwd()) else program)


def _check_same(
    network: Testnet,
    validators: int | None,
    seed: int | None,
    latency_ms: int | None,
    launcher: str | None,
) -> None:
    same = (
        validators in {None, len(network.validators)}
        and seed in {None, network.seed}
        and latency_ms in {None, network.latency_ms}
        and launcher in {None, network.launcher}
    )
    if not same:
        raise TestnetExists(
            f"{network.path} already exists with other settings: "
            f"{len(network.validators)} validators, seed {network.seed}, "
            f"latency {network.latency_ms} ms, launcher {network.launcher or 'none'}"
        )


def _launcher(text: str | None) -> str:
    try:
        shlex.split(text or "")
    except ValueError as error:
        raise click.BadParameter(f"not a valid command: {error}", param_hint="--launcher") from None
    return text or ""


def _overrides(given: tuple[str, ...]) -> dict[str, dict[str, object]]:
    """Parses the `--set [NODE:]KEY=VALUE` options into configuration settings by node name.
    Settings without a NODE apply to all nodes, and are returned under the name ""."""
    result: dict[str, dict[str, object]] = {}
    for text in given:
        target, equals, value = text.partition("=")
        node, _, key = target.rpartition(":")
        if not equals or not key:
            raise click.BadParameter("[NODE:]KEY=VALUE", param_hint="--set")
        result.setdefault(node, {})[key] = _toml_value(value)
    return result


def _replica_counts(given: tuple[str, ...]) -> dict[str, int]:
    counts = {}
    for text in given:
        member, _, count = text.partition("=")
        if not re.fullmatch(r"[0-9]{1,9}", count):
            raise click.BadParameter("MEMBER=COUNT, such as hospital-a=1", param_hint="--replicas")
        counts[member] = int(count)
    return counts


def _toml_value(text: str) -> object:
    if text in {"true", "false"}:
        return text == "true"
    return int(text) if re.fullmatch(r"-?\d{1,18}", text) else text
