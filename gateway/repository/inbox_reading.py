"""Opens an entry of the inbox for a clinician, as a logged read of the patients whom it names."""

from collections.abc import Sequence
from dataclasses import replace

from chain.errors import Rejected
from client.builder import AccessClaim
from client.bundle import objects_at
from client.inbox import Details
from gateway.fhir.names import Resource
from gateway.repository.context import Context
from gateway.repository.resources import resource_of
from ledger import queries
from ledger.identity.links import person_of
from ledger.ids import emergency_summary


async def log_opening(context: Context, patients: Sequence[bytes]) -> None:
    """Commits an access to each patient's records. Raises `Denied` or `Erased` unless the caller
    may read all that this organization writes about them, since an entry has no category."""
    store, requester = context.store, context.requester

    def claims() -> list[AccessClaim]:
        found = []
        with store.reader.decider.permissions_for(requester) as permissions:
            for patient in patients:
                for pseudonym in person_of(permissions.state, patient).merged(patient):
                    permissions.check_all_own(pseudonym)
                principal = queries.principal(permissions.state, patient)
                assert principal is not None, "an entry's patient must be registered"
                category = principal.general or emergency_summary(patient)
                claim = AccessClaim(patient, requester.principal, requester.purpose, "author")
                found.append(replace(claim, category=category, author=store.chain.owner))
        return found

    for outcome in await store.reader.access_logger.log(await context.in_thread(claims)):
        if isinstance(outcome, Rejected):
            raise outcome


async def registered_details(context: Context, patient: bytes) -> Details:
    """Reads the details in this organization's Patient for `patient`. Raises `ReadError`."""
    stored = await context.in_thread(lambda: context.store.persons.patients_of(patient))
    if not stored:
        return Details()
    (opened,) = await context.store.reader.open(context.requester, [stored[0][0]])
    return await context.in_thread(lambda: _details(resource_of(opened)))


def _details(patient: Resource) -> Details:
    identifiers = [identifier for _, identifier in objects_at(patient, ("identifier",))]
    names = [name for _, name in objects_at(patient, ("name",))]
    name = min(names, key=lambda name: name.get("use") in ("old", "maiden"), default={})
    given = name.get("given")
    return Details(
        tuple(str(identifier["value"]) for identifier in identifiers if "value" in identifier),
        str(name.get("family", name.get("text", ""))),
        " ".join(map(str, given)) if isinstance(given, list) else "",
        str(patient.get("birthDate", "")),
        str(patient.get("gender", "")),
    )
