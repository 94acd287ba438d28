"""Reads the goods that a FHIR request names, however invalid it is, so that recalls can point to
the writes that were rejected."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import unquote

from chain.errors import MedlockError
from client.bundle import objects_at
from client.fhir_json import Value, check_values
from gateway.fhir.goods import as_used
from gateway.fhir.identity import to_record
from gateway.fhir.names import Resource
from gateway.fhir.patches import patch_in
from gateway.fhir.references import REFERENCE_LENGTH_MAX, references
from gateway.fhir.search.extract import recall_terms_of
from gateway.fhir.supported import SUPPORTED, USING_TYPES
from gateway.index.cleared_recalls import MATCH_ANY
from gateway.index.rejected_messages import Note, identifier_term, record_term
from gateway.repository.context import Context

_TERMS_MAX: Final = 10_000
"""Limits the work and the chain's space for one request. With more, it matches any recall."""
_GOODS_URL: Final = re.compile(r"\b(Device|Medication|Substance)(?:/([-.\w]+)|\?(.+))", re.ASCII)
_PATCH_SYNTAX: Final = frozenset({"op", "path", "from", "name", "resourceType", "valueCode"})


class _Write(NamedTuple):
    """One resource or patch in a request. `digest` is the hash of all that succeeds or fails with
    it: its entry in a batch, or else the whole request."""

    method: str
    url: str
    content: Value
    digest: bytes

    @property
    def type(self) -> str:
        stated = self.content.get("resourceType") if isinstance(self.content, dict) else None
        is_known = self.method != "PATCH" and str(stated) in SUPPORTED
        return str(stated) if is_known else re.split("[/?]", self.url, maxsplit=1)[0]


def notes_of(
    context: Context, method: str, url: str, body: bytes, is_wanted: Callable[[int], bool]
) -> dict[bytes, Note]:
    """Returns what recalls need of the writes in a request, by a hash that their repeats share.

    `url` is relative to the FHIR base, and `is_wanted` selects a Bundle's entries by position.
    Types that the caller may not write are skipped, as is a body that is not JSON. Blocking.
    """
    caller, notes, count = context.caller, dict[bytes, Note](), 0
    keyed = context.store.rejected.hash_of
    with suppress(RecursionError):  # No resource is nested that deeply.
        for position, write in enumerate(_writes(method, url, body)):
            kind = write.type
            may_write = kind in SUPPORTED and any(caller.may(it, kind) for it in "cu")
            if not (is_wanted(position) and may_write and (terms := _terms(context, write))):
                continue
            note, digest = Note(caller.requester.principal.hex(), kind, set()), write.digest
            if (count := count + len(terms)) > _TERMS_MAX:
                return {keyed(_digest(url, body)): note._replace(terms=set(MATCH_ANY))}
            if write.method == "PUT" and "?" not in write.url:
                # An id identifies the write even after a correction, or in another Bundle.
                digest = _digest(write.url, sorted(terms))
            notes.setdefault(keyed(digest), note).terms.update(terms)
    return notes


def _writes(method: str, url: str, body: bytes) -> Iterator[_Write]:
    content, whole = _salvaged(body), _digest(url, body)
    if url or not isinstance(content, dict) or "entry" not in content:
        yield _Write(method, url, content, whole)
        return
    for _, entry in objects_at(content, ("entry",)):
        request = next((it for _, it in objects_at(entry, ("request",))), {})
        digest = _digest(entry) if content.get("type") == "batch" else whole
        target = str(request.get("url")).strip("/")
        yield _Write(str(request.get("method")), target, entry.get("resource"), digest)


def _salvaged(body: bytes) -> Value:
    """Parses JSON as leniently as possible. Numbers become text, because many lots are numeric."""
    try:
        check_values(body)
        text = body.decode(json.detect_encoding(body), "replace")
        value: Value = json.loads(
            text, strict=False, parse_int=str, parse_float=str, object_pairs_hook=_with_joined_texts
        )
    except (MedlockError, ValueError):
        return None
    return value


def _with_joined_texts(pairs: list[tuple[str, Value]]) -> Resource:
    """Builds an object, in which commas separate the texts of a list or a repeated name."""
    texts: dict[str, list[str]] = {}
    for name, value in pairs:
        for each in value if isinstance(value, list) else (value,):
            if isinstance(each, str):
                texts.setdefault(name, []).append(each)
    return dict(pairs) | {name: ",".join(each) for name, each in texts.items()}


def _terms(context: Context, write: _Write) -> set[tuple[str, str]]:
    resource = write.content if isinstance(write.content, dict) else {}
    is_use = write.type in USING_TYPES
    urls = [text for _, text in references(resource)] if is_use else []
    if write.method == "PATCH" and is_use:
        # Without the stored resource, any value in a patch may be a lot, barcode or reference.
        patch = write.content
        with suppress(MedlockError, ValueError):
            patch = patch_in(resource)
        values = sorted(set(_values_in(patch)))
        resource, urls = {"extension": [as_used(("", it, "")) for it in values]}, values
        urls.append(write.url)
    terms = recall_terms_of(write.type, resource)
    for found in filter(None, (_GOODS_URL.search(it[:REFERENCE_LENGTH_MAX]) for it in urls)):
        if len(terms) > _TERMS_MAX:
            break
        kind, fhir_id, query = found.groups()
        if fhir_id:
            terms.add(
                record_term(to_record(fhir_id) or context.store.names.suffix((kind, fhir_id)))
            )
        else:
            for value in (re.split("[=|]", unquote(it))[-1] for it in query.split("&")):
                terms |= {identifier_term(value), *recall_terms_of(kind, {"lotNumber": value})}
    return terms


def _values_in(patch: Value) -> Iterator[str]:
    if isinstance(patch, dict):
        yield from _values_in([it for name, it in patch.items() if name not in _PATCH_SYNTAX])
    elif isinstance(patch, list):
        yield from (it for each in patch for it in _values_in(each))
    elif isinstance(patch, str):
        yield patch


def _digest(*parts: object) -> bytes:
    return sha256(ascii(parts).encode()).digest()
