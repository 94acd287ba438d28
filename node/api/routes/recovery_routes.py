"""The route by which a patient sees that their hospital wants to replace their keys, or has
replaced their id."""

from typing import Final

from aiohttp import web

from chain.codec import Record
from chain.types import MemberId, Milliseconds
from ledger.authority import PRIVACY_OFFICER_KINDS, treats_patients
from ledger.identity import key_changes, recoveries
from ledger.identity.persons import links_of
from ledger.schema.recovery import RECOVERY, RecoveryEntry
from ledger.state import decoded
from node.api.auth.access import Scope, scoped
from node.api.auth.visibility import check_owner
from node.api.server.calls import Call
from node.api.server.paging import read_state
from node.api.server.parameters import identifier
from node.api.server.routing import Route, responds_with
from storage.protocols import StateSnapshot


class MergedDocument(Record, frozen=True):
    """`organization` has replaced the patient's id by another, to whose keys new records are
    sealed."""

    organization: MemberId
    merged_ms: Milliseconds


class RecoveryDocument(Record, frozen=True):
    """The patient's latest recovery, and when they last got a new encryption key in any way; null
    for never. `merged` is null while their id is in use."""

    recovery: RecoveryEntry | None
    keys_changed_ms: Milliseconds | None
    merged: MergedDocument | None


async def recovery(call: Call) -> web.Response:
    """Also for guardians, whatever their powers, and for those who may overrule an objection."""
    owner: bytes = call.arguments["owner"]
    caller = call.authenticated

    def read(state: StateSnapshot) -> tuple[RecoveryDocument, bool]:
        view, at_ms = decoded(state), call.api.next_block_ms(state.header)
        entry = RECOVERY.get(view, owner)
        is_concerned = recoveries.may_object(view, owner, caller.principal, at_ms) or (
            entry is not None
            and entry.status == "objected"
            and caller.kind in PRIVACY_OFFICER_KINDS
            and treats_patients(view, caller.member)
        )
        merges = (
            MergedDocument(link.organization, link.linked_ms)
            for link in links_of(view, owner)
            if link.kind == "replaced-by"
        )
        changed_ms = key_changes.changed_ms(view, owner) or None
        return RecoveryDocument(entry, changed_ms, next(merges, None)), is_concerned

    found, is_concerned = await read_state(call, read)
    if not is_concerned:
        await check_owner(call, owner, "consent")
    return call.reply(found)


RECOVERY_ROUTES: Final = (
    Route(
        "GET",
        "/v1/patients/{owner}/recovery",
        "getRecovery",
        "Whether new keys are waiting to replace a patient's, and until when they can object",
        recovery,
        scoped(Scope.LEDGER_READ, Scope.RECORDS_READ),
        responds_with(RecoveryDocument),
        (identifier("owner", 16, "the patient's pseudonym"),),
        problems=(404,),
    ),
)
