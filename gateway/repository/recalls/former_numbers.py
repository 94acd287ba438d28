"""Finds the patients to whom recalled goods were dispensed under a number that they no longer use.

Staff match patient tags against a list of current patients, which lacks those numbers.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence

from client.supply.dispensing import patients_of, tag_keys
from gateway.fhir.search.parameters import FORMER_NUMBER
from gateway.index.record_index import RecordIndex
from gateway.repository.context import Context
from ledger.identity.links import replaced_ids
from ledger.ids import owner_of
from ledger.state import StateReader
from supply.view.answers.dispensings import uses_by
from supply.view.answers.progress import Progress
from supply.view.answers.recalls import Use

TagsOf = Callable[[list[int]], Awaitable[Mapping[int, tuple[bytes, str]]]]
"""Returns the patient tag and the ID of each readable event, by its number."""


async def former_doses(context: Context, progress: Progress, tags_of: TagsOf) -> dict[bytes, Use]:
    """Maps Patient records to their latest such dispensing. Does not check permissions. It reads
    all of the recall's doses and all merges."""
    chain = context.store.chain

    def read() -> Mapping[str, set[bytes]]:
        with chain.snapshot() as state:
            return _holders(context.store.record_index, state)

    given = {use.event.event: use for use in uses_by(progress, chain.member, are_exports=False)}
    if not given or not (holders := await context.in_search_thread(read)):
        return {}
    keys, tags = tag_keys(chain.wallet), await tags_of(list(given))
    found = await context.in_thread(lambda: patients_of(keys, tags, list(holders)))
    return {record: given[number] for number in sorted(found) for record in holders[found[number]]}


def may_see_doses(context: Context, ids: Sequence[bytes], patients: Sequence[bytes]) -> bool:
    """Returns whether the caller may learn of the dispensings to the person with the merged `ids`
    and the Patient records `patients`. That takes access to their medication records. Blocking."""
    with context.store.reader.decider.permissions_for(context.requester) as permissions:
        return (
            context.caller.may("rs", "MedicationDispense")
            and all(map(permissions.covers_usual_categories, ids))
            and all(map(context.may_read, patients))
        )


def _holders(index: RecordIndex, state: StateReader) -> Mapping[str, set[bytes]]:
    """Returns the Patient records that have each former number or ID."""
    found = defaultdict[str, set[bytes]](set)
    for record, entry in index.with_goods([(FORMER_NUMBER, "true")]):
        for number, _ in entry.tokens.get(FORMER_NUMBER, ()):
            found[number.strip()].add(record)
    patients = index.own_of_type(list(replaced_ids(state)), "Patient")
    for record, entry in index.entries(patients).items():
        for _, number in (*entry.tokens.get("identifier", ()), ("", owner_of(record).hex())):
            found[number.strip()].add(record)
    return found
