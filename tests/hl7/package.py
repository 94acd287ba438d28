"""Reads HL7's npm package, which has all definitions and examples of the R4 specification."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from gateway.fhir.supported import SUPPORTED
from tests.support.npm import download

NAME = "hl7.fhir.r4.examples@4.0.1"
INTEGRITY = (
    "sha512-DXBdIZOeQaSKIgCU7w6HOC7sw/6BzylmipLkBW4f//"
    "pT+Bc94x+8LImwTdvaNThPJoOzpBzvxAzNqjeu3X/zLw=="
)
_BUNDLES = ("types", "resources", "valuesets", "v3-valuesets", "searchParams")
_PUBLISHED = {"Bundle", "CodeSystem", "Questionnaire", "ValueSet"}
"""The types of which the package has thousands of generated resources besides its examples."""
_OTHER_EXAMPLES = {
    "Bundle-father",
    "CodeSystem-example",
    "OperationOutcome-101",
    "Questionnaire-f201",
    "ValueSet-example-extensional",
}

Json = dict[str, Any]


class Package:
    """The contents of `archive`, which it closes."""

    def __init__(self, archive: tarfile.TarFile) -> None:
        self.examples: dict[str, bytes] = {}
        self._resources: list[Json] = []
        with archive as files:
            for file in files:
                name = Path(file.name).stem
                kind, _, rest = name.partition("-")
                if kind in SUPPORTED.keys() - _PUBLISHED or name in _OTHER_EXAMPLES:
                    self.examples[name] = files.extractfile(file).read()
                elif kind == "Bundle" and rest in _BUNDLES:
                    entries = json.load(files.extractfile(file))["entry"]
                    self._resources += [each["resource"] for each in entries]
        self.structures = {each["id"]: each for each in self.all("StructureDefinition")}
        self._children: dict[str, dict[str, Json]] = {}
        for name, structure in self.structures.items():
            if structure["type"] == name:  # not a profile
                for element in structure["snapshot"]["element"]:
                    parent = element["path"].rpartition(".")[0]
                    self._children.setdefault(parent, {})[name_of(element)] = element

    def all(self, kind: str) -> list[Json]:
        """Returns all definitions of one resource type, such as SearchParameter."""
        return [each for each in self._resources if each["resourceType"] == kind]

    def children(self, path: str) -> dict[str, Json]:
        """Returns the ElementDefinitions of a type or backbone element, by FHIRPath name."""
        return self._children.get(path, {})

    def members(self, element: Json) -> Iterator[tuple[str, str, Json]]:
        """Yields (JSON member, type or backbone element, entry of `type`) for each element type."""
        name = name_of(element)
        if "contentReference" in element:
            yield name, element["contentReference"].removeprefix("#"), {}
        for each in element.get("type", ()):
            suffix = capital(each["code"]) if element["path"].endswith("[x]") else ""
            inline = element["path"] in self._children
            yield name + suffix, element["path"] if inline else each["code"], each

    def element(self, path: str) -> Json:
        """Returns the ElementDefinition of a type or backbone element itself."""
        parent, _, name = path.rpartition(".")
        return self.children(parent)[name]

    def objects(self, path: str, found: Json) -> Iterator[tuple[str, Json]]:
        """Yields `found`, which has type `path`, and every object inside it, each with its type."""
        yield path, found
        for element in self.children(path).values():
            for member, kind, _ in self.members(element):
                inner = found.get(member)
                for each in inner if isinstance(inner, list) else [inner]:
                    if isinstance(each, dict) and kind != "Resource":
                        yield from self.objects(kind, each)

    def reachable(self) -> list[str]:
        """Returns every complex type and backbone element that the gateway may validate."""
        found = set()
        waiting = [
            name
            for name, each in self.structures.items()
            if each["kind"] == "resource" and not each["abstract"]
        ]
        while waiting:
            path = waiting.pop()
            if path not in found and path[0].isupper() and path != "Resource":
                found.add(path)
                for element in self.children(path).values():
                    waiting += [kind for _, kind, _ in self.members(element)]
        return sorted(found)


def fetch() -> Package:
    """Downloads the package (19 MB) unless npm has cached it. Nothing in it is executed."""
    return Package(download(NAME, INTEGRITY))


def name_of(element: Json) -> str:
    return element["path"].rpartition(".")[2].removesuffix("[x]")


def capital(name: str) -> str:
    return name[0].upper() + name[1:]


def type_name(path: str) -> str:
    """Converts a path such as "Patient.contact" to a type name such as PatientContact."""
    return "".join(map(capital, path.split(".")))


def last(url: str) -> str:
    """Returns the id at the end of a canonical URL."""
    return url.partition("|")[0].rpartition("/")[2]
