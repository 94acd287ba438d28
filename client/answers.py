"""Answers an access request as a patient or proxy, by the same rules as `patient/answer.js`.

The ledger's `access.decide` only records the answer. So that a "no" or a narrower "yes" takes
effect, the same transaction revokes what the asker was permitted for the requested purposes.
"""

from dataclasses import replace
from typing import NamedTuple

from client import endpoints
from client.api import Client, now_ms
from client.builder import Provision, TransactionBuilder
from client.consents import add_grant
from client.models.patients import LinkedId, ListedConsent
from ledger.identity.proxies import is_active
from ledger.ids import grantee_of, organization_owner, owner_of
from ledger.schema.consent import AccessDecide, ConsentRevoke, RequestEntry
from ledger.schema.fields import Purpose


class Answer(NamedTuple):
    """The ID of the consent that an answer grants, if any, and of those that it revokes."""

    consent: bytes | None
    revoked: list[bytes]


async def consenting_id(api: Client, signer: bytes, patient: bytes) -> bytes:
    """Returns the ID under which `signer` signs a consent that is to cover `patient`."""
    governors = (await api.get(endpoints.PRINCIPAL, patient)).governors
    if signer in governors:
        return signer
    at_ms = max(now_ms(), await api.time_ms())
    appointing = {
        appointed.patient
        async for appointed in api.items(endpoints.APPOINTMENTS, signer)
        if is_active(appointed.appointment, at_ms)
        and "consent" in appointed.appointment.permissions
    }
    return next((governor for governor in governors if governor in appointing), patient)


async def add_answer(  # noqa: PLR0913 - the options are keywords
    api: Client,
    builder: TransactionBuilder,
    request: bytes,
    entry: RequestEntry,
    terms: Provision,
    *,
    patient: bytes,
    clinician: bytes | None = None,
    standing: bool = False,
) -> Answer:
    """Adds the answer to a request, whose ledger entry is `entry`, to `builder`.

    `patient` is the `consenting_id`. A permission has the requested purposes, categories and end,
    unless `terms` has others. It is for the asking organization, or only for its `clinician`.
    """
    links = (await api.get(endpoints.IDENTITY, patient)).linked
    revoked = await _revoke_held(api, builder, patient, links, entry)
    consent = None
    if terms.effect == "permit":
        own = {
            pair.linked: pair.own
            for link in links
            if link.id == owner_of(request)
            for pair in link.categories
        }
        requested = tuple(own.get(category, category) for category in entry.categories)
        provision = replace(
            terms,
            purposes=terms.purposes or entry.purposes,
            categories=terms.categories or requested,
            valid_until_ms=terms.valid_until_ms or entry.valid_until_ms,
        )
        grantee = clinician or organization_owner(entry.organization)
        consent = await add_grant(api, builder, patient, grantee, provision, standing=standing)
    builder.add(AccessDecide(request, terms.effect, consent))
    return Answer(consent, revoked)


async def _revoke_held(
    api: Client,
    builder: TransactionBuilder,
    patient: bytes,
    links: tuple[LinkedId, ...],
    request: RequestEntry,
) -> list[bytes]:
    """Revokes the asker's permissions for the requested purposes, and returns their IDs. Their
    other purposes are permitted again. Passes each one that may remain to `api.report`."""
    revoked = []
    for held in await _held(api, patient, request):
        revoked.append(held.id)
        builder.add(ConsentRevoke(held.id))
        if purposes := _other_purposes(held, request):
            builder.grant_consent(patient, grantee_of(held.id), _limited(held, purposes))
    for link in links:
        if link.status != "governed":
            api.report(f"A permission may remain under the linked ID {link.id.hex()}.")
            continue
        for held in await _held(api, link.id, request):
            # It would cover more records if `patient` gave it again for its other purposes.
            if link.may_revoke and not _other_purposes(held, request):
                revoked.append(held.id)
                builder.add(ConsentRevoke(held.id))
            else:
                api.report(f"The permission {held.id.hex()} of a linked ID stays in force.")
    return revoked


async def _held(api: Client, patient: bytes, request: RequestEntry) -> list[ListedConsent]:
    """Returns the permissions that the asking member and its staff have for a requested purpose."""
    return [
        listed
        async for listed in api.items(endpoints.CONSENTS, patient)
        if listed.entry.effect == "permit"
        and listed.status in {"active", "scheduled"}
        and listed.grantee.organization == request.organization
        and not listed.grantee.is_app
        and not set(request.purposes).isdisjoint(listed.entry.covered_purposes)
    ]


def _other_purposes(held: ListedConsent, request: RequestEntry) -> tuple[Purpose, ...]:
    """Returns the purposes that a permission keeps. One that names none is kept for treatment only,
    because its other purposes would make a no to treatment an empty gesture."""
    given = held.entry.purposes or ("TREAT",)
    return tuple(purpose for purpose in given if purpose not in request.purposes)


def _limited(held: ListedConsent, purposes: tuple[Purpose, ...]) -> Provision:
    """Returns the terms of a permission, with `purposes` in place of its own."""
    entry = held.entry
    start_ms = entry.valid_from_ms if held.status == "scheduled" else None
    return Provision(
        "permit", purposes, entry.categories, entry.data_period, start_ms, entry.valid_until_ms
    )
