"""Encrypts the content of a record version into the attachment that every member stores.

Each version has a new data encryption key (DEK), wrapped under the category key. The content is
split into AES-256-GCM chunks with a counter and a last-chunk flag, so that truncated, reordered and
repeated chunks are detected (the STREAM construction: Hoang, Reyhanitabar, Rogaway, Vizár, 2015).
The content ID is the associated data. The plaintext is padded to hide its size. Readers accept any
number of zeros, so `padded_size` can change without changing the format.

    attachment = header ‖ chunk …         header = canonical ContentHeader, of fixed length
    plaintext  = length (8 bytes, big-endian) ‖ content ‖ zeros

AES-GCM does not commit to its key, so an author could craft one ciphertext that decrypts
differently for different readers. Readers therefore verify a key commitment stored on the chain.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from hmac import compare_digest
from typing import Annotated, Final, Literal

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.types import CategoryId, ChainId, PrincipalId, RecordId, Unsigned
from client.crypto.category import CategoryKey
from client.crypto.label import LABEL_BYTES, NO_LABEL
from client.crypto.sealing import Random
from client.errors import Tampered
from client.redacted import Redacted

DEK_BYTES: Final = 32
CHUNK_BYTES: Final = 1 << 16
"""The plaintext bytes per encrypted chunk. The last chunk may be shorter, but not empty."""
PADDED_BYTES_MIN: Final = 2 << 10
POWER_OF_TWO_BYTES_MAX: Final = 64 << 10
CONTENT_BYTES_MAX: Final = 1 << 30

_TAG_BYTES: Final = 16
_NONCE_BYTES: Final = 12
_LENGTH_BYTES: Final = 8
_WRAPPED_BYTES: Final = _NONCE_BYTES + DEK_BYTES + LABEL_BYTES + _TAG_BYTES
_FULL_CHUNK_BYTES: Final = CHUNK_BYTES + _TAG_BYTES


class ContentId(Record, frozen=True):
    """Identifies encrypted content. As associated data, it keeps a ciphertext from being passed off
    as another record or version."""

    chain_id: ChainId
    owner: PrincipalId
    record: RecordId
    version: Unsigned
    category: CategoryId
    epoch: Unsigned
    author: PrincipalId


class ContentHeader(Record, frozen=True):
    """The header of an encrypted record's attachment. `wrapped_key` is a nonce followed by the data
    key and the record label, encrypted with the category key using AES-256-GCM."""

    suite: Literal[1]
    wrapped_key: Annotated[bytes, Meta(min_length=_WRAPPED_BYTES, max_length=_WRAPPED_BYTES)]


class SealedContent(Record, frozen=True):
    """An encrypted attachment and the hashes that represent it on the chain."""

    attachment: bytes
    key_commitment: bytes
    reference: bytes


class DataKey(Redacted, frozen=True):
    """A record version's data key, together with its content ID and record label."""

    content_id: ContentId
    secret: Annotated[bytes, Meta(min_length=DEK_BYTES, max_length=DEK_BYTES)]
    label: Annotated[bytes, Meta(min_length=LABEL_BYTES, max_length=LABEL_BYTES)] = NO_LABEL

    @property
    def commitment(self) -> bytes:
        """The key commitment to store on the chain: a BLAKE2b-256 hash of the record's ID and
        version, keyed with this data key."""
        named = self.content_id.record + self.content_id.version.to_bytes(8, "big")
        return blake2b(named, key=self.secret, digest_size=32).digest()

    @property
    def reference(self) -> bytes:
        """A keyed hash that other ledger entries use to cite this record version. Only those who
        can decrypt the record can tell which one is cited (`ledger.schema.fields.Reference`)."""
        named = self.content_id.record + self.content_id.version.to_bytes(8, "big")
        return blake2b(named, key=self.secret, digest_size=32, person=b"medlock refers").digest()


_HEADER: Final = Codec[ContentHeader](ContentHeader, name="content", bytes_max=256)
CONTENT_ID: Final = Codec[ContentId](ContentId, name="place", bytes_max=512)
HEADER_BYTES: Final = len(_HEADER.encode(ContentHeader(1, bytes(_WRAPPED_BYTES))))


def content_id_of(key: CategoryKey, chain_id: str, record: bytes, version: int) -> ContentId:
    name = key.name
    return ContentId(chain_id, name.owner, record, version, name.category, name.epoch, name.author)


def padded_size(size: int) -> int:
    """Returns the size to which content of `size` bytes is padded to hide its exact length.

    A few bytes can tell a positive result from a negative one, so small content is padded to a
    power of two. Larger content grows by at most 3.2%, using Padmé (Nikitin et al., "Reducing
    Metadata Leakage from Encrypted Files and Communication with PURBs", 2019).
    """
    if size <= POWER_OF_TWO_BYTES_MAX:
        return max(1 << (size - 1).bit_length(), PADDED_BYTES_MIN)
    exponent = size.bit_length() - 1
    mask = (1 << (exponent - exponent.bit_length())) - 1
    return (size + mask) & ~mask


def seal_content(
    content: bytes, content_id: ContentId, key: CategoryKey, random: Random, label: bytes = NO_LABEL
) -> SealedContent:
    """Encrypts `content` as an attachment, with a new data key generated from `random`. The data
    key and the record `label` go into its header, encrypted with the category `key`."""
    data_key = DataKey(content_id, random(DEK_BYTES), label)
    attachment = b"".join(seal_stream((content,), len(content), data_key, key, random))
    return SealedContent(attachment, data_key.commitment, data_key.reference)


def seal_stream(
    parts: Iterable[bytes], size: int, data_key: DataKey, key: CategoryKey, random: Random
) -> Iterator[bytes]:
    """Encrypts `size` bytes of streamed content and yields the attachment, in bounded memory.

    `data_key` encrypts the content, and must be new, or the chunk nonces would repeat. It is itself
    encrypted with the category `key` and a nonce from `random`.
    """
    sealer = ContentSealer(size, data_key, key, random)
    for part in parts:
        yield sealer.update(part)
    yield from sealer.finish()


class ContentSealer:
    """Encrypts content that the caller supplies piece by piece, such as from an async stream."""

    def __init__(self, size: int, data_key: DataKey, key: CategoryKey, random: Random) -> None:
        """Starts encrypting `size` bytes with `data_key`, which must be new, or nonces would
        repeat. The category `key` encrypts the data key, with a nonce from `random`."""
        if size > CONTENT_BYTES_MAX:
            raise InvalidMessage(
                "content.too_large", "content", f"content is limited to {CONTENT_BYTES_MAX} bytes"
            )
        self._size = size
        self._seen = 0
        self._header = _wrap(data_key, key, random)
        self._unsent = self._header
        self._cipher = AESGCM(data_key.secret)
        self._bound = CONTENT_ID.encode(data_key.content_id) + self._header
        self._buffer = bytearray(size.to_bytes(_LENGTH_BYTES, "big"))
        self._counter = 0

    def update(self, part: bytes) -> bytes:
        self._seen += len(part)
        return self._sealed(part)

    def finish(self) -> Iterator[bytes]:
        """Yields the rest of the attachment. Raises `InvalidMessage` if the content did not have
        the size that was passed to the constructor."""
        if self._seen != self._size:
            raise InvalidMessage(
                "content.wrong_size", "content", "the content does not have its declared size"
            )
        zeros = padded_size(_LENGTH_BYTES + self._size) - _LENGTH_BYTES - self._size
        while zeros:
            yield self._sealed(bytes(min(zeros, CHUNK_BYTES)))
            zeros -= min(zeros, CHUNK_BYTES)
        rest = bytes(self._buffer)
        yield self._cipher.encrypt(_nonce(self._counter, last=True), rest, self._bound)

    def _sealed(self, plain: bytes) -> bytes:
        """Buffers `plain` and encrypts the full chunks. The last chunk is left for `finish`."""
        ready, self._unsent = [self._unsent], b""
        self._buffer += plain
        while len(self._buffer) > CHUNK_BYTES:
            chunk = bytes(self._buffer[:CHUNK_BYTES])
            del self._buffer[:CHUNK_BYTES]
            nonce = _nonce(self._counter, last=False)
            ready.append(self._cipher.encrypt(nonce, chunk, self._bound))
            self._counter += 1
        return b"".join(ready)


def sealed_size(size: int) -> int:
    """Returns the attachment size for content of `size` bytes."""
    padded = padded_size(_LENGTH_BYTES + size)
    return HEADER_BYTES + padded + _TAG_BYTES * -(-padded // CHUNK_BYTES)


def open_content(
    attachment: bytes, content_id: ContentId, key: CategoryKey, key_commitment: bytes
) -> bytes:
    """Decrypts a whole attachment with the category `key`. Raises `Tampered` if it was modified or
    does not match `content_id` and `key_commitment`."""
    opener = ContentOpener(content_id, key, key_commitment)
    return opener.update(attachment) + opener.finish()


def reference_of(attachment: bytes, content_id: ContentId, key: CategoryKey) -> bytes:
    """Returns the keyed hash by which ledger entries cite the record version in `attachment`.

    Raises `Tampered` if its header does not match `content_id` and the category `key`.
    """
    if len(attachment) < HEADER_BYTES:
        raise _tampered("content.cut", "the attachment is truncated")
    return _unwrap(attachment[:HEADER_BYTES], content_id, key).reference


class ContentOpener:
    """Decrypts an attachment incrementally, in bounded memory.

    `update` returns authenticated plaintext in order, but truncation is detected only by `finish`.
    Every failure raises `Tampered`.
    """

    def __init__(self, content_id: ContentId, key: CategoryKey, key_commitment: bytes) -> None:
        """Starts decrypting with the category `key`. `key_commitment` must come from the chain."""
        self._content_id = content_id
        self._key = key
        self._commitment = key_commitment
        self._buffer = bytearray()
        self._cipher: AESGCM | None = None
        self._bound = b""
        self._counter = 0
        self._length: int | None = None
        self._plain_bytes = 0

    def update(self, part: bytes) -> bytes:
        self._buffer += part
        if self._cipher is None:
            if len(self._buffer) < HEADER_BYTES:
                return b""
            self._open_header()
        opened = []
        while len(self._buffer) > _FULL_CHUNK_BYTES:
            opened.append(self._open_chunk(_FULL_CHUNK_BYTES, last=False))
        return b"".join(opened)

    def finish(self) -> bytes:
        """Verifies the end of the attachment and returns the remaining plaintext."""
        if self._cipher is None or len(self._buffer) <= _TAG_BYTES:
            raise _tampered("content.cut", "the attachment is truncated")
        rest = self._open_chunk(len(self._buffer), last=True)
        if self._length is None or self._plain_bytes < _LENGTH_BYTES + self._length:
            raise _tampered("content.wrong_padding", "the content does not have its declared size")
        return rest

    def _open_header(self) -> None:
        header = bytes(self._buffer[:HEADER_BYTES])
        del self._buffer[:HEADER_BYTES]
        data_key = _unwrap(header, self._content_id, self._key)
        if not compare_digest(data_key.commitment, self._commitment):
            raise _tampered(
                "content.other_key",
                "the decryption key does not match the key commitment on the chain",
            )
        self._cipher = AESGCM(data_key.secret)
        self._bound = CONTENT_ID.encode(self._content_id) + header

    def _open_chunk(self, size: int, *, last: bool) -> bytes:
        assert self._cipher is not None, "the header must be decrypted before the first chunk"
        chunk = bytes(self._buffer[:size])
        del self._buffer[:size]
        try:
            plain = self._cipher.decrypt(_nonce(self._counter, last=last), chunk, self._bound)
        except InvalidTag, OverflowError:
            raise _tampered(
                "content.tampered", "a chunk was modified, removed, replaced or reordered"
            ) from None
        self._counter += 1
        return self._unpad(plain)

    def _unpad(self, plain: bytes) -> bytes:
        """Strips the length prefix and the zero padding from a decrypted chunk."""
        start = self._plain_bytes
        self._plain_bytes += len(plain)
        if self._length is None:
            if len(plain) < _LENGTH_BYTES:
                raise _tampered("content.wrong_padding", "the content lacks its length prefix")
            self._length = int.from_bytes(plain[:_LENGTH_BYTES], "big")
        first = max(_LENGTH_BYTES - start, 0)
        end = min(max(_LENGTH_BYTES + self._length - start, 0), len(plain))
        if not plain.endswith(bytes(len(plain) - end)):
            raise _tampered("content.wrong_padding", "the padding is not all zeros")
        return plain[first:end]


def _wrap(data_key: DataKey, key: CategoryKey, random: Random) -> bytes:
    assert data_key.content_id.owner == data_key.content_id.record[:16], (
        "a record ID must start with its owner's ID"
    )
    nonce = random(_NONCE_BYTES)
    bound = CONTENT_ID.encode(data_key.content_id)
    wrapped = nonce + AESGCM(key.secret).encrypt(nonce, data_key.secret + data_key.label, bound)
    return _HEADER.encode(ContentHeader(1, wrapped))


def _unwrap(header: bytes, content_id: ContentId, key: CategoryKey) -> DataKey:
    try:
        wrapped = _HEADER.decode(header).wrapped_key
        plain = AESGCM(key.secret).decrypt(
            wrapped[:_NONCE_BYTES], wrapped[_NONCE_BYTES:], CONTENT_ID.encode(content_id)
        )
    except InvalidMessage as error:
        raise _tampered(error.code, error.cause) from None
    except InvalidTag:
        raise _tampered(
            "content.wrong_place",
            "the content was encrypted with another category key or for another record",
        ) from None
    return DataKey(content_id, plain[:DEK_BYTES], plain[DEK_BYTES:])


def _nonce(counter: int, *, last: bool) -> bytes:
    """Returns the nonce for chunk number `counter`, with a flag for the `last` chunk. Predictable
    nonces are safe because each key encrypts only one attachment."""
    return bytes(7) + counter.to_bytes(4, "big") + bytes((last,))


def _tampered(code: str, cause: str) -> Tampered:
    return Tampered(code, cause, "download the record again from another node")
