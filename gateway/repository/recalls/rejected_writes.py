"""Reads the goods that a FHIR request names, however invalid it is, so that recalls can point to
the writes that were rejected."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import unquote

from chain.errors import MedlockError
from client.bundle import objects_at
from client.fhir_json import Value, check_values
from gateway.fhir.bundles import ENTRIES_MAX
from gateway.fhir.goods import as_used, contains_use
from gateway.fhir.identity import to_record
from gateway.fhir.names import Resource
from gateway.fhir.patches import patch_in
from gateway.fhir.references import REFERENCE_LENGTH_MAX
from gateway.fhir.search.extract import VALUES_MAX, recall_terms_of
from gateway.fhir.search.parameters import MATCH_ANY
from gateway.fhir.supported import DRUG_TYPES, GOODS_TYPES, SUPPORTED, USING_TYPES
from gateway.index.rejected_messages import Note, identifier_term, record_term
from gateway.repository.context import Context

_TERMS_MAX: Final = 10_000
_PARTS_MAX: Final = 100_000
"""These limit the chain's space and the work for one request. With more, it matches any recall."""
_GOODS_URL: Final = re.compile(r"\b(Device|Medication|Substance)(?:/([-.\w]+)|\?(.+))", re.ASCII)
_PATCH_SYNTAX: Final = frozenset({"op", "path", "from", "name", "resourceType", "valueCode"})


class _Write(NamedTuple):
    """A resource or patch that may name goods. `url` includes any condition. `digest` is the hash
    of all that succeeds or fails with it: its entry in a batch, or else the whole request."""

    method: str
    url: str
    full_url: str
    type: str
    resource: Resource
    digest: bytes


def notes_of(
    context: Context, method: str, url: str, body: bytes, is_wanted: Callable[[int], bool]
) -> dict[bytes, Note]:
    """Returns what recalls need of the writes in a request, by a hash that their repeats share.

    `url` is relative to the FHIR base, and `is_wanted` selects a Bundle's entries by position. The
    result is empty if the body is not JSON, or the caller may write none of its types. Blocking.
    """
    caller, keyed = context.caller, context.store.rejected.hash_of
    sender, whole = caller.requester.principal.hex(), _digest(url, body)
    writes, notes, parts, count = dict[int, _Write](), dict[bytes, Note](), 0, 0

    def overflow() -> dict[bytes, Note]:
        # The entries of a batch that succeed must not take those that failed off the list.
        others = [it for it in range(ENTRIES_MAX) if not is_wanted(it)]
        return {keyed(_digest(whole, others)): Note(sender, min(kinds), set(MATCH_ANY))}

    with suppress(RecursionError):  # No resource is nested that deeply.
        for position, write in _writes(method, url, _salvaged(body), whole):
            writes[position] = write
            if (parts := parts + _parts([write.url, write.resource])) > _PARTS_MAX:
                break
        kinds = {each.type for each in writes.values()}
        if not any(caller.may(it, kind) for kind in kinds for it in "cu"):
            return {}
        if parts > _PARTS_MAX:
            return overflow()
        goods = {it.full_url: it for it in writes.values() if it.type in {"Device", *DRUG_TYPES}}
        # The entry that a dose refers to may be stored without the dose.
        linked = cache(lambda name: _terms(context, goods[name], goods[name].url))
        for write in (writes[it] for it in writes if is_wanted(it)):
            terms = _terms(context, write).union(*map(linked, goods.keys() & _references(write)))
            if (count := count + len(terms)) > _TERMS_MAX:
                return overflow()
            if terms:
                note = Note(sender, write.type, set())
                notes.setdefault(keyed(_identity(write, terms)), note).terms.update(terms)
    return notes


def _identity(write: _Write, terms: set[tuple[str, str]]) -> bytes:
    if write.method != "PUT" or "?" in write.url:
        return write.digest
    # An id identifies the write even after a correction, unless it was used for two patients.
    patient = _members([write.resource.get(it) for it in ("subject", "patient")])
    names = sorted(it for name, it in patient if name != "display" and isinstance(it, str))
    return _digest(write.url, names, sorted(terms))


def _writes(method: str, url: str, content: Value, whole: bytes) -> Iterator[tuple[int, _Write]]:
    """Yields the writes that may name goods, each with its position in the request."""
    if url or not isinstance(content, dict) or "entry" not in content:
        content = {"entry": {"request": {"method": method, "url": url}, "resource": content}}
    for position, (_, entry) in enumerate(objects_at(content, ("entry",))):
        request = next((it for _, it in objects_at(entry, ("request",))), {})
        method, url = str(request.get("method")), str(request.get("url")).strip("/")
        url += f"?{request['ifNoneExist']}" if "ifNoneExist" in request else ""
        kind, resource = re.split("[/?]", url, maxsplit=1)[0], entry.get("resource")
        if method == "PATCH" and kind in USING_TYPES:
            resource = _as_resource(resource, url)
        if not isinstance(resource, dict):
            continue
        if method != "PATCH" and (stated := str(resource.get("resourceType"))) in SUPPORTED:
            kind = stated
        if kind in SUPPORTED and (kind in GOODS_TYPES or "contained" in resource):
            digest = _digest(entry) if content.get("type") == "batch" else whole
            yield position, _Write(method, url, str(entry.get("fullUrl")), kind, resource, digest)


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
            elif each:  # A stray text must not replace a list of objects.
                texts.pop(name, None)
                break
    return dict(pairs) | {name: ",".join(each) for name, each in texts.items()}


def _as_resource(patch: Value, url: str) -> Resource:
    """Returns a resource in which each value of `patch` is a lot, a barcode and a reference. Only
    the stored resource could tell which it is."""
    with suppress(MedlockError, ValueError):
        patch = patch_in(patch) if isinstance(patch, dict) else patch
    texts = {(name, it) for name, it in _members(patch) if isinstance(it, str)}
    values = sorted({it for name, it in texts if name not in _PATCH_SYNTAX})[: 2 * VALUES_MAX]
    has_serial = any("serialNumber" in it for pair in texts for it in pair)
    return {
        "extension": [as_used(each) for it in values for each in ((it, "", ""), ("", it, ""))],
        "device": [{"reference": it, "identifier": {"value": it}} for it in values],
        "parent": {"reference": url},
        "serialNumber": "unknown" if has_serial else "",
    }


def _references(write: _Write) -> set[str]:
    is_use = write.type in USING_TYPES or contains_use(write.resource)
    members = _members(write.resource) if is_use else ()
    return {it for name, it in members if name == "reference" and isinstance(it, str)}


def _terms(context: Context, write: _Write, *urls: str) -> set[tuple[str, str]]:
    """Returns the terms of the goods that `write` states, and that it or the `urls` refer to."""
    terms = recall_terms_of(write.type, write.resource)
    texts = (it[:REFERENCE_LENGTH_MAX] for it in (*urls, *_references(write)))
    for found in filter(None, map(_GOODS_URL.search, texts)):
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


def _parts(value: Value) -> int:
    """Counts the objects and the parts of texts, each of which may have to be read as goods."""
    return sum(
        sum(map(it.count, ",;&~\n")) if isinstance(it, str) else isinstance(it, dict)
        for name, it in _members(value)
        if name not in {"div", "data"} or not isinstance(it, str)
    )


def _members(value: Value) -> Iterator[tuple[str, Value]]:
    """Yields every value in `value` with its name. The cost does not depend on names or depth."""
    pending = [("", value)]
    while pending:
        name, value = pending.pop()
        yield name, value
        if isinstance(value, dict):
            pending += value.items()
        elif isinstance(value, list):
            pending += ((name, it) for it in value)


def _digest(*parts: object) -> bytes:
    return sha256(ascii(parts).encode()).digest()
