"""Selects the writes of a FHIR request that the inbox keeps if they fail: those that name goods."""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import unquote

from chain.charsets import UTF_8, decode
from chain.errors import InvalidMessage
from chain.exact_json import Value, compact, parse
from client.bundle import objects_at
from client.labels import is_labeled
from gateway.fhir.bundles import ENTRIES_MAX
from gateway.fhir.demographics import format_number
from gateway.fhir.goods import contains_use
from gateway.fhir.identity import to_record
from gateway.fhir.names import CATEGORY, Resource
from gateway.fhir.outcome import Issue
from gateway.fhir.search.extract import recall_terms_of
from gateway.fhir.supported import DRUG_TYPES, SUPPORTED, USING_TYPES
from gateway.index.inbox import Content, Rejection
from gateway.index.inbox_names import goods_id
from gateway.repository.context import Context

_ID: Final = r"\\?/([-.A-Za-z0-9]{1,64})"
_GOODS_REFERENCE: Final = re.compile(rf"\b(Device|Medication|Substance){_ID}")
_PATIENT_REFERENCE: Final = re.compile(rf"\b(Patient){_ID}")
_NUMBER_QUERY: Final = re.compile(r'identifier=([^|&"]{1,512})\|([^&"]{1,512})')
_MENTION_OF_GOODS: Final = re.compile(
    r'lotNumber|serialNumber|udiCarrier|\b(?:Device|Medication|Substance)\\?[/?][^"]{0,512}'
)
"""Finds references, and goods that the index would not read, as in an element of the wrong type."""
_REFERENCES_MAX: Final = 2_000
"""Limits the work for one entry. With more patients, drugs or devices, it keeps no content."""
_LINKED_BYTES_MAX: Final = 64 << 10
"""How much of a Bundle is copied into the entry of each write that refers to it. With more, the
entry keeps no content."""


class Sent(NamedTuple):
    """A request as it arrived. `url` is relative to the FHIR base, and includes any condition."""

    method: str
    url: str
    body: bytes
    charset: str


class _Write:
    """An entry of a Bundle, or a whole request in that form. `data` is what was sent of it."""

    def __init__(self, entry: Resource, data: bytes) -> None:
        request = next((found for _, found in objects_at(entry, ("request",))), {})
        self.entry, self.data = entry, data
        self.method, self.url = str(request.get("method")), str(request.get("url")).strip("/")
        self.resource = next((found for _, found in objects_at(entry, ("resource",))), {})
        self.type = re.split("[/?]", self.url, maxsplit=1)[0]
        if self.method != "PATCH" and str(self.resource.get("resourceType")) in SUPPORTED:
            self.type = str(self.resource["resourceType"])
        self.is_unread = "resource" in entry and entry["resource"] is None
        # Ids and element names are ASCII, so a wrong character set does not hide them.
        self.text = f"{self.url} {data.decode('ascii', 'replace')}"

    @cached_property
    def is_use(self) -> bool:
        """Whether a reference to a drug or device may mean that it was used."""
        return self.type in USING_TYPES or self.is_unread or contains_use(self.resource)

    @cached_property
    def terms(self) -> set[tuple[str, str]]:
        """The terms by which recalls would find the resource if it were stored."""
        return recall_terms_of(self.type, self.resource)

    @cached_property
    def goods(self) -> bytes | None:
        """A hash of what the write says about goods, or None if it names none."""
        found: set[object] = {*self.terms}
        if self.method == "PATCH" and self.type in USING_TYPES:
            found.add(self.url)  # Only the stored resource could tell what a value means.
        elif self.is_use:
            stated = self.text if self.is_unread else compact(self.resource).decode()
            found.update(_MENTION_OF_GOODS.findall(stated))
        return _digest(sorted(map(ascii, found))) if found else None


class UnstoredWrites:
    """The writes in one request that name goods. All methods block."""

    def __init__(self, context: Context, sent: Sent) -> None:
        self._context, self._inbox, self._sent = context, context.store.inbox, sent
        content: Value = None
        with suppress(InvalidMessage):  # The request is then one write, which is read as text.
            content = parse(decode(sent.body, sent.charset).encode())
        request: Resource = {"method": sent.method, "url": sent.url}
        self._whole = _Write({"request": request, "resource": content}, sent.body)
        self._writes = [self._whole]
        if not sent.url and "entry" in self._whole.resource:
            entries = [entry for _, entry in objects_at(self._whole.resource, ("entry",))]
            if len(entries) <= ENTRIES_MAX:
                self._writes = [_Write(entry, compact(entry)) for entry in entries]
            else:
                self._whole.is_unread = True
        linkable = [write for write in self._writes if "fullUrl" in write.entry]
        self._by_url = {str(write.entry["fullUrl"]): write for write in linkable}
        self._digest = _digest(sent.url, sha256(sent.body).digest())

    def ids(self, is_wanted: Callable[[int], bool]) -> set[bytes]:
        """Returns the IDs that the entries would have for the writes at the wanted positions."""
        return {self._inbox.id_of(digest) for _, digest, _ in self._selected(is_wanted)}

    def rejections(self, error_at: Callable[[int], Issue | None]) -> dict[bytes, Rejection]:
        """Returns the entries for the writes whose position has an error, by ID."""
        found = {}
        for position, digest, parts in self._selected(lambda at: error_at(at) is not None):
            entry, error = self._inbox.id_of(digest), error_at(position)
            if error is not None and entry not in found:
                found[entry] = self._rejection(parts, error, is_whole=digest == self._digest)
        return found

    def _selected(
        self, is_wanted: Callable[[int], bool]
    ) -> Iterator[tuple[int, bytes, list[_Write]]]:
        """Yields a write's position, a hash that its repeats share, and the write followed by the
        other entries that it refers to."""
        for position, write in enumerate(self._writes):
            if not is_wanted(position) or not self._is_permitted(write):
                continue
            references = {str(found.get("reference")) for found in _objects(write.resource)}
            linked = [self._by_url[url] for url in sorted(references & self._by_url.keys())]
            links_goods = any(part.type in {"Device", *DRUG_TYPES} for part in linked)
            if write.goods or (write.is_use and links_goods):
                yield position, self._identity(write, linked), [write, *linked]

    def _is_permitted(self, write: _Write) -> bool:
        """Returns whether the caller may write this type. Nobody else may fill the inbox."""
        # Without a type, the request is a Bundle that could not be read.
        types = SUPPORTED.keys() & {write.type} if write.type else USING_TYPES
        may = self._context.caller.may
        return any(may("c", kind) or may("u", kind) for kind in types)

    def _identity(self, write: _Write, linked: list[_Write]) -> bytes:
        if write.method == "PUT" and "?" not in write.url and write.resource:
            # An id identifies the write after a correction, unless it was used for two patients.
            patient = compact([write.resource.get("subject"), write.resource.get("patient")])
            return _digest(write.url, patient, [part.goods for part in (write, *linked)])
        if write is not self._whole and self._whole.resource.get("type") == "batch":
            return _digest(write.data)
        return self._digest

    def _rejection(self, parts: list[_Write], error: Issue, *, is_whole: bool) -> Rejection:
        write = parts[0]
        sender, label = self._context.requester.principal.hex(), write.type or "Bundle"
        rejection = Rejection("fhir", sender, label, error.reason, None)
        if is_whole or write is self._whole:
            parts, source, charset = self._writes, [self._whole], self._sent.charset
        elif sum(len(part.data) for part in parts[1:]) <= _LINKED_BYTES_MAX:
            source, charset = parts, UTF_8
        else:
            return rejection
        names = set[str]().union(*map(self._patient_names, source))
        references = {found for part in source for found in _GOODS_REFERENCE.findall(part.text)}
        if len(names) + len(references) > _REFERENCES_MAX:
            return rejection
        suffix = self._context.store.names.suffix
        goods = {goods_id(to_record(found[1]) or suffix(found)) for found in references}
        # A barcode or a patch can be in Base64, in which a search of the text finds nothing.
        goods.update(code for part in parts for _, code in part.terms)
        has_encoded_patch = any(
            part.method == "PATCH" and "data" in part.resource for part in parts
        )
        content = Content(
            b"\n".join(part.data for part in source),
            charset,
            error=f"{', '.join(error.expression)}: {error.text}".removeprefix(": "),
            request=f"{source[0].method} {source[0].url}",
            names=tuple(names),
            goods=tuple(goods),
        )
        is_shared = all(map(self._is_unrestricted, (self._whole, *parts)))
        return rejection._replace(
            content=content, hides_goods=has_encoded_patch, is_shared=is_shared
        )

    def _is_unrestricted(self, write: _Write) -> bool:
        """Returns whether `write` could be read, and asks for no other category than the usual."""
        labels = self._context.store.category_rules.restricted_labels
        if write.is_unread or write.method == "PATCH" or is_labeled(write.resource, labels):
            return False
        return all(
            tag.get("system") != CATEGORY for _, tag in objects_at(write.resource, ("meta.tag",))
        )

    def _patient_names(self, write: _Write) -> set[str]:
        names = self._inbox.names
        references = set(_PATIENT_REFERENCE.findall(write.text))
        references.update(re.findall(rf"^(\w+){_ID}", write.url))
        numbers = {format_number(*found) for found in _NUMBER_QUERY.findall(unquote(write.text))}
        for found in _objects(write.resource):
            if "system" in found and "value" in found:
                numbers.add(format_number(str(found["system"]), str(found["value"])))
        return names.of_numbers(numbers).union(
            *(names.of_reference(*found) for found in references)
        )


def _objects(resource: Resource) -> Iterator[Resource]:
    """Yields `resource` and every object inside it."""
    pending: list[Value] = [resource]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            yield value
            pending += value.values()
        elif isinstance(value, list):
            pending += value


def _digest(*parts: object) -> bytes:
    return sha256(ascii(parts).encode()).digest()
