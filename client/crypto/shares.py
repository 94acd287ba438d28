"""Splits a category key into two shares, each of which alone is only random bytes (ADR 0067).

A share has the name and size of its key, so it is represented and sealed as a `CategoryKey`.
"""

import hmac
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, NamedTuple

from msgspec import msgpack

from chain.errors import InvalidMessage
from client.crypto.category import (
    KEY_BYTES,
    SEALS,
    CategoryKey,
    CategoryName,
    Recipient,
    Seals,
    open_category_key,
    seal_category_key,
)
from client.crypto.sealing import PrivateKey, Random
from client.errors import NotARecipient, Tampered
from ledger.ids import organization_owner
from ledger.schema.custodians import Coverage, Share, covers
from ledger.schema.identity import OrganizationEntry

WRONG_SHARE: Final = "key.wrong_share"


class Custodians(NamedTuple):
    """An organization's two key custodians, in the order in which it named them."""

    members: tuple[OrganizationEntry, ...]
    coverage: Coverage

    def covers(self, name: CategoryName) -> bool:
        """Returns whether the custodians get shares of the category key `name`."""
        return name.owner != name.author and covers(self.coverage, name.owner, name.category)


def split(
    key: CategoryKey, chain_id: str, custodians: Custodians, random: Random
) -> tuple[bytes, tuple[Share, ...]]:
    """Splits `key` afresh. Returns the attachment with both sealed shares, and their ledger
    entries. Raises `InvalidMessage` if a custodian's public key is unusable."""
    # A retried request can repeat `random`, which must repeat no share for another key or holder.
    holders = [(custodian.id, custodian.encryption_key.hash) for custodian in custodians.members]
    context = msgpack.encode(("medlock first share", chain_id, key.name.parts, key.secret, holders))
    first = CategoryKey(key.name, hmac.digest(random(KEY_BYTES), context, "sha256"))
    seals, shares = [], []
    for member, share in zip(custodians.members, (first, combine(key, first)), strict=True):
        recipient = Recipient(organization_owner(member.id), member.encryption_key)
        seals.append(SEALS.decode(seal_category_key(share, chain_id, (recipient,)).raw).seals[0])
        shares.append(Share(member.id, member.encryption_key.hash, commitment_of(share)))
    seals.sort(key=lambda seal: seal.recipient)
    return SEALS.encode(Seals(tuple(seals))), tuple(shares)


def combine(first: CategoryKey, second: CategoryKey) -> CategoryKey:
    """Returns the category key that two shares make up."""
    secret = bytes(a ^ b for a, b in zip(first.secret, second.secret, strict=True))
    return CategoryKey(first.name, secret)


def commitment_of(share: CategoryKey) -> bytes:
    return sha256(b"medlock key share" + share.secret).digest()


def open_share(
    seals: bytes,
    name: CategoryName,
    chain_id: str,
    keyring: Sequence[tuple[bytes, PrivateKey]],
    commitment: bytes,
    sender: str,
) -> CategoryKey:
    """Decrypts the share of the key `name` that the member `sender` put in the attachment `seals`.
    Raises `Tampered` unless `keyring` opens a share that has this `commitment`. Its code is
    `WRONG_SHARE` only if a key that is missing from `keyring` cannot be the cause."""
    try:
        share = open_category_key(seals, name, chain_id, keyring)
    except InvalidMessage:
        raise wrong_share(sender) from None
    except (NotARecipient, Tampered) as error:
        cause = f"the wallet may lack the key to which {sender} sealed its key share"
        fix = f"restore the wallet with all its keys; if none is missing, report this to {sender}"
        raise Tampered(error.code, cause, fix) from None
    if commitment_of(share) != commitment:
        raise wrong_share(sender)
    return share


def wrong_share(sender: str) -> Tampered:
    return Tampered(
        WRONG_SHARE,
        f"{sender} sent a wrong key share",
        f"report this to {sender}, and read again when the node of the record's author is running",
    )
