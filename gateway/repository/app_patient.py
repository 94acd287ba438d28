"""Finds the ID by which a patient's app knows its patient."""

import logging
from typing import Final

from chain.errors import MedlockError
from gateway.records.permissions import Requester
from gateway.repository.caller import Caller
from gateway.repository.context import Context
from gateway.repository.resolving import patient_record
from gateway.repository.store import ResourceStore
from ledger.access.decision import APP_PURPOSE
from ledger.ids import grantee_of, owner_of

_LOG: Final = logging.getLogger("medlock.gateway")


async def patient_id(store: ResourceStore, consent: bytes, *, may_open: bool) -> bytes:
    """Returns the ID of a Patient that the app with `consent` may read, or else the pseudonym.

    A record's type is encrypted. If the index has no such Patient and `may_open` is true, the
    patient's records are therefore opened and logged, as by the app's first search.
    """
    requester, owner = Requester(grantee_of(consent), APP_PURPOSE, consent), owner_of(consent)
    context = Context(store, Caller(requester, is_service=False))

    def indexed() -> tuple[bytes, ...]:
        with store.record_index.view(requester) as view:
            return view.everything(owner, None, ("Patient",))

    try:
        if records := await context.in_search_thread(indexed):
            return records[0]
        if may_open:
            return await patient_record(context, owner)
    except MedlockError as error:
        # The app's code or refresh token is spent, so an error would end its connection.
        _LOG.info("an app gets a pseudonym instead of its Patient's ID: %s", error.code)
    return owner
