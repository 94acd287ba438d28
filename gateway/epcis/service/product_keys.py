"""Decrypts the organization's copies of product keys, which hide serial numbers on the chain.

Keys are cached only in memory. All methods block.
"""

import logging
from collections import OrderedDict
from collections.abc import Collection
from threading import Lock
from typing import Final

from chain.errors import InvalidMessage
from client.crypto.product_key import open_product_key
from client.errors import NotARecipient, Tampered
from gateway.core.chain import Chain
from ledger.schema.goods import PRODUCT, PRODUCT_SHARE
from ledger.state import decoded
from node.backend import Busy
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing
from supply.epcis.events import Event
from supply.epcis.facts import serials_named

_LOG: Final = logging.getLogger("medlock.gateway")
KEYS_MAX: Final = 65_536
"""Size of the least-recently-used cache of the keys that hide products' serial numbers."""


class ProductKeys:
    """The gateway's thread-safe cache of the keys that hide products' serial numbers."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._known: OrderedDict[tuple[str, bytes], bytes] = OrderedDict()
        self._lock = Lock()

    def hidden_in(self, event: Event) -> dict[str, bytes | None]:
        """Maps each GTIN in `event` whose serial numbers are hashed on the chain to its hashing
        key, or to None if this organization lacks the key. Raises `Busy` if this node has yet to
        download one of the keys."""
        return self._hidden(serials_named(event))

    def readable(self, event: Event) -> dict[str, bytes | None]:
        """Maps each GTIN in `event` whose serial numbers are hashed on the chain to its hashing
        key, or to None if this organization lacks the key or this node has yet to download it.
        Never raises `Busy`."""
        found: dict[str, bytes | None] = {}
        for gtin in serials_named(event):
            try:
                found |= self._hidden((gtin,))
            except Busy:
                found[gtin] = None
        return found

    def key(self, gtin: str) -> bytes | None:
        """Returns the key with which the serial numbers of `gtin` are hashed on the chain, or None
        if there is none or this organization lacks it. Raises `Busy` if this node has yet to
        download the key."""
        return self._hidden((gtin,)).get(gtin)

    def _hidden(self, gtins: Collection[str]) -> dict[str, bytes | None]:
        state = decoded(self._chain.state)
        found: dict[str, bytes | None] = {}
        for gtin in gtins:
            product = PRODUCT.get(state, gtin)
            if product is None or product.seals is None:
                continue
            digest: bytes | None = product.seals
            if product.manufacturer != self._chain.member:
                share = PRODUCT_SHARE.get(state, gtin, self._chain.owner)
                digest = None if share is None else share.sealed
            found[gtin] = None if digest is None else self._opened(gtin, digest)
        return found

    def _opened(self, gtin: str, digest: bytes) -> bytes | None:
        with self._lock:
            secret = self._known.get((gtin, digest))
            if secret is not None:
                self._known.move_to_end((gtin, digest))
                return secret
        secret = self._open(gtin, digest)
        if secret is not None:
            with self._lock:
                self._known[gtin, digest] = secret
                if len(self._known) > KEYS_MAX:
                    self._known.popitem(last=False)
        return secret

    def _open(self, gtin: str, digest: bytes) -> bytes | None:
        try:
            attachment = self._chain.sealed_key(digest)
        except AttachmentMissing:
            raise Busy(
                "product.key_missing", "this node has not yet downloaded the key of a product"
            ) from None
        except AttachmentErased, AttachmentDamaged:
            return None
        try:
            chain_id = self._chain.network.chain_id
            return open_product_key(attachment, gtin, chain_id, self._chain.wallet.keyring())
        except (NotARecipient, Tampered, InvalidMessage) as error:
            _LOG.warning("cannot decrypt a product key: %s", error.code)
            return None
