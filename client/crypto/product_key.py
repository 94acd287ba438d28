"""Product keys, which hide serial numbers from organizations that need not identify the packs.

The manufacturer creates the key once and seals it to its partners, who all derive the same keyed
hashes from the printed serial numbers (`supply.epcis.facts.hidden_serial`). The sealed keys are
attachments, so only their hashes are on the chain.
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
    matching_seals,
    seal_to_each,
)
from client.crypto.sealing import PrivateKey, open_sealed
from client.errors import NotARecipient, Tampered
from client.models.supply import ProductDetails
from ledger.schema.supply_fields import Gtin

KEY_BYTES: Final = 32


class _SealContext(Record, frozen=True):
    """The HPKE context, which ties a sealed product key to one chain, product and recipient."""

    purpose: str
    chain_id: ChainId
    gtin: Gtin
    recipient: PrincipalId


_CONTEXT: Final = Codec[_SealContext](_SealContext, name="product_seal_context", bytes_max=512)


def seal_product_key(
    secret: bytes, gtin: str, chain_id: str, recipients: Sequence[Recipient]
) -> SealedAttachment:
    """Returns the attachment that seals `secret`, the key of the product `gtin`, to `recipients`.

    Raises `InvalidMessage` if a recipient is repeated or none has a usable key.
    """
    assert len(secret) == KEY_BYTES, "a product key must be 32 bytes long"
    if not 1 <= len(recipients) <= RECIPIENTS_MAX:
        raise InvalidMessage("seals.count", "recipients", f"expected 1 to {RECIPIENTS_MAX} readers")
    ordered = sorted(recipients, key=lambda recipient: recipient.id)
    seals, left_out = seal_to_each(
        secret, ordered, lambda recipient: _info(chain_id, gtin, recipient)
    )
    return SealedAttachment(SEALS.encode(check_seals(Seals(seals))), left_out)


def open_product_key(
    attachment: bytes, gtin: str, chain_id: str, keyring: Sequence[tuple[bytes, PrivateKey]]
) -> bytes:
    """Decrypts the key of the product `gtin` using `keyring`, a list of (recipient ID, key).

    Raises `NotARecipient` if the key is sealed to none of them, `Tampered` if decryption fails, or
    `InvalidMessage` if the attachment is malformed.
    """
    ours = matching_seals(check_seals(SEALS.decode(attachment)).seals, keyring)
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
        "the sealed key was modified, is for another product or network, or was sealed to a key "
        "that this wallet lacks",
        "download the product key from another node, or ask the manufacturer to share it again",
    )


def sealed_to(details: ProductDetails, organization: str | None) -> bytes | None:
    """Returns the hash of the attachment that seals a product's key to `organization`.

    `details` describes the product. Returns None if its serial numbers are not hidden. Raises
    `NotARecipient` if the key has not been shared with the organization.
    """
    product = details.product
    if product.seals is None or product.manufacturer == organization:
        return product.seals
    for share in details.shares:
        if share.organization == organization:
            return share.sealed
    raise not_shared(details.id, product.manufacturer)


def not_shared(gtin: str, manufacturer: str | None = None) -> NotARecipient:
    """Returns the error for a missing product key. Its fix is to ask `manufacturer`."""
    return NotARecipient(
        "product.key_not_shared",
        f"the serial numbers of product {gtin} are hidden, and its key is not sealed to this "
        "wallet",
        f"ask {manufacturer or 'the manufacturer'} to run medlock supply product share {gtin} "
        "MEMBER; if your organization already has the key, use its service wallet",
    )


def _info(chain_id: str, gtin: str, recipient: bytes) -> bytes:
    return _CONTEXT.encode(_SealContext("medlock product key", chain_id, gtin, recipient))
