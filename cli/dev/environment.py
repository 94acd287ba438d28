"""`medlock testnet env`: prints a test network's addresses and credentials."""

import asyncio
import re
import shlex
from pathlib import Path

import click

from cli.connection import testnet_directory
from cli.output import json_option, print_document, print_progress
from node.operator.errors import NodeNotRunning
from testnet.local import LocalNetwork
from testnet.processes import process_state
from testnet.state import PASSPHRASE, load_testnet
from testnet.users import ensure_staff, user_names


@click.command()
@click.argument("users", nargs=-1)
@click.option("--node", help="The node that the tokens are for (default: each user's own).")
@testnet_directory
@json_option
def env(users: tuple[str, ...], node: str | None, path: Path) -> None:
    """Print the network's addresses and credentials as shell variables.

    USERS are the names of demo wallets. By default, they are each member's service, administrator,
    clinician, auditor and device. The first run enrolls the last three. Tokens last five minutes.

    eval "$(medlock testnet env)"
    """
    testnet, network = load_testnet(path.absolute()), LocalNetwork(path=path)
    names = network.names if node is None else (node,)
    stopped = [name for name in names if process_state(testnet.directory(name))[0] != "running"]
    if len(stopped) == len(names):
        raise NodeNotRunning(
            f"{node or 'the network'} is not running",
            fix="start it with medlock testnet up and the same --dir",
        )
    for name in stopped:
        print_progress(f"{name} is not running, so there are no tokens for it.")
    asyncio.run(ensure_staff(testnet))
    files = {
        "genesis_file": str(testnet.genesis),
        "passphrase_file": str(testnet.wallets / PASSPHRASE),
    }
    addresses = {
        node.name: {
            "api_url": node.api_url,
            "fhir_url": node.fhir_url,
            "epcis_url": node.epcis_url,
            "mllp_address": node.mllp,
        }
        for node in testnet.nodes
    }
    credentials = {}
    for user in users or user_names(testnet):
        wallet = network.wallet(user)
        at = node or network.home(wallet)
        token = None if at in stopped else network.token(wallet, at)
        credentials[user] = {"wallet": str(testnet.wallet(user)), "node": at, "token": token}
    lines = [_assignment(key, value) for key, value in files.items()]
    for name, values in (*addresses.items(), *credentials.items()):
        lines += [_assignment(f"{name}_{key}", value) for key, value in values.items()]
    print_document({**files, "nodes": addresses, "users": credentials}, "\n".join(lines))


def _assignment(name: str, value: str | None) -> str:
    # The prefix is not MEDLOCK_, because nodes reject such variables unless they are settings.
    variable = "TESTNET_" + re.sub(r"[^A-Z0-9]", "_", name.upper())
    return f"unset {variable}" if value is None else f"export {variable}={shlex.quote(value)}"
