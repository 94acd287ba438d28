"""Keeps what is known of a nameless Patient when a write names them."""

from dataclasses import replace
from functools import partial

from chain.exact_json import canonical
from gateway.records.decrypting import Opened
from gateway.repository.attempt import Attempt, Change
from gateway.repository.context import Context
from gateway.repository.patient_entries import completed


async def keep_known_elements(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes` with the stored elements that each naming of a Patient lacks. Reading the
    stored Patient is logged."""
    adjusted = list(changes)
    for index, change in enumerate(changes):
        if change.step.action == "update" and attempt.patients.is_naming(change.step.entry):
            adjusted[index] = await _with_known_elements(attempt.context, change)
    return adjusted


async def _with_known_elements(context: Context, change: Change) -> Change:
    step = change.step
    (stored,) = await context.read_stored([(change.record, change.version - 1)])
    if not isinstance(stored, Opened):
        raise stored
    whole, shown = await context.in_thread(partial(completed, step, stored))
    if context.caller.may("r", "Patient"):
        step = replace(step, resource=shown)
    return replace(change, step=step, content=canonical(whole), described=whole)
