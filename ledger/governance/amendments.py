"""Rules for changing parameters and activating rules versions (invariant 15 of docs/ledger.md).

This module must not depend on vote counting, or on which rules versions the software includes.
"""

from msgspec.structs import astuple, replace

from chain.errors import InvalidMessage, Rejected
from chain.genesis import PARAMETER_RANGES, Parameters, check_parameters
from ledger.queries import highest_parameters_in, parameters_in, pending_activation
from ledger.request import BlockContext, Request
from ledger.schema.consortium import (
    ACTIVATION,
    HIGHEST_PARAMETERS,
    ActivationEntry,
    ParametersChange,
    RulesActivate,
)
from ledger.schema.identity import PARAMETERS
from ledger.state import Overlay


def changed(present: Parameters, subject: ParametersChange) -> Parameters:
    """Returns the `present` parameters with a proposal's new values, which must be changeable."""
    return replace(present, **{each.name: each.value for each in subject.values})


def check_change(request: Request, subject: ParametersChange, field: str) -> None:
    """Rejects parameters that would be invalid in a genesis file. Each vote repeats this check,
    because another proposal may have changed related parameters in the meantime."""
    for index, each in enumerate(subject.values):
        if each.name not in PARAMETER_RANGES:
            raise Rejected("parameters.not_changeable", f"{field}.values[{index}].name")
    present = parameters_in(request.state)
    proposed = changed(present, subject)
    if proposed == present:
        raise Rejected("proposal.no_change", field)
    try:
        check_parameters(proposed)
    except InvalidMessage as rejection:
        name = rejection.field.removeprefix("parameters.")
        raise Rejected("parameters.out_of_range", f"{field}.values.{name}") from None


def change(request: Request, subject: ParametersChange) -> None:
    """Applies an approved parameter change, which takes effect with the next block."""
    state = request.state
    proposed = changed(parameters_in(state), subject)
    highest = Parameters(*map(max, astuple(highest_parameters_in(state)), astuple(proposed)))
    HIGHEST_PARAMETERS.put(state, entry=highest)
    PARAMETERS.put(state, entry=proposed)


def check_activation(request: Request, subject: RulesActivate, field: str) -> None:
    """Rejects a proposed rules version unless it follows the active one and is not yet approved."""
    active = parameters_in(request.state).rules_version
    pending = pending_activation(request.state)
    if subject.version <= (active if pending is None else pending.version):
        raise Rejected("proposal.no_change", field)
    if subject.version != active + 1:
        raise Rejected("rules.not_next", f"{field}.version")


def schedule(request: Request, subject: RulesActivate) -> None:
    """Records the height at which an approved rules version takes effect."""
    height = request.block.height + subject.after_blocks
    entry = ActivationEntry(subject.version, subject.release, height)
    ACTIVATION.put(request.state, entry=entry)


def end_block(state: Overlay, block: BlockContext) -> None:
    """Activates the approved rules version if it is scheduled to start with the next block."""
    pending = pending_activation(state)
    if pending is not None and pending.height == block.height + 1:
        following = replace(parameters_in(state), rules_version=pending.version)
        PARAMETERS.put(state, entry=following)
        state.keep()
