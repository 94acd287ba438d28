"""Builds attachments that no honest client would write."""

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from client.crypto.category import CategoryKey
from client.crypto.content import (
    CHUNK_BYTES,
    CONTENT_ID,
    HEADER_BYTES,
    ContentId,
    DataKey,
    open_content,
    seal_stream,
)
from client.crypto.sealing import Random

CHUNK_ON_DISK = CHUNK_BYTES + 16


def chunks(attachment: bytes) -> list[bytes]:
    body = attachment[HEADER_BYTES:]
    return [body[i : i + CHUNK_ON_DISK] for i in range(0, len(body), CHUNK_ON_DISK)]


class DishonestAuthor:
    """A dishonest author who encrypts malformed plaintext with the correct keys."""

    def __init__(self, content_id: ContentId, key: CategoryKey, rng: Random) -> None:
        self.content_id, self.key = content_id, key
        self.data_key = DataKey(content_id, rng(32))
        self.header = next(seal_stream((), 0, self.data_key, key, rng))

    def seals(self, plain: bytes, *, last: bool = True) -> bytes:
        bound = CONTENT_ID.encode(self.content_id) + self.header
        nonce = bytes(11) + bytes((last,))
        return self.header + AESGCM(self.data_key.secret).encrypt(nonce, plain, bound)

    def opens(self, plain: bytes, *, last: bool = True) -> bytes:
        return open_content(
            self.seals(plain, last=last), self.content_id, self.key, self.data_key.commitment
        )
