"""Converts between the names and IDs of a patient's record categories.

The IDs of the built-in categories, `emergency-summary` and `restricted`, are computed from the
pseudonym. All other IDs are random, including that of a patient's general category. The patient's
ledger entry names that category.
"""

import re
from typing import Final

from client import endpoints
from client.api import Client
from client.errors import UsageError
from client.wallets.wallet import Wallet
from ledger.ids import derived_categories, organization_owner

GENERAL: Final = "general"
"""The name of the category that is created when a patient is registered."""


async def find_category(api: Client, wallet: Wallet, patient: bytes, name: str) -> bytes:
    """Returns the ID of a patient's category, given its name or hex ID.

    The name `general` means the patient's general category, which their hospital created. If the
    hospital created several, the one whose key was added to the wallet first is used.
    """
    named = derived_categories(patient)
    if name in named:
        return named[name]
    if name != GENERAL:
        return _category_id(name)
    home = (await api.principal(patient)).organization
    found = {
        listed.category
        async for listed in api.items(endpoints.CATEGORIES, patient)
        if listed.author == organization_owner(home)
    } - set(named.values())
    if len(found) == 1:
        return found.pop()
    kept = _general_in_wallet(wallet, patient)
    if kept is None or kept not in found:
        raise UsageError(
            "category.ambiguous",
            "this wallet cannot determine which of the patient's categories is the general one",
            fix=(
                "pass the category's ID (see medlock record list), or omit it to mean all "
                "categories"
            ),
        )
    return kept


def category_tag(name: str) -> str:
    """Returns the code for the FHIR tag that tells the gateway to store a resource in the category
    `name`."""
    return name if name in {GENERAL, *derived_categories(bytes(16))} else _category_id(name).hex()


def _category_id(name: str) -> bytes:
    if not re.fullmatch(r"[0-9a-fA-F]{32}", name):
        raise UsageError(
            "category.malformed",
            "invalid category: expected a name or 32 hex digits",
            "use general, emergency-summary, restricted, or a category ID",
        )
    return bytes.fromhex(name)


def _general_in_wallet(wallet: Wallet, patient: bytes) -> bytes | None:
    """Returns the ID of the patient's general category, judging by the category keys in `wallet`.
    Returns None if it has no such key, as is the case for a staff member's personal wallet."""
    if wallet.principal != patient and not wallet.organization_keys:
        return None
    named = derived_categories(patient).values()
    return next(
        (
            key.name.category
            for key in wallet.category_keys
            if key.name.owner == patient and key.name.category not in named
        ),
        None,
    )


def category_label(category: bytes, patient: bytes, general: bytes | None) -> str:
    """Returns a category's name, or else its hex ID. `general` is the patient's general one."""
    for name, derived in derived_categories(patient).items():
        if derived == category:
            return name
    return GENERAL if category == general else category.hex()
