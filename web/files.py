"""The files of the pages, and the policy under which browsers run them. Must not know HTTP."""

import base64
import gzip
from collections.abc import Mapping
from functools import cache, cached_property
from hashlib import sha256
from pathlib import PurePosixPath
from typing import Final

import msgspec

from chain.document import schema
from chain.genesis import Genesis
from ledger.actions import Action
from web.libraries import STATIC, VENDOR, import_map

_MEDIA_TYPES: Final = {
    "": "text/plain; charset=utf-8",  # licences
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".mjs": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".wasm": "application/wasm",
    ".webmanifest": "application/manifest+json",
}


class File:
    """One file. `digest` is the SHA-256 of `content`, in hex."""

    def __init__(self, name: str, content: bytes) -> None:
        self.media_type = _MEDIA_TYPES[PurePosixPath(name).suffix]
        self.content = content
        self.digest = sha256(content).hexdigest()

    @cached_property
    def compressed(self) -> bytes:
        """`content` in gzip format."""
        return gzip.compress(self.content, mtime=0)


@cache
def files() -> Mapping[str, File]:
    """All files by their path below `/app/`; none if the libraries are not installed.

    Some are made here: the schemas by which the pages encode ledger actions and genesis files, and
    `files.json`, the digests of all others.
    """
    if not (STATIC / VENDOR).is_dir():
        return {}
    contents = {
        path.relative_to(STATIC).as_posix(): path.read_bytes()
        for path in sorted(STATIC.rglob("[!.]*"))
        if path.is_file() and path.suffix in _MEDIA_TYPES
    }
    contents["actions.json"] = msgspec.json.encode(schema(Action))
    contents["genesis-schema.json"] = msgspec.json.encode(schema(Genesis))
    found = {name: File(name, content) for name, content in contents.items()}
    digests = msgspec.json.encode({name: file.digest for name, file in found.items()})
    return found | {"files.json": File("files.json", digests)}


@cache
def content_security_policy() -> str:
    """Only the node's own files and API. WebAssembly is for Argon2id and the scanner."""
    digest = base64.b64encode(sha256(import_map().encode()).digest()).decode()
    return (
        f"default-src 'none'; script-src 'self' 'wasm-unsafe-eval' 'sha256-{digest}'; "
        "style-src 'self'; img-src 'self'; connect-src 'self'; manifest-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
