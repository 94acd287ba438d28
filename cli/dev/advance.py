"""`medlock testnet advance`: moves a test network's clocks forward."""

import click


@click.command()
def advance() -> None:
    """Move the clocks of all nodes forward."""
