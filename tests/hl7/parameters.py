"""Converts SearchParameter resources to the JSON of `gateway.fhir.r4.Parameter`."""

import re
from collections.abc import Iterator

from tests.hl7.package import Json, Package, last

_ASSERTED = "http://hl7.org/fhir/StructureDefinition/condition-assertedDate"
US_CORE = (
    ("CareTeam", "role", "token", "participant.role"),
    ("Condition", "asserted-date", "date", f"extension.where(url='{_ASSERTED}').valueDateTime"),
    ("Encounter", "discharge-disposition", "token", "hospitalization.dischargeDisposition"),
    ("Goal", "description", "token", "description"),
)
"""The parameters that US Core's server CapabilityStatement requires in addition to R4's."""

DOCUMENT_PATIENT = {
    "name": "patient",
    "kind": "reference",
    "targets": ["Patient"],
    "compartment": True,
}
"""Finds a document Bundle by its owner. It replaces R4's parameters for the first entry."""

_SEARCHED = {
    "token": "boolean code id string uri Coding CodeableConcept ContactPoint Identifier",
    "date": "date dateTime instant Period Timing",
    "reference": "Reference canonical uri",
    "string": "string markdown Address HumanName",
    "quantity": "Quantity Age Duration Money Range",
    "number": "decimal integer Range",
    "uri": "uri url canonical",
}
"""The data types from which `gateway.fhir.search.extract` reads each kind of value."""
_OWNING = ("patient", "subject", "beneficiary")
"""The parameters that identify a record's owner. R4's compartment also has `performer` etc."""
_CAST = re.compile(r"\(([\w.]+) as (\w+)\)|([\w.]+)\.as\((\w+)\)")
_PATH = re.compile(
    r"(?P<path>[\w.:]+?)(?:\.where\(resolve\(\) is (?P<target>\w+)\)"
    r"|\.where\((?P<key>\w+)='(?P<value>[^']+)'\)(?:\.(?P<then>\w+))?"
    r"|(?P<presence>\.exists\(\) and (?P=path) != false))?"
)


def parameters(package: Package, kind: str) -> list[Json]:
    """Returns the parameters of type `kind`, sorted. Raises `ValueError` for unknown
    expressions."""
    published = package.all("SearchParameter")
    own = [each for each in published if kind in each["base"]] + [
        {"code": name, "type": of, "expression": f"{base}.{path}"}
        for base, name, of, path in US_CORE
        if base == kind
    ]
    names = {each["url"]: each["code"] for each in published}
    return [DOCUMENT_PATIENT] * (kind == "Bundle") + [
        {"name": each["code"], "kind": each["type"]}
        | (_composite(each, names) if "component" in each else _simple(package, kind, each))
        for each in sorted(own, key=lambda each: each["code"])
        if "expression" in each
        and each["expression"] != "Bundle.entry[0].resource"
        and each["type"] != "special"
        and each["code"] not in {"_id", "_lastUpdated"}  # these are not extracted from content
    ]


def _composite(published: Json, names: dict[str, str]) -> Json:
    # Use the component definitions: R4 swapped the expressions of DocumentReference `relationship`.
    first, second = (names[each["definition"]] for each in published["component"])
    pairs = []
    for scope in published["expression"].split(" | "):
        within = scope.partition(".")[2]
        prefix = f"{within}-" if within else ""
        joined = [each.replace("combo-", prefix) for each in (first, second)]
        pairs.append({"names": joined, "within": within})
    return {"pairs": pairs}


def _simple(package: Package, kind: str, published: Json) -> Json:
    paths, datatypes, targets, value_set = [], set(), set(), ""
    for form in _forms(published["expression"], kind):
        for members, element, of in _resolve(package, kind, form["path"].split(".")[1:]):
            path: Json = {"elements": members}
            if form["key"]:
                path["where"] = [form["key"], form["value"]]
            if form["then"]:
                path["then"] = [form["then"]]
            elif form["presence"] and of["code"] != "boolean":
                path["presence"] = True
            elif of["code"] not in _SEARCHED.get(published["type"], "").split():
                continue
            paths.append(path)
            datatypes.add(of["code"])
            if published["type"] == "reference":
                allowed = map(last, of.get("targetProfile", ["Resource"]))
                targets.update([form["target"]] if form["target"] else allowed)
            if of["code"] == "code" and "binding" in element:
                value_set = last(element["binding"]["valueSet"])
    if not paths:
        raise ValueError(f"{kind}?{published['code']}: values of its datatypes are not extracted")
    found = {
        "paths": paths,
        "targets": [] if "Resource" in targets else sorted(targets),
        "value_set": value_set,
        "compartment": published["code"] in _OWNING and bool(targets & {"Patient", "Resource"}),
        "identifier": "Identifier" in datatypes,
        "phonetic": published.get("xpathUsage") == "phonetic",
    }
    return {name: value for name, value in found.items() if value}


def _forms(expression: str, kind: str) -> Iterator[re.Match[str]]:
    for part in expression.split(" | "):
        text = _CAST.sub(lambda cast: ":".join(filter(None, cast.groups())), part.strip())
        if text.lstrip("(").startswith(f"{kind}."):
            form = _PATH.fullmatch(text)
            if form is None:
                raise ValueError(f"unsupported expression: {part}")
            yield form


def _resolve(
    package: Package, owner: str, steps: list[str]
) -> Iterator[tuple[list[str], Json, Json]]:
    """Resolves `steps` ("name" or "name:Type") to (JSON members, last element, its type) tuples."""
    name, _, cast = steps[0].partition(":")
    element = package.children(owner)[name]
    for member, kind, of in package.members(element):
        if cast and cast.lower() != kind.lower():
            continue
        if len(steps) == 1:
            yield [member], element, of
        else:
            for members, *end in _resolve(package, kind, steps[1:]):
                yield [member, *members], *end
