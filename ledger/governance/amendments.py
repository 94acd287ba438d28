"""Rules for changes of the parameters, and for the activation of a version of the rules (invariant
15 of docs/ledger.md). Must not know how votes are counted, nor which versions this release has."""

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
    """The parameters after `subject`, whose names are those of `PARAMETER_RANGES`."""
    return replace(present, **{each.name: each.value for each in subject.values})


def check_change(request: Request, subject: ParametersChange, field: str) -> None:
    """Refuses parameters with which no network could start. Another proposal may have changed the
    others meanwhile, so each vote checks this again."""
    for index, each in enumerate(subject.values):
        if each.name not in PARAMETER_RANGES:
            raise Rejected("parameters.not_changeable", f"{field}.values[{index}].name")
    present = parameters_in(request.state)
    proposed = changed(present, subject)
    if proposed == present:
        raise Rejected("proposal.no_change", field)
    try:
        check_parameters(proposed)
    except InvalidMessage as refusal:
        name = refusal.field.removeprefix("parameters.")
        raise Rejected("parameters.out_of_range", f"{field}.values.{name}") from None


def change(request: Request, subject: ParametersChange) -> None:
    """Sets the parameters of the next block."""
    state = request.state
    proposed = changed(parameters_in(state), subject)
    highest = Parameters(*map(max, astuple(highest_parameters_in(state)), astuple(proposed)))
    HIGHEST_PARAMETERS.put(state, entry=highest)
    PARAMETERS.put(state, entry=proposed)


def check_activation(request: Request, subject: RulesActivate, field: str) -> None:
    """Refuses any version but the next one, and that one if its activation is decided."""
    active = parameters_in(request.state).rules_version
    pending = pending_activation(request.state)
    if subject.version <= (active if pending is None else pending.version):
        raise Rejected("proposal.no_change", field)
    if subject.version != active + 1:
        raise Rejected("rules.not_next", f"{field}.version")


def schedule(request: Request, subject: RulesActivate) -> None:
    """Records from which height on the version applies."""
    height = request.block.height + subject.after_blocks
    entry = ActivationEntry(subject.version, subject.release, height)
    ACTIVATION.put(request.state, entry=entry)


def end_block(state: Overlay, block: BlockContext) -> None:
    """Names the new version in the parameters if the next block is its first one."""
    pending = pending_activation(state)
    if pending is not None and pending.height == block.height + 1:
        following = replace(parameters_in(state), rules_version=pending.version)
        PARAMETERS.put(state, entry=following)
        state.keep()
