"""Converts EPCIS 1.2 and 2.0 XML to EPCIS JSON, so that events are validated and hashed alike.

The conversion ignores the order of elements, the names of prefixes, and the `extension` and
`baseExtension` wrappers of version 1.2. Values in user extensions stay strings.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final, NoReturn
from xml.parsers import expat

from chain import charsets
from chain.errors import InvalidMessage
from chain.exact_json import Number, Value
from supply.epcis.faults import TOO_MANY_EVENTS, Fault, InvalidDocument, child_pointer
from supply.epcis.sensors import DECIMAL_FIELDS
from supply.epcis.vocabulary import (
    BIZ_STEPS,
    BIZ_TRANSACTION_TYPES,
    DISPOSITIONS,
    ERROR_REASONS,
    SOURCE_DESTINATION_TYPES,
)

DEPTH_MAX: Final = 32
NODES_MAX: Final = 400_000
"""Maximum number of elements and attributes in a document."""
DISTINCT_NAMES_MAX: Final = 1_000
"""Maximum number of distinct element and attribute names per document. EPCIS has under 200."""
NAMESPACES_MAX: Final = 64
NAMESPACE_CHARS_MAX: Final = 512
MASTER_DATA: Final = "urn:epcglobal:cbv:mda"
VENDOR: Final = "urn:medlock:vendor:"
"""The namespace for a vendor's extension that has none, such as `SAPExtension`."""

_START: Final = re.compile(rb"(?:\xef\xbb\xbf|\xff\xfe|\xfe\xff)?[\s\0]*+<")
_UTF_16_STARTS: Final = frozendict(
    {b"\xff\xfe": "UTF-16", b"\xfe\xff": "UTF-16", b"<\0": "UTF-16LE", b"\0<": "UTF-16BE"}
)
"""How a document declares UTF-16 by its first bytes (XML 1.0, appendix F)."""
_DECLARATION: Final = re.compile(rb"""<\?xml\s[^>]*?encoding\s*+=\s*+["']([\w.-]*+)""")
_EPCIS: Final = re.compile(r"urn:epcglobal:epcis(-query)?:xsd:[12]\Z")
_NUMBER: Final = re.compile(r"(?=.{1,48}\Z)[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,3})?\Z")
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z", re.IGNORECASE)
_BOOLEANS: Final = frozendict({"true": True, "1": True, "false": False, "0": False})
_SCHEMA_INSTANCE: Final = "http://www.w3.org/2001/XMLSchema-instance"
_BUILT_IN: Final = frozendict({"xml": "http://www.w3.org/XML/1998/namespace"})
_LISTS: Final = frozendict(
    {
        **dict.fromkeys(("epcList", "childEPCs", "inputEPCList", "outputEPCList"), "epc"),
        **dict.fromkeys(
            ("quantityList", "childQuantityList", "inputQuantityList", "outputQuantityList"),
            "quantityElement",
        ),
        "bizTransactionList": "bizTransaction",
        "sourceList": "source",
        "destinationList": "destination",
        "sensorElementList": "sensorElement",
        "correctiveEventIDs": "correctiveEventID",
    }
)
"""Maps each XML element that becomes a JSON list to the element name of its entries."""
_TERMS: Final = frozendict(
    {
        "bizStep": (BIZ_STEPS.urn,),
        **dict.fromkeys(("disposition", "set", "unset"), (DISPOSITIONS.urn,)),
        "reason": (ERROR_REASONS.urn,),
        "type": (BIZ_TRANSACTION_TYPES.urn, SOURCE_DESTINATION_TYPES.urn),
    }
)
"""The prefixes that standard terms have in XML but not in JSON."""
_REPEATED: Final = ("sensorReport", "set", "unset")
_TYPED: Final = ("bizTransaction", "source", "destination")
_OBJECTS: Final = (*_TYPED, "readPoint", "bizLocation", "ilmd", "sensorMetadata")
_AROUND_EVENTS: Final = ("EPCISBody", "QueryResults", "resultsBody")
_CREATING: Final = (("ObjectEvent", "ADD"), ("TransformationEvent", ""))
_SAP_MASTER_DATA: Final = frozendict({"LOTNO": "lotNumber", "DATEX": "itemExpirationDate"})


@dataclass(slots=True)
class _Node:
    """An element or attribute. `namespace` is empty for those that EPCIS defines, and `scope` has
    the namespace of each prefix that is in effect."""

    namespace: str
    prefix: str
    name: str
    line: int
    scope: Mapping[str, str]
    text: str
    children: list[_Node]
    _by_name: dict[str, list[_Node]] | None = None

    @property
    def term(self) -> str:
        """The node's name if EPCIS defines it, or an empty string for a user extension."""
        return "" if self.namespace else self.name

    @property
    def place(self) -> str:
        return f"line {self.line}, element {child_pointer('', self.name)[1:]}"

    def named(self, name: str) -> list[_Node]:
        """Returns the child elements called `name`, in any namespace."""
        if self._by_name is None:
            self._by_name = {}
            for child in self.children:
                self._by_name.setdefault(child.name, []).append(child)
        return self._by_name.get(name, [])

    def below(self, *path: str) -> list[_Node]:
        """Returns the descendants at a path of element names, given as one argument per level."""
        found = [self]
        for name in path:
            found = [child for parent in found for child in parent.children if child.term == name]
        return found

    def text_of(self, name: str) -> str:
        return next((node.text for node in self.below(name)), "")


def is_xml(raw: bytes) -> bool:
    """Returns whether `raw` starts like XML in UTF-8, UTF-16 or a single-byte encoding."""
    return _START.match(raw) is not None


def _refuse(code: str, place: str, cause: str) -> NoReturn:
    raise InvalidDocument((Fault(code, place, cause),))


def _decoded(raw: bytes) -> str:
    """Decodes a document as its first bytes or its declaration say, or else as UTF-8."""
    declaration = _DECLARATION.match(raw)
    charset = declaration[1].decode() if declaration else _UTF_16_STARTS.get(raw[:2], "UTF-8")
    try:
        return charsets.decode(raw, charset)
    except InvalidMessage as error:
        cause = f"{error.cause}; correct the encoding in the XML declaration, or use UTF-8"
    _refuse("xml.encoding", "line 1", cause)


class _Parser:
    """Parses XML into a tree, resolving namespace prefixes itself. Otherwise, expat would copy a
    huge namespace into every attribute's name, using up memory before it could be refused."""

    def __init__(self) -> None:
        self._open = [(_Node("", "", "", 0, _BUILT_IN, "", []), list[str]())]
        self._declared = set[tuple[str, str]]()
        self._names = dict[str, tuple[str, str, str]]()
        self._line = 1
        self._left = 0

    def parse(self, raw: bytes) -> _Node:
        # Attributes are counted in advance, because expat reads a whole tag at once.
        self._left = NODES_MAX - raw.count(b"=")
        self._check_size()
        parser = expat.ParserCreate()
        parser.buffer_text = True
        parser.StartDoctypeDeclHandler = self._check_doctype
        parser.StartElementHandler = lambda *tag: self._start(parser.CurrentLineNumber, *tag)
        parser.CharacterDataHandler = self._text
        parser.EndElementHandler = self._end
        try:
            parser.Parse(_decoded(raw), True)  # Given text, expat ignores the declared encoding.
        except expat.ExpatError as error:
            cause = f"invalid XML: {expat.ErrorString(error.code)}"
            _refuse("xml.malformed", f"line {error.lineno}", cause)
        finally:
            parser.StartElementHandler = None  # Breaks the reference cycle with the parser.
        return self._open[0][0].children[0]

    def _refuse(self, code: str, cause: str) -> NoReturn:
        _refuse(code, f"line {self._line}", cause)

    def _check_size(self) -> None:
        if self._left < 0:
            cause = f"the document has over {NODES_MAX:,} elements and attributes; split it"
            self._refuse("xml.too_many_elements", cause)

    def _check_doctype(self, _name: str, *ids_and_subset: object) -> None:
        if any(ids_and_subset):
            self._refuse("xml.doctype", "DTDs and entities are not allowed; remove the DOCTYPE")

    def _start(self, line: int, name: str, attributes: dict[str, str]) -> None:
        self._line = line
        self._left -= 1
        self._check_size()
        if len(self._open) > DEPTH_MAX:
            self._refuse("xml.too_deep", f"the XML is over {DEPTH_MAX} levels deep")
        scope = self._open[-1][0].scope
        for key in [
            attribute for attribute in attributes if attribute.partition(":")[0] == "xmlns"
        ]:
            prefix, namespace = key.partition(":")[2], attributes.pop(key).strip()
            self._declared.add((prefix, namespace))
            if len(namespace) > NAMESPACE_CHARS_MAX or len(self._declared) > NAMESPACES_MAX:
                limits = f"{NAMESPACES_MAX} namespaces of {NAMESPACE_CHARS_MAX} characters"
                self._refuse("xml.namespace", f"a document can declare at most {limits}")
            scope = {**scope, prefix: "" if _EPCIS.match(namespace) else namespace}
        node = self._node(name, scope, scope.get("", ""), "")
        for key, value in attributes.items():
            attribute = self._node(key, scope, "", value.strip())
            # Vendors add attributes such as an order's date, for which EPCIS JSON has no place.
            is_extra = node.term == "bizTransaction" and attribute.term != "type"
            if attribute.namespace != _SCHEMA_INSTANCE and not is_extra:
                node.children.append(attribute)
        self._open.append((node, []))

    def _node(self, name: str, scope: Mapping[str, str], default: str, text: str) -> _Node:
        if name not in self._names:
            if len(self._names) == DISTINCT_NAMES_MAX:
                cause = f"the document has over {DISTINCT_NAMES_MAX:,} different element and "
                self._refuse("xml.too_many_elements", f"{cause}attribute names; remove extensions")
            self._names[name] = name.rpartition(":")
        prefix, _, local = self._names[name]
        if prefix and prefix not in scope:
            self._refuse("xml.namespace", "a prefix is not declared; add an xmlns attribute")
        return _Node(
            scope[prefix] if prefix else default, prefix, local, self._line, scope, text, []
        )

    def _text(self, text: str) -> None:
        self._open[-1][1].append(text)

    def _end(self, _name: str) -> None:
        node, text = self._open.pop()
        node.text = "".join(text).strip()
        is_wrapper = node.term in ("extension", "baseExtension") and len(self._open) > 1
        parent = self._open[-1][0]
        if is_wrapper:
            parent.children += node.children
        else:
            parent.children += [node]


class XmlDocument:
    """An EPCIS XML document with its `events` and `header` converted to EPCIS JSON.

    The constructor raises `InvalidDocument` if the XML is invalid or has over `events_max` events.
    It renames any namespace prefix that is in its argument `reserved`.
    """

    def __init__(self, raw: bytes, reserved: Collection[str], events_max: int) -> None:
        self._root = root = _Parser().parse(raw)
        if root.term not in ("EPCISDocument", "EPCISQueryDocument"):
            _refuse("xml.root", root.place, "expected an EPCISDocument or EPCISQueryDocument")
        self._nodes = _without_sap_batches(list(_events_in(root)))
        if not self._nodes:
            _refuse("epcis.no_event", root.place, "expected an event in EPCISBody/EventList")
        if len(self._nodes) > events_max:
            _refuse(TOO_MANY_EVENTS, root.place, f"the document has over {events_max} events")
        self._reserved = reserved
        self._chosen = dict[tuple[str, str], str]()
        self.events = [self._event(node) for node in self._nodes]
        self.places = [node.place for node in self._nodes]
        self.header = _header(root)

    def place(self, pointer: str) -> str:
        """Returns the XML line and element for a JSON pointer into the converted document."""
        steps = pointer.split("/")[3:]
        if not steps or not steps[0].isdecimal():
            return self._root.place
        found = [self._nodes[int(steps[0])]]
        for step in steps[1:]:
            node, name = found[0], step.rpartition(":")[2]
            if step.isdecimal():
                listed = node.children if node.term in _LISTS else found
                found = listed[int(step) :] or found
            elif named := node.named(name):
                found = named
            else:
                return node.place if name in ("?", node.name) else f"{node.place}, field {name}"
        return found[0].place

    def _event(self, node: _Node) -> Value:
        prefixes = dict[str, Value]()
        _copy_sap_master_data(node)
        for child in node.children:
            if child.term.endswith("Extension"):
                self._check_extension(child)
                child.namespace, child.prefix = VENDOR, "vendor"
        event = self._object(node, prefixes, standard=True)
        event["type"] = None if "type" in event else node.term
        return event | {"@context": [prefixes]} if prefixes else event

    def _check_extension(self, node: _Node) -> None:
        """Refuses EPCIS fields inside a vendor's extension, where they would have no effect."""
        for child in node.children:
            is_field = child.name in self._reserved and child.name not in ("id", "type")
            if is_field or child.name in (*_LISTS.values(), *_SAP_MASTER_DATA.values()):
                _refuse("xml.content", child.place, "move this field out of the vendor's extension")
            self._check_extension(child)

    def _value(self, node: _Node, prefixes: dict[str, Value], *, standard: bool) -> Value:
        term = node.term if standard else ""
        if term in _LISTS:
            stray = [child for child in node.children if child.term != _LISTS[term]]
            if stray or node.text:
                place = (stray[0] if stray else node).place
                _refuse("xml.content", place, f"{term} can contain only {_LISTS[term]} elements")
            return [self._value(child, prefixes, standard=True) for child in node.children]
        if node.children or term in _OBJECTS:
            return self._object(node, prefixes, standard=bool(term))
        return self._scalar(node, term, prefixes) if term else node.text

    def _scalar(self, node: _Node, term: str, prefixes: dict[str, Value]) -> Value:
        if (term == "quantity" or term in DECIMAL_FIELDS) and _NUMBER.match(node.text):
            return Number(str(Decimal(node.text)))
        if term in ("eventID", "correctiveEventID") and _UUID.match(node.text):
            return f"urn:uuid:{node.text}"
        if term == "booleanValue":
            return _BOOLEANS.get(node.text, node.text)
        if term in _TERMS and node.text.startswith(_TERMS[term]):
            word = node.text.split(":", 4)[-1]
            # Vendors invent such types. The XML schema allows that, but the JSON schema does not.
            is_transaction = node.text.startswith(BIZ_TRANSACTION_TYPES.urn)
            is_invented = is_transaction and word not in BIZ_TRANSACTION_TYPES.words
            return f"{VENDOR}btt:{word}" if is_invented else word
        # A custom term such as `example:step` needs its prefix in the context.
        prefix, colon, _ = node.text.partition(":")
        if colon and prefix and node.scope.get(prefix) and prefix not in self._reserved:
            return self._prefix(prefix, node.scope[prefix], prefixes) + node.text[len(prefix) :]
        return node.text

    def _object(
        self, node: _Node, prefixes: dict[str, Value], *, standard: bool
    ) -> dict[str, Value]:
        found = dict[str, list[Value]]()
        if node.text:
            found[node.name if standard and node.term in _TYPED else "value"] = [node.text]
        for child in node.children:
            name = child.name
            if child.namespace:
                name = f"{self._prefix(child.prefix, child.namespace, prefixes)}:{name}"
            elif standard and name == "quantity" and not child.text:
                continue  # Version 1.2 marks an unknown quantity with xsi:nil.
            elif standard and name == "disposition" and not (child.text or child.children):
                continue  # SAP writes the element even if there is none.
            found.setdefault(name, []).append(self._value(child, prefixes, standard=standard))
        return {
            name: values if len(values) > 1 or (standard and name in _REPEATED) else values[0]
            for name, values in found.items()
        }

    def _prefix(self, wanted: str, namespace: str, prefixes: dict[str, Value]) -> str:
        """Adds an XML `namespace` to an event's JSON-LD `prefixes`, and returns the prefix chosen:
        `wanted` (the prefix in the XML), with underscores appended if it is reserved or in use."""
        if namespace.removesuffix(":") == MASTER_DATA:
            return "cbvmda"
        prefix = wanted or "ns"
        # Trying the last result first avoids a search for every element of a namespace.
        if prefixes.get(last := self._chosen.get((wanted, namespace), "")) == namespace:
            return last
        while prefix in self._reserved or prefixes.setdefault(prefix, namespace) != namespace:
            prefix += "_"
        self._chosen[wanted, namespace] = prefix
        return prefix


def _events_in(node: _Node) -> Iterator[_Node]:
    for child in node.children:
        if child.term == "EventList":
            yield from child.children
        elif child.name in _AROUND_EVENTS:
            yield from _events_in(child)
        elif child.term.endswith("Event"):
            _refuse("xml.content", child.place, "an event must be inside EventList")


def _sap_attributes(event: _Node, name: str) -> list[_Node]:
    paths = (("SAPExtension", spelling, name) for spelling in ("ObjAttributes", "objAttributes"))
    return [node for path in paths for node in event.below(*path) if node.text]


def _without_sap_batches(events: list[_Node]) -> list[_Node]:
    """Leaves out the events in which SAP announces a lot without creating goods, which EPCIS does
    not allow. One stays, and is rejected, unless the lot's goods all state the same expiry date."""
    batches: dict[int, tuple[str, str]] = {}
    dates: dict[str, set[str]] = {}
    for position, event in enumerate(events):
        if not event.below("SAPExtension"):
            continue
        stated = (_sap_attributes(event, name) for name in _SAP_MASTER_DATA)
        lot, date = (nodes[0].text if nodes else "" for nodes in stated)
        if not lot or (event.term, event.text_of("action")) != ("ObjectEvent", "ADD"):
            continue
        amounts = {
            node.text_of("quantity") for node in event.below("quantityList", "quantityElement")
        }
        has_items = any(node.children or node.text for node in event.below("epcList"))
        if has_items or amounts - {"0"}:
            dates.setdefault(lot, set()).add(date)
        else:
            batches[position] = lot, date
    repeated = {at for at, (lot, date) in batches.items() if dates.get(lot) == {date}}
    return [event for position, event in enumerate(events) if position not in repeated]


def _copy_sap_master_data(event: _Node) -> None:
    """Adds the lot and expiry date that SAP states in its extension to the `ilmd` of an event that
    creates goods. Without them, a recall of the lot would miss those goods."""
    if not event.below("SAPExtension") or (event.term, event.text_of("action")) not in _CREATING:
        return
    for own, name in _SAP_MASTER_DATA.items():
        for attribute in _sap_attributes(event, own):
            if not event.below("ilmd"):
                event.children.append(replace(attribute, name="ilmd", text="", children=[]))
            fields = event.below("ilmd")[0].children
            stated = {
                field.text
                for field in fields
                if field.name == name and field.namespace.removesuffix(":") in ("", MASTER_DATA)
            }
            if stated - {attribute.text}:
                _refuse("xml.content", attribute.place, f"the event has another {name} too")
            if not stated:
                fields.append(replace(attribute, namespace=MASTER_DATA, name=name))


def _header(root: _Node) -> Value:
    path = ("EPCISHeader", "EPCISMasterData", "VocabularyList", "Vocabulary")
    elements: list[Value] = [
        {
            "id": element.text_of("id"),
            "attributes": [
                {"id": attribute.text_of("id"), "attribute": attribute.text}
                for attribute in element.below("attribute")
            ],
        }
        for element in root.below(*path, "VocabularyElementList", "VocabularyElement")
    ]
    return {"epcisMasterData": {"vocabularyList": [{"vocabularyElementList": elements}]}}
