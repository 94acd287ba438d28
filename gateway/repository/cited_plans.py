"""Keeps a patient's response to a CarePlan valid when only the plan's metadata changes."""

from dataclasses import replace

from chain.exact_json import parse
from gateway.fhir.careplans import without_ledger_extensions
from gateway.repository.attempt import Attempt, Change
from gateway.repository.resources import still_cited
from gateway.repository.unchanged import compared_by_size


async def keep_citations(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes`, in which such an update has the hash of the version that the patient
    responded to. Reading the stored plan is authorized and logged."""
    adjusted = list(changes)
    for index, change in enumerate(changes):
        if change.may_be_cited:
            adjusted[index] = await _with_citation(attempt, change)
    return adjusted


async def _with_citation(attempt: Attempt, change: Change) -> Change:
    context = attempt.context
    (stored,) = await context.store.reader.open(context.requester, [change.record])
    if stored.content == change.content and not change.moves:
        return change

    def cited() -> Change:
        content = still_cited(context.store, stored, change.content)
        kept = parse(content, bytes_max=len(content))
        assert isinstance(kept, dict), "a CarePlan must be an object"
        cited = replace(change, content=content, described=without_ledger_extensions(kept))
        return compared_by_size(attempt, cited, stored.entry)

    return await context.in_thread(cited)
