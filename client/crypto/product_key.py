"""The key for a product's hidden serial numbers, sealed to the organizations that may identify its
packs.

The manufacturer creates it once; with it, each organization computes the same tags from the serial
numbers on its packs (`client.epcis.facts.hidden_serial`). The chain has only the hash of each
attachment.
"""

from collections.abc import Sequence
from typing import Final

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.types import ChainId, PrincipalId
from client.crypto.category import (
    RECIPIENTS_MAX,
    SEALS,
    Recipient,
    SealedAttachment,
    Seals,
    check_seals,
    seal_to_each,
)
from client.crypto.sealing import PrivateKey, open_sealed
from client.errors import NotARecipient, Tampered
from client.models.supply import ProductDetails
from ledger.schema.supply_fields import Gtin

KEY_BYTES: Final = 32


class _SealContext(Record, frozen=True):
    """HPKE's `info`: a seal is only valid for this product, recipient and chain."""

    purpose: str
    chain_id: ChainId
    gtin: Gtin
    recipient: PrincipalId


_CONTEXT: Final = Codec[_SealContext](_SealContext, name="product_seal_context", bytes_max=512)


def seal_product_key(
    secret: bytes, gtin: str, chain_id: str, recipients: Sequence[Recipient]
) -> SealedAttachment:
    """The attachment that seals `secret`, the key of the product `gtin`, to `recipients`.

    Raises `InvalidMessage` for repeated recipients, and if nobody has a usable key.
    """
    assert len(secret) == KEY_BYTES, "created by us, or opened by `open_product_key`"
    if not 1 <= len(recipients) <= RECIPIENTS_MAX:
        raise InvalidMessage("seals.count", "recipients", f"between 1 and {RECIPIENTS_MAX}")
    ordered = sorted(recipients, key=lambda each: each.id)
    seals, left_out = seal_to_each(
        secret, ordered, lambda recipient: _info(chain_id, gtin, recipient)
    )
    return SealedAttachment(SEALS.encode(check_seals(Seals(seals))), left_out)


def open_product_key(
    attachment: bytes, gtin: str, chain_id: str, keyring: Sequence[tuple[bytes, PrivateKey]]
) -> bytes:
    """The key of the product `gtin`, opened with the first matching key of `keyring` (recipient id,
    key).

    Raises `NotARecipient` if it is sealed to others, `Tampered` if our seal does not open,
    `InvalidMessage` if it is not such an attachment.
    """
    seals = check_seals(SEALS.decode(attachment)).seals
    ours = [
        (sealed, key)
        for recipient, key in keyring
        for sealed in seals
        if (sealed.recipient, sealed.suite) == (recipient, key.suite)
    ]
    if not ours:
        raise not_shared(gtin)
    for sealed, key in ours:
        try:
            secret = open_sealed(sealed.sealed, key, _info(chain_id, gtin, sealed.recipient))
        except Tampered:
            continue
        if len(secret) == KEY_BYTES:
            return secret
    raise Tampered(
        "sealing.does_not_open",
        "the sealed key was changed, moved, or sealed to a key that is no longer ours",
        "fetch it again from another node, or have the manufacturer share it again",
    )


def sealed_to(details: ProductDetails, organization: str | None) -> bytes | None:
    """Returns the hash of the attachment that contains the product's key for `organization`, or
    None if its serial numbers are not hidden. Raises `NotARecipient` if the key was not shared."""
    product = details.product
    if product.seals is None or product.manufacturer == organization:
        return product.seals
    for share in details.shares:
        if share.organization == organization:
            return share.sealed
    raise not_shared(details.id, product.manufacturer)


def not_shared(gtin: str, manufacturer: str = "the manufacturer") -> NotARecipient:
    """The error for an organization that does not have the key of the product `gtin`."""
    return NotARecipient(
        "product.key_not_shared",
        f"the serial numbers of product {gtin} are hidden, and its key is not sealed to us",
        f"ask {manufacturer} for it: medlock supply product share {gtin} MEMBER; where your"
        " organization has it, its service's wallet opens it",
    )


def _info(chain_id: str, gtin: str, recipient: bytes) -> bytes:
    return _CONTEXT.encode(_SealContext("medlock product key", chain_id, gtin, recipient))
