"""Owner tags, which tie a chosen ID or an attachment's hash to whoever may introduce it (ADR 0060).

The tag starts 16 bytes before the end of the name. It is a hash of the owner and of the rest of the
name, so the same choice gives each owner a different name.
"""

from hashlib import sha256
from typing import Final

TAG_BYTES: Final = 6
_START: Final = -16


def owned(name: bytes, owner: bytes, tag_bytes: int = TAG_BYTES) -> bytes:
    """Returns `name`, which has at least 16 bytes, with `tag_bytes` of them replaced by the tag of
    `owner`: a principal's ID, an organization's owner ID or a public key."""
    head, tail = name[:_START], name[_START + tag_bytes :]
    return head + sha256(b"medlock owner" + owner + head + tail).digest()[:tag_bytes] + tail


def untagged(name: bytes) -> bytes:
    """Returns the bytes of `name` that are the same for every owner."""
    return name[:_START] + name[_START + TAG_BYTES :]


def attachment_hash(content: bytes, owner: bytes) -> bytes:
    """Returns the hash by which `owner` names an attachment: its SHA-256 with the owner's tag."""
    return owned(sha256(content).digest(), owner)


def is_hash_of(digest: bytes, content: bytes) -> bool:
    """Returns whether the attachment hash `digest` matches `content`, whoever owns it."""
    return untagged(digest) == untagged(sha256(content).digest())
