"""The web app's files and its Content Security Policy, independent of the HTTP server."""

import base64
import gzip
from collections.abc import Mapping, Sequence
from functools import cache
from hashlib import sha256
from html import escape
from pathlib import PurePosixPath
from typing import Final

import msgspec

from chain.document import schema
from chain.genesis import Genesis
from chain.history import HistoryProof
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
        self.compressed: bytes | None = None

    def compress(self) -> bytes:
        self.compressed = gzip.compress(self.content, mtime=0)
        return self.compressed


@cache
def files() -> Mapping[str, File]:
    """Returns the web app's files by their path below `/app/`. The result is empty if its
    JavaScript libraries are not installed.

    Five files are generated: the schemas that the web app uses to encode ledger actions, genesis
    files, checkpoints and history proofs, and `files.json`, which lists all other files' digests.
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
    contents["history-schema.json"] = msgspec.json.encode(schema(HistoryProof))
    return {name: File(name, content) for name, content in _with_digests(contents).items()}


def static_site(genesis_hash: bytes, nodes: Sequence[str]) -> dict[str, bytes]:
    """Returns the web app's files for hosting on a separate web server. That copy works only with
    the network `genesis_hash` and the API URLs in `nodes`."""
    contents = {name: file.content for name, file in files().items() if name != "files.json"}
    policy = content_security_policy(*(f"{node}/" for node in nodes)).rpartition(";")[0]
    head = f"""<meta http-equiv="Content-Security-Policy" content="{escape(policy)}" />
    <meta id="site" data-genesis="{genesis_hash.hex()}" data-nodes="{escape(" ".join(nodes))}" />
    <title>"""
    contents["index.html"] = contents["index.html"].replace(b"<title>", head.encode())
    return _with_digests(contents)


def _with_digests(contents: dict[str, bytes]) -> dict[str, bytes]:
    digests = {name: sha256(content).hexdigest() for name, content in contents.items()}
    return contents | {"files.json": msgspec.json.encode(digests)}


@cache
def content_security_policy(*nodes: str) -> str:
    """Returns a policy that allows only the web app's own origin and the API URLs in `*nodes`.

    WebAssembly is allowed because Argon2id and the barcode scanner need it. `frame-ancestors` comes
    last so that it is easy to cut off when the policy goes in a meta element, which cannot set it.
    """
    digest = base64.b64encode(sha256(import_map().encode()).digest()).decode()
    return (
        f"default-src 'none'; script-src 'self' 'wasm-unsafe-eval' 'sha256-{digest}'; "
        f"style-src 'self'; img-src 'self'; connect-src 'self' {' '.join(nodes)}; "
        "manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
