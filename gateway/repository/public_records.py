"""Finds the organizations' records, such as drugs and staff, that a patient's records refer to.

Every member may read those, so no read is logged.
"""

import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from gateway.core.errors import Unreadable
from gateway.fhir.ownership import SHAREABLE_TYPES
from gateway.fhir.search.index import INCLUDED_MAX
from gateway.fhir.supported import DRUG_TYPES
from gateway.records.decrypting import Opened
from gateway.repository.context import Context
from gateway.repository.resources import resource_of
from gateway.repository.searchsets import Included
from ledger import queries
from ledger.ids import owner_of
from ledger.state import StateReader

_RECORD_ID: Final = re.compile(rb"/([0-9a-f]{64})")


def public_ids(state: StateReader, records: Iterable[Opened]) -> set[bytes]:
    """Returns the organizations' record IDs in `records`. Some may not exist. Blocking."""
    named = {
        bytes.fromhex(hex_id.decode())
        for opened in records
        for hex_id in _RECORD_ID.findall(opened.content)
    }
    owners = set(map(owner_of, named))
    organizations = {owner for owner in owners if queries.organization_of_owner(state, owner)}
    return {record for record in named if owner_of(record) in organizations}


async def public_records(
    context: Context, records: Collection[Opened], types: Collection[str]
) -> Included:
    """Reads the organizations' records that `records` refer to, and the ingredients of the drugs
    among them. It returns those of `types` (any, if that is empty) that the token may read."""
    wanted = {kind for kind in SHAREABLE_TYPES if context.caller.may("r", kind)}
    wanted.intersection_update(types or wanted)
    included: list[Opened] = []
    seen: set[bytes] = set()
    kinds = wanted
    while records and kinds:
        named = await context.in_thread(partial(public_ids, context.store.chain.state, records))
        unseen = sorted(named - seen)
        batch = unseen[: INCLUDED_MAX - len(seen)]
        if not unseen:
            break
        seen.update(batch)
        outcomes = await context.store.reader.outcomes(context.requester, batch)
        opened = context.omitted.keep_opened(zip(batch, outcomes, strict=True))
        typed = await context.in_thread(partial(_with_types, opened.values()))
        included += [record for kind, record in typed if kind in kinds]
        if len(batch) < len(unseen):
            return Included(tuple(included), truncated=True)
        records = [record for kind, record in typed if kind in DRUG_TYPES]
        kinds = wanted & DRUG_TYPES
    return Included(tuple(included), truncated=False)


def _with_types(records: Iterable[Opened]) -> list[tuple[str, Opened]]:
    typed = []
    for opened in records:
        with suppress(Unreadable):  # Another member's software may have stored anything.
            typed.append((str(resource_of(opened)["resourceType"]), opened))
    return typed
