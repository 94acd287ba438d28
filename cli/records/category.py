"""Resolves the name of a category. Ids are random, except for that of the emergency summary. So
only somebody who has a key, or who sees that there is only one category, can tell which one is the
general category."""

from typing import Final

from cli.arguments import identifier
from client import endpoints
from client.api import Client
from client.wallets.wallet import Wallet
from ledger.ids import emergency_summary, organization_owner
from node.operator.errors import InvalidArgument

GENERAL: Final = "general"
"""The name of the category that is created when a patient is registered."""
SUMMARY: Final = "emergency-summary"


async def find_category(api: Client, wallet: Wallet, patient: bytes, word: str) -> bytes:
    """The id of the category `word`: general, emergency-summary, or an id.

    The general one is the only one that the patient's hospital has opened beside the summary, or,
    where there are several, the one whose key came first into the patient's own wallet or into that
    of the hospital that registered them.
    """
    if word == SUMMARY:
        return emergency_summary(patient)
    if word != GENERAL:
        return identifier(word, 16, "--category")
    home = (await api.principal(patient)).organization
    found = {
        each.category
        async for each in api.items(endpoints.CATEGORIES, patient)
        if each.author == organization_owner(home)
    } - {emergency_summary(patient)}
    if len(found) == 1:
        return found.pop()
    kept = kept_general(wallet, patient)
    if kept is None or kept not in found:
        raise InvalidArgument(
            "this wallet cannot tell which of the patient's categories is the general one",
            fix="give the category's id (see medlock record list), or no category for all of them",
        )
    return kept


def kept_general(wallet: Wallet, patient: bytes) -> bytes | None:
    """The general category as far as the wallet can tell. A clinician's wallet cannot: it has only
    the keys of the clinician's own records."""
    if wallet.principal != patient and not wallet.organization_keys:
        return None
    summary = emergency_summary(patient)
    return next(
        (
            key.name.category
            for key in wallet.category_keys
            if key.name.owner == patient and key.name.category != summary
        ),
        None,
    )


def category_word(category: bytes, patient: bytes, wallet: Wallet) -> str:
    """The name of a category if it is known, else its id."""
    if category == emergency_summary(patient):
        return SUMMARY
    return GENERAL if category == kept_general(wallet, patient) else category.hex()
