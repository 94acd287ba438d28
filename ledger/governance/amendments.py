"""Rules for changing parameters and activating rules versions (invariant 15 of
docs/internals/ledger.md).

This module must not import `ledger.governance.proposals`, which imports it. Nor may it read which
rules versions the software supports, because that differs between nodes.

A change must never leave the consortium unable to vote. The lowest values in
`chain.genesis.PARAMETER_RANGES` therefore leave room for the largest proposal and vote. A proposal
names only the values that it changes, so two open proposals do not undo each other. The state
records each parameter's highest value, so that lowering one neither allows replays nor keeps new
nodes from fetching old attachments.
"""

from msgspec.structs import astuple, replace

from chain.errors import InvalidMessage, Rejected
from chain.genesis import PARAMETER_RANGES, TESTNET_PARAMETERS, Parameters, check_parameters
from ledger.additions import added_after
from ledger.queries import highest_parameters_in, parameters_in, pending_activation
from ledger.request import BlockContext, Request
from ledger.schema.consortium import (
    ACTIVATION,
    ACTIVATION_MS_MAX,
    HIGHEST_PARAMETERS,
    ActivationEntry,
    ParametersChange,
    RulesActivate,
    RulesCancel,
)
from ledger.schema.identity import PARAMETERS
from ledger.state import Overlay
from ledger.switch import record_switch


def changed(present: Parameters, subject: ParametersChange) -> Parameters:
    """Returns the network parameters `present` with the changes that `subject` proposes."""
    return replace(present, **{parameter.name: parameter.value for parameter in subject.values})


def check_change(request: Request, subject: ParametersChange, field: str) -> None:
    """Rejects parameters that would be invalid in a genesis file. Each vote repeats this check,
    because another proposal may have changed related parameters in the meantime."""
    hidden = added_after(request.parameters.rules_version)
    for index, parameter in enumerate(subject.values):
        if parameter.name not in PARAMETER_RANGES or (Parameters, parameter.name) in hidden:
            raise Rejected("parameters.not_changeable", f"{field}.values[{index}].name")
        if parameter.value == TESTNET_PARAMETERS.get(parameter.name):
            raise Rejected("parameters.out_of_range", f"{field}.values.{parameter.name}")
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
    highest = Parameters(
        *map(max, astuple(highest_parameters_in(state)), astuple(proposed), strict=False)
    )
    HIGHEST_PARAMETERS.put(state, entry=highest)
    PARAMETERS.put(state, entry=proposed)


def check_activation(request: Request, subject: RulesActivate, field: str) -> None:
    """Rejects a proposal to activate a rules version that is not the next one, or at a time that is
    past or too far ahead. Each vote repeats this check, so none counts after that time."""
    active, now_ms = parameters_in(request.state).rules_version, request.block.timestamp_ms
    if subject.version <= active:
        raise Rejected("proposal.no_change", field)
    if subject.version != active + 1:
        raise Rejected("rules.not_next", f"{field}.version")
    if subject.at_ms is not None and subject.at_ms <= now_ms:
        raise Rejected("rules.time_passed", f"{field}.at_ms")
    if subject.at_ms is not None and subject.at_ms > now_ms + ACTIVATION_MS_MAX:
        raise Rejected("rules.time_too_far", f"{field}.at_ms")


def check_cancellation(request: Request, subject: RulesCancel, field: str) -> None:
    """Rejects the cancellation of a rules version whose activation is not scheduled."""
    pending = pending_activation(request.state)
    if pending is None or pending.version != subject.version:
        raise Rejected("rules.not_scheduled", f"{field}.version")


def schedule(request: Request, subject: RulesActivate) -> None:
    """Records the activation time of an approved rules version."""
    # A time rather than a height: one member can produce any number of blocks in a few seconds.
    at_ms = max(request.block.timestamp_ms + subject.after_ms, subject.at_ms or 0)
    entry = ActivationEntry(subject.version, subject.release, at_ms, None)
    ACTIVATION.put(request.state, entry=entry)


def end_block(state: Overlay, block: BlockContext) -> None:
    """Activates the approved rules version for the next block once its time has come."""
    record_switch(state)
    pending = pending_activation(state)
    if pending is not None and pending.at_ms <= block.timestamp_ms:
        following = replace(parameters_in(state), rules_version=pending.version)
        PARAMETERS.put(state, entry=following)
        ACTIVATION.put(state, entry=replace(pending, height=block.height + 1))
        state.keep()
