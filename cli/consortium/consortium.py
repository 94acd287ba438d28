"""`medlock consortium`: the governance commands."""

import click

from cli.consortium.organization import organization
from cli.consortium.parameters import parameters
from cli.consortium.proposal import proposal
from cli.consortium.rules import rules
from cli.consortium.validator import validator

consortium = click.Group("consortium", [organization, validator, proposal, parameters, rules])
