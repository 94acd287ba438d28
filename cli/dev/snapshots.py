"""`medlock testnet snapshot` and `revert`: save a test network's state, and go back to it."""

from pathlib import Path

import click

from cli.connection import testnet_directory
from cli.output import json_option, print_document
from testnet.local import LocalNetwork


@click.command()
@click.argument("name")
@testnet_directory
@json_option
def snapshot(name: str, path: Path) -> None:
    """Save the state of all nodes as NAME, in the network's directory.

    Running nodes restart, so their tokens end. No fault may be active.
    """
    LocalNetwork(path=path).snapshot(name)
    print_document({"snapshot": name}, f"saved the snapshot {name}")


@click.command()
@click.argument("name")
@testnet_directory
@json_option
def revert(name: str, path: Path) -> None:
    """Return the ledger, the wallets and the clocks to the snapshot NAME.

    Everything since then is lost, and the snapshot can be used again. Running nodes restart at the
    same addresses, so their tokens end. No fault may be active.
    """
    LocalNetwork(path=path).revert(name)
    print_document({"snapshot": name}, f"reverted to the snapshot {name}")
