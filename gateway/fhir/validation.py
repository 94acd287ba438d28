"""Validates FHIR R4 resources, and reports each issue with its position, up to a limit.

It checks for unknown elements, JSON types, cardinality, choices of types, primitives, references,
required bindings and invariants. It works directly on the JSON, so decimals are never rounded. A
typical resource takes 0.2 ms and a large Claim resource 2 ms, so callers run it in a thread.

The `fhir.resources` library is unsuitable, because whatever the gateway accepts is sent to other
members. Its parser accepts input that is not FHIR, such as nulls and empty arrays, and checks no
bindings.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from chain.exact_json import Value, below, compact
from gateway.fhir.definitions import Definition, Element, resource_definition, type_definition
from gateway.fhir.invariants import has_invariants, unused_contained, violations
from gateway.fhir.memo import ElementMemo
from gateway.fhir.outcome import (
    ISSUES_MAX,
    FhirProblem,
    Issue,
    IssueType,
    problem_for,
)
from gateway.fhir.primitives import fault
from gateway.fhir.r4 import R4
from gateway.fhir.references import Form, form_of, type_of

DEPTH_MAX: Final = 32
"""The deepest nesting of elements in a resource, including nested extensions."""
ELEMENTS_MAX: Final = 100_000
"""The maximum number of JSON values in one resource."""

_CODES_NAMED_MAX: Final = 40
"""The largest value set whose codes are listed in an error message."""
_UNREAD: Final = frozenset(
    {"fhir.wrong_json_type", "fhir.no_type", "fhir.unknown_type", "fhir.nested_contained"}
)
"""Error codes after which validation skips a value's content, and so never checks its size. FHIR
invariants are not evaluated on an object with such a value, which could be arbitrarily large."""

Resource = dict[str, Value]


_TERMINOLOGY: Final = "http://terminology.hl7.org/CodeSystem/"


def _codes(text: str) -> frozenset[str]:
    return frozenset(text.split())


_CURRENCIES: Final = _codes(
    "AED AFN ALL AMD ANG AOA ARS AUD AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BOV BRL BSD BTN "
    "BWP BYN BZD CAD CDF CHE CHF CHW CLF CLP CNY COP COU CRC CUC CUP CVE CZK DJF DKK DOP DZD EGP "
    "ERN ETB EUR FJD FKP GBP GEL GGP GHS GIP GMD GNF GTQ GYD HKD HNL HRK HTG HUF IDR ILS IMP INR "
    "IQD IRR ISK JEP JMD JOD JPY KES KGS KHR KMF KPW KRW KWD KYD KZT LAK LBP LKR LRD LSL LYD MAD "
    "MDL MGA MKD MMK MNT MOP MRU MUR MVR MWK MXN MXV MYR MZN NAD NGN NIO NOK NPR NZD OMR PAB PEN "
    "PGK PHP PKR PLN PYG QAR RON RSD RUB RWF SAR SBD SCR SDG SEK SGD SHP SLE SLL SOS SRD SSP STN "
    "SVC SYP SZL THB TJS TMT TND TOP TRY TTD TVD TWD TZS UAH UGX USD USN UYI UYU UZS VED VEF VES "
    "VND VUV WST XAF XAG XAU XBA XBB XBC XBD XCD XDR XOF XPD XPF XPT XSU XTS XUA XXX YER ZAR ZMW "
    "ZWL"
)
"""The ISO 4217 currency codes, which HL7's definitions refer to but do not list."""

_VALUE_SETS: Final = R4.value_sets | {"currencies": {"urn:iso:std:iso:4217": _CURRENCIES}}

CODINGS: Final[Mapping[tuple[str, str], Mapping[str, frozenset[str]]]] = {
    (kind, element): _VALUE_SETS[name]
    for kind, elements in R4.bindings.items()
    for element, name in elements.items()
    if all(_VALUE_SETS[name].values())
}
"""The codes that FHIR requires (R4 §4.1.3), as {(type, element): {system: codes}}. A
CodeableConcept needs one of them. Media types and languages have no list and are unchecked."""

CODES: Final[Mapping[tuple[str, str], frozenset[str]]] = {
    place: frozenset().union(*systems.values()) for place, systems in CODINGS.items()
}
"""The valid values of each element of type `code`, by (type, element), regardless of system."""

SYSTEMS: Final[Mapping[tuple[str, str], tuple[str, frozenset[str]]]] = frozendict(
    {
        ("Encounter", "class"): (
            _TERMINOLOGY + "v3-ActCode",
            _codes("AMB EMER FLD HH IMP ACUTE NONAC OBSENC PRENC SS VR"),
        ),
        ("EncounterClassHistory", "class"): (
            _TERMINOLOGY + "v3-ActCode",
            _codes("AMB EMER FLD HH IMP ACUTE NONAC OBSENC PRENC SS VR"),
        ),
    }
)
"""The extensible bindings (FHIR R4 §4.1.4) that are checked, because a wrong code could mislead.
Maps (type, element) to (system, valid codes). Codings from other systems are not checked."""


@dataclass(frozen=True, slots=True, repr=False)
class BundleScope:
    """What the resources of one bundle or HL7 v2 message share while they are validated."""

    names: Collection[str] = ()
    """The bundle's fullUrls, which are valid references whatever their form."""
    valid: ElementMemo[int] = field(default_factory=ElementMemo)
    """The number of JSON values inside each element that has been found valid."""


def validate(resource: Resource, scope: BundleScope | None = None) -> FhirProblem | None:
    """Returns an error (422) that lists the issues found, or None if `resource` is valid. An
    element that repeats among resources with the same `scope` is validated only once."""
    wrong = _wrong_type(resource)
    if wrong is not None:
        return FhirProblem(422, wrong)
    walk = _Walk(scope or BundleScope())
    name = str(resource["resourceType"])
    definition = resource_definition(name)
    assert definition is not None
    walk.resource(resource, definition, name, 0)
    return problem_for(422, walk.issues)


def validate_envelope(bundle: Resource) -> tuple[Issue, ...]:
    """Returns the issues of a Bundle, ignoring the resources in its entries (FHIR R4 §2.36)."""
    entries = bundle.get("entry")
    envelope = dict(bundle)
    if isinstance(entries, list):
        envelope["entry"] = [
            {**entry, "resource": _PLACEHOLDER}
            if isinstance(entry, dict) and isinstance(entry.get("resource"), dict)
            else entry
            for entry in entries
        ]
    walk = _Walk(BundleScope(), memo_depth=1)
    walk.resource(envelope, type_definition("Bundle"), "Bundle", 0)
    return tuple(walk.issues)


_PLACEHOLDER: Final[Value] = {"resourceType": "Basic", "code": {"text": "the resource"}}
"""A valid placeholder for a bundle entry's resource, which is validated separately."""


def _wrong_type(resource: Resource) -> Issue | None:
    """Returns an issue if the resource's type is missing or unknown."""
    name = resource.get("resourceType")
    if not isinstance(name, str):
        return Issue("structure", "fhir.no_type", "resourceType is required", ("resourceType",))
    if resource_definition(name) is None:
        return Issue(
            "not-supported", "fhir.unknown_type", "unsupported resource type", ("resourceType",)
        )
    return None


class _LimitReached(Exception):  # noqa: N818 - internal control flow
    """Raised to stop validating a resource that has too many issues or too many JSON values."""


class _Walk:
    def __init__(self, scope: BundleScope, memo_depth: int = 0) -> None:
        """Prepares to validate one resource. Only the elements of objects at `memo_depth` are
        remembered in `scope`, because an equal element further down could be nested too deeply."""
        self.issues: list[Issue] = []
        self._scope = scope
        self._memo_depth = memo_depth
        self._elements = 0
        self._contained: frozenset[str] = frozenset()

    def resource(self, value: Resource, definition: Definition, path: str, depth: int) -> None:
        self._contained = frozenset(_contained_ids(value))
        with suppress(_LimitReached):
            self._object(value, definition, path, depth)

    def _report(self, code: IssueType, reason: str, text: str, path: str) -> None:
        self.issues.append(Issue(code, reason, text, (path,)))
        if len(self.issues) >= ISSUES_MAX:
            raise _LimitReached

    def _object(self, value: Value, definition: Definition, path: str, depth: int) -> None:
        if not isinstance(value, dict):
            self._report("structure", "fhir.wrong_json_type", "expected an object", path)
            return
        if depth > DEPTH_MAX:
            self._report(
                "too-long", "fhir.too_deep", f"the resource is over {DEPTH_MAX} levels deep", path
            )
            return
        if not value:
            self._report("structure", "fhir.empty", "empty objects are not allowed", path)
            return
        before = len(self.issues)
        for name, member in value.items():
            self._member(name, member, value, definition, path, depth)
        if definition.required or definition.choices:
            self._cardinality(value, definition, path)
        if "class" in value:
            self._codings(value, definition, path)
        if self.issues and any(issue.reason in _UNREAD for issue in self.issues[before:]):
            return
        if definition.is_resource or has_invariants(definition.name):
            self._invariants(value, definition, path)

    def _invariants(self, value: Resource, definition: Definition, path: str) -> None:
        found = list(violations(definition.name, value, path))
        if definition.is_resource and "contained" in value:
            found += unused_contained(value, path)
        for issue in found:
            self._report(issue.code, issue.reason, issue.text, issue.expression[0])

    def _member(
        self,
        name: str,
        member: Value,
        owner: Resource,
        definition: Definition,
        path: str,
        depth: int,
    ) -> None:
        self._count(path)
        if name == "resourceType" and definition.is_resource:
            return
        element = definition.fields.get(name)
        if element is None:
            self._report("structure", "fhir.unknown_element", "unknown element", below(path, name))
            return
        here = f"{path}.{element.path}"
        if name != element.name:
            self._extended(member, owner, element, here, depth)
        elif depth == self._memo_depth and not element.primitive:
            self._once(member, element, definition, here, depth)
        elif element.many:
            extensions = owner.get(f"_{name}") if element.primitive else None
            self._list(member, extensions, element, definition, here, depth)
        else:
            self._one(member, element, definition, here, depth)

    def _once(
        self, member: Value, element: Element, definition: Definition, path: str, depth: int
    ) -> None:
        """Validates `member`, the value of a complex `element`, unless it is known to be valid."""
        raw, before = compact(member), self._elements
        key = (definition.name, element.name, raw)
        count = self._scope.valid.get(key)
        if count is not None and before + count <= ELEMENTS_MAX:
            self._elements += count
            return
        if element.many:
            self._list(member, None, element, definition, path, depth)
        else:
            self._one(member, element, definition, path, depth)
        # A reference such as `#1` is valid only in a resource that contains its target.
        if not self.issues and b'"#' not in raw:
            self._scope.valid.remember(key, self._elements - before)

    def _list(
        self,
        member: Value,
        extensions: Value,
        element: Element,
        definition: Definition,
        path: str,
        depth: int,
    ) -> None:
        if not isinstance(member, list):
            self._report("structure", "fhir.wrong_json_type", "expected an array", path)
            return
        if not member:
            self._report("structure", "fhir.empty", "empty arrays are not allowed", path)
            return
        for index, item in enumerate(member):
            here = f"{path}[{index}]"
            self._count(here)
            if item is None and _has_extension(extensions, index):
                continue
            self._one(item, element, definition, here, depth)

    def _one(
        self, member: Value, element: Element, definition: Definition, path: str, depth: int
    ) -> None:
        if member is None:
            self._report("structure", "fhir.null", "null is not allowed; omit the element", path)
        elif element.primitive:
            self._primitive(member, element, definition, path)
        elif element.kind == "Resource":
            self._inner(member, path, depth, is_contained=element.name == "contained")
        else:
            self._object(member, type_definition(element.kind), path, depth + 1)
            if element.kind == "Reference":
                self._reference(member, element, path)
            elif binding := CODINGS.get((definition.name, element.name)):
                self._concept(member, binding, path)
            if isinstance(member, dict) and "id" in member and len(member) == 1:
                self._report("invariant", "fhir.ele-1", "an element needs more than an id", path)

    def _inner(self, member: Value, path: str, depth: int, *, is_contained: bool) -> None:
        """Validates `member`, a contained resource (FHIR R4 §2.20.3) or a resource in a bundle."""
        if not isinstance(member, dict):
            self._report("structure", "fhir.wrong_json_type", "expected a resource", path)
            return
        wrong = _wrong_type(member)
        if wrong is not None:
            self._report(wrong.code, wrong.reason, wrong.text, f"{path}.resourceType")
            return
        if is_contained and "contained" in member:
            self._report(
                "invariant",
                "fhir.nested_contained",
                "a contained resource cannot contain others (dom-2)",
                f"{path}.contained",
            )
            return
        definition = resource_definition(str(member["resourceType"]))
        assert definition is not None
        outer = self._contained
        if not is_contained:
            self._contained = frozenset(_contained_ids(member))
        self._object(member, definition, path, depth + 1)
        self._contained = outer

    def _primitive(
        self, member: Value, element: Element, definition: Definition, path: str
    ) -> None:
        wrong = fault(element.kind, member)
        if wrong is not None:
            if wrong.json_type:
                self._report("structure", "fhir.wrong_json_type", wrong.text, path)
            else:
                self._report("value", f"fhir.wrong_{element.kind.lower()}", wrong.text, path)
            return
        codes = CODES.get((definition.name, element.name))
        if codes is not None and member not in codes:
            self._report("code-invalid", "fhir.wrong_code", _expected(codes), path)

    def _extended(
        self, member: Value, owner: Resource, element: Element, path: str, depth: int
    ) -> None:
        """Validates `member`, the id and extensions of the primitive `element` of the JSON object
        `owner`, as in `_birthDate` (FHIR R4 §2.6.2.3)."""
        if not element.many:
            self._extension(member, path, depth)
            return
        if not isinstance(member, list) or not member:
            self._report("structure", "fhir.wrong_json_type", "expected an array", path)
            return
        values = owner.get(element.name)
        if isinstance(values, list) and len(values) != len(member):
            self._report(
                "structure",
                "fhir.uneven_arrays",
                "an array of extensions must be as long as its array of values",
                path,
            )
        for index, item in enumerate(member):
            if item is not None:
                self._extension(item, f"{path}[{index}]", depth)

    def _extension(self, member: Value, path: str, depth: int) -> None:
        self._object(member, type_definition("Element"), path, depth + 1)

    def _reference(self, member: Value, element: Element, path: str) -> None:
        target = member.get("reference") if isinstance(member, dict) else None
        if not isinstance(target, str):
            return
        form = form_of(target)
        here = f"{path}.reference"
        if form is Form.WRONG and target not in self._scope.names:
            self._report(
                "value",
                "fhir.wrong_reference",
                "expected Type/id, an absolute URL, urn:uuid:…, urn:oid:… or #id",
                here,
            )
        elif form is Form.CONTAINED and target[1:] not in self._contained and target != "#":
            self._report(
                "invariant", "fhir.nothing_contained", "no contained resource has this id", here
            )
        named = type_of(target)
        if element.targets and named is not None and named not in element.targets:
            self._report(
                "value",
                "fhir.wrong_target",
                f"expected a reference to {' or '.join(element.targets)}",
                here,
            )

    def _cardinality(self, value: Resource, definition: Definition, path: str) -> None:
        for element in definition.required:
            if element.fields.isdisjoint(value):
                self._report("required", "fhir.missing", "missing", f"{path}.{element.path}")
        for choice, names in definition.choices.items():
            given = names.intersection(value)
            if len(given) > 1 and len({field_name.removeprefix("_") for field_name in given}) > 1:
                self._report(
                    "structure",
                    "fhir.several_choices",
                    "a choice element can have only one type",
                    f"{path}.{choice}",
                )
        for choice in sorted(definition.required_choices):
            if definition.choices[choice].isdisjoint(value):
                self._report("required", "fhir.missing", "missing", f"{path}.{choice}")

    def _codings(self, value: Resource, definition: Definition, path: str) -> None:
        binding = SYSTEMS.get((definition.name, "class"))
        coding = value.get("class")
        if binding is None or not isinstance(coding, dict):
            return
        system, codes = binding
        if coding.get("system") == system and not _is_one_of(coding, codes):
            self._report("code-invalid", "fhir.wrong_code", _expected(codes), f"{path}.class.code")

    def _concept(self, value: Value, binding: Mapping[str, frozenset[str]], path: str) -> None:
        codings = value.get("coding") if isinstance(value, dict) else None
        if not isinstance(codings, list):
            codings = []
        for coding in codings:
            if isinstance(coding, dict) and any(
                coding.get("system") == system and _is_one_of(coding, codes)
                for system, codes in binding.items()
            ):
                return
        text = ", or ".join(
            f"{_expected(codes)} from {system}" for system, codes in binding.items()
        )
        self._report("code-invalid", "fhir.wrong_code", text, f"{path}.coding")

    def _count(self, path: str) -> None:
        self._elements += 1
        if self._elements > ELEMENTS_MAX:
            self.issues.append(
                Issue(
                    "too-long",
                    "fhir.too_large",
                    f"the limit is {ELEMENTS_MAX} values per resource",
                    (path,),
                )
            )
            raise _LimitReached


def _expected(codes: frozenset[str]) -> str:
    if len(codes) > _CODES_NAMED_MAX:
        return "expected a code from the required value set"
    return f"expected one of {', '.join(sorted(codes))}"


def _is_one_of(coding: Resource, codes: frozenset[str]) -> bool:
    code = coding.get("code")
    return isinstance(code, str) and code in codes


def _has_extension(extensions: Value, index: int) -> bool:
    return (
        isinstance(extensions, list)
        and index < len(extensions)
        and isinstance(extensions[index], dict)
    )


def _contained_ids(resource: Resource) -> Iterator[str]:
    contained = resource.get("contained")
    if not isinstance(contained, list):
        return
    for inner in contained:
        found = inner.get("id") if isinstance(inner, dict) else None
        if isinstance(found, str):
            yield found
