"""Adds a consent to a transaction, with the keys that a standing consent shares."""

from client import endpoints
from client.api import Client
from client.builder import Provision, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.errors import ApiError, UsageError
from client.reading import RecordReader
from client.writing import organization_recipient
from ledger.access.decision import covers_category
from ledger.ids import organization_owner
from ledger.schema.fields import STANDING_KEYS_MAX


async def add_grant(
    api: Client,
    builder: TransactionBuilder,
    patient: bytes,
    grantee: bytes,
    provision: Provision,
    *,
    standing: bool,
) -> bytes:
    """Adds a consent with the terms in `provision` to the transaction in `builder`, and returns its
    ID. If `standing` is true, also gives the grantee the current keys of the covered categories."""
    if not standing:
        return builder.grant_consent(patient, grantee, provision)
    if provision.effect == "deny":
        raise UsageError(
            "consent.standing",
            "a standing consent grants keys, so it cannot be used to deny access",
            fix="omit the standing option",
        )
    reader = await _organization(api, grantee)
    opener = RecordReader(api, builder.sender, builder.network.chain_id)
    keys = await _standing_keys(api, opener, patient, provision, reader.id)
    return builder.grant_consent(patient, grantee, provision, keys, reader)


async def _organization(api: Client, grantee: bytes) -> Recipient:
    for member in await api.members():
        if organization_owner(member.id) == grantee:
            return organization_recipient(member)
    raise UsageError(
        "consent.standing",
        "a standing consent works only for organizations, not for a clinician",
        fix="grant the consent to the clinician's organization",
    )


async def _standing_keys(
    api: Client, opener: RecordReader, patient: bytes, provision: Provision, reader: bytes
) -> tuple[CategoryKey, ...]:
    """Returns the current keys of the patient's categories that a consent's terms (`provision`)
    cover. Omits erased keys, and those that `reader`, the grantee organization, already has."""
    given = {
        (grant.category, grant.author, grant.epoch)
        async for grant in api.items(endpoints.KEY_GRANTS, patient)
        if grant.reader == reader and grant.entry.sealed is not None
    }
    keys = []
    async for listed in api.items(endpoints.CATEGORIES, patient):
        scope = (listed.category, listed.author, listed.entry.epoch)
        wanted = covers_category(provision.effect, provision.categories, patient, listed.category)
        if wanted and listed.author != reader and scope not in given:
            name = CategoryName(patient, *scope)
            try:
                # The wallet may still have a key that was erased, which only its seals reveal.
                await api.attachment(listed.entry.seals, of=name)
                keys.append(await opener.category_key(name))
            except ApiError as error:
                if error.code != "attachment.erased":
                    raise
    if len(keys) > STANDING_KEYS_MAX:
        raise UsageError(
            "consent.standing",
            f"{len(keys)} keys are too many for one grant; the maximum is {STANDING_KEYS_MAX}",
            fix="limit the grant to fewer categories",
        )
    return tuple(keys)
