"""`medlock consortium`: the governance command group, and its `validator` commands."""

import click

from cli.consortium.organization import organization
from cli.consortium.parameters import parameters
from cli.consortium.proposal import proposal, propose
from cli.consortium.rules import rules
from cli.session import Session, administrator_command
from ledger.schema.consortium import ValidatorAdmit, ValidatorRemove


@click.group()
def validator() -> None:
    """Propose to add or remove a validator.

    `medlock consortium organization list` shows the current validators.
    """


@validator.command()
@click.argument("name", metavar="ORG")
@administrator_command
async def admit(session: Session, name: str) -> None:
    """Propose to add ORG's node to the validator set.

    Requires an administrator of any member. ORG must have announced its node, and the deciding vote
    must include that node's readiness statement, to show that it has caught up.
    """
    await propose(session, ValidatorAdmit(name))


@validator.command()
@click.argument("name", metavar="ORG")
@click.option(
    "--forced",
    is_flag=True,
    help="Do not require readiness statements from the remaining validators.",
)
@administrator_command
async def remove(session: Session, name: str, *, forced: bool) -> None:
    """Propose to remove ORG's node from the validator set.

    Requires an administrator of any member. ORG remains a member, and its node becomes an observer.
    """
    await propose(session, ValidatorRemove(name, forced))


consortium = click.Group("consortium", [organization, validator, proposal, parameters, rules])
