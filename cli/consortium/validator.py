"""`medlock consortium validator`: proposals to add or remove validators."""

import click

from cli.consortium.proposal import propose
from cli.session import Invocation, administrator_command
from ledger.schema.consortium import ValidatorAdmit, ValidatorRemove


@click.group()
def validator() -> None:
    """Propose to add or remove a validator. `medlock consortium organization list` shows the validators."""


@validator.command()
@click.argument("name", metavar="ORG")
@administrator_command
def admit(invocation: Invocation, name: str) -> None:
    """Propose to add ORG's node to the validators, as an administrator of any member. ORG must have
    announced its node. The vote that decides has to show that the node has caught up."""
    propose(invocation, ValidatorAdmit(name))


@validator.command()
@click.argument("name", metavar="ORG")
@click.option(
    "--forced",
    is_flag=True,
    help="Do not require that the remaining validators show that they are ready.",
)
@administrator_command
def remove(invocation: Invocation, name: str, *, forced: bool) -> None:
    """Propose to remove ORG's node from the validators, as an administrator of any member. ORG
    stays a member, and its node continues to follow the chain."""
    propose(invocation, ValidatorRemove(name, forced))
