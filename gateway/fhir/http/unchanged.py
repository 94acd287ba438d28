"""Finds the updates that change nothing, so that sending a resource again makes no version.

Whoever learns that their content equals the current one has read it. So the comparison is a read,
decided and logged, and a caller who may not read the resource always gets a new version.
"""

from collections.abc import Mapping

from client.crypto.content import sealed_size
from gateway.fhir.http.context import RequestContext
from gateway.records.contents import Contents
from gateway.records.reading import Opened
from ledger import queries
from ledger.schema.record import RecordEntry


async def unchanged(
    context: RequestContext, updates: Mapping[bytes, tuple[str, bytes]]
) -> dict[bytes, RecordEntry]:
    """Returns the current entry of each record whose content already equals its update.

    `updates` maps records to (type, content). Learning that content is unchanged amounts to reading
    it, so the read is checked and logged, and a caller who may not read always gets a new version.
    """
    backend = context.call.backend
    contents = Contents(backend.attachments, context.gateway.submitter.network.chain_id)

    def of_equal_size() -> list[bytes]:
        with backend.store.snapshot() as state:
            return [
                record
                for record, (resource_type, content) in updates.items()
                if context.may("r", resource_type)
                and (entry := queries.record(state, record)) is not None
                and contents.size(entry) == sealed_size(len(content))
            ]

    candidates = await context.in_thread(of_equal_size) if updates else []
    if not candidates:
        return {}
    return {
        each.record: each.entry
        for each in await context.gateway.reader.outcomes(context.requester, candidates)
        if isinstance(each, Opened) and each.content == updates[each.record][1]
    }
