"""The web app's files and its Content Security Policy, independent of the HTTP server."""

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
from chain.lineage import Checkpoint
from ledger.actions import Action
from web.libraries import STATIC, VENDOR, import_map

_MEDIA_TYPES: Final = {
    "": "text/plain; charset=utf-8",  # license files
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
    """A static file. `digest` is the SHA-256 hash of `content`, in hex."""

    def __init__(self, name: str, content: bytes) -> None:
        self.media_type = _MEDIA_TYPES[PurePosixPath(name).suffix]
        self.content = content
        self.digest = sha256(content).hexdigest()

    @cached_property
    def compressed(self) -> bytes:
        return gzip.compress(self.content, mtime=0)


@cache
def files() -> Mapping[str, File]:
    """Returns all files by their path below `/app/`, or nothing if the libraries are missing.

    Four files are generated: the schemas that the web app uses to encode ledger actions, genesis
    files and checkpoints, and `files.json`, which lists the digests of all other files.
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
    contents["checkpoint-schema.json"] = msgspec.json.encode(schema(Checkpoint))
    found = {name: File(name, content) for name, content in contents.items()}
    digests = msgspec.json.encode({name: file.digest for name, file in found.items()})
    return found | {"files.json": File("files.json", digests)}


@cache
def content_security_policy() -> str:
    """Returns a policy that allows only this node's files and API.

    WebAssembly is allowed because Argon2id and the barcode scanner need it.
    """
    digest = base64.b64encode(sha256(import_map().encode()).digest()).decode()
    return (
        f"default-src 'none'; script-src 'self' 'wasm-unsafe-eval' 'sha256-{digest}'; "
        "style-src 'self'; img-src 'self'; connect-src 'self'; manifest-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
