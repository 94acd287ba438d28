"""HL7's FHIR R4 (4.0.1) definitions for the gateway's resource types.

`scripts/definitions` generates the JSON files in this package. A backbone element's type
is named after its path, so `Patient.contact` is PatientContact.

Handwritten tables would be incomplete without any test noticing, so the source is HL7's own
package, pinned by its hash.
"""

from importlib.resources import files
from typing import Any, Final, Literal, TypeAlias

from msgspec import Raw, Struct, json

Kind: TypeAlias = Literal[
    "token", "date", "reference", "string", "number", "quantity", "uri", "composite"
]
Expression: TypeAlias = list[Any]
"""A parsed FHIRPath expression: the operation's name, followed by its operands."""


class Path(Struct, frozen=True, omit_defaults=True):
    """The location of a search parameter's values in a resource, as a sequence of JSON field names.

    `where` is a (field, value) pair that filters the objects found, and `then` continues the path
    from those that match. If `presence` is true, only the existence of a value matters.
    """

    elements: tuple[str, ...]
    where: tuple[str, str] | None = None
    then: tuple[str, ...] = ()
    presence: bool = False


class Pair(Struct, frozen=True, omit_defaults=True):
    """The two search parameters that make up a composite one, ordered as in `code$value`. Both must
    match in the same repetition of the element `within`, where `""` is the resource itself."""

    names: tuple[str, str]
    within: str = ""


class Parameter(Struct, frozen=True, omit_defaults=True):
    """A search parameter of one resource type.

    `targets` are the types that a reference can point to; empty means any. A code without a system
    gets it from `value_set`. `compartment` is true if the parameter refers to the resource's
    patient, and `identifier` if its values are Identifiers. For a composite parameter, `pairs`
    lists the pairs of parameters that it combines, of which one must match.
    """

    name: str
    kind: Kind
    paths: tuple[Path, ...] = ()
    targets: tuple[str, ...] = ()
    value_set: str = ""
    compartment: bool = False
    identifier: bool = False
    phonetic: bool = False
    pairs: tuple[Pair, ...] = ()


class ResourceType(Struct, frozen=True):
    """The definition of a resource type. `mandatory` and `summary` list its required and summary
    fields. `choices` maps a field such as `valueString` to its base name, `value`. `compartment`
    lists the search parameters that put a resource in a patient's compartment."""

    mandatory: frozenset[str]
    summary: frozenset[str]
    choices: dict[str, str]
    compartment: tuple[str, ...]
    parameters: tuple[Parameter, ...]


class Invariant(Struct, frozen=True, omit_defaults=True):
    """A FHIR invariant of severity `error`. `element`, if set, names the field to blame for it."""

    key: str
    text: str
    expression: Expression
    element: str = ""


class Definitions(Struct, frozen=True):
    """The content of definitions.json. `common` lists the search parameters that all types share.
    `bindings` names the required value set for each type and element. `value_sets` has each value
    set's codes by system. No codes are listed for a system that HL7 does not maintain. `invariants`
    has each type's list of `Invariant`, which is decoded on first use."""

    source: str
    common: tuple[Parameter, ...]
    resources: dict[str, ResourceType]
    bindings: dict[str, dict[str, str]]
    value_sets: dict[str, dict[str, frozenset[str]]]
    invariants: dict[str, Raw]


TEXT: Final = files(__name__).joinpath("definitions.json").read_bytes()
R4: Final = json.decode(TEXT, type=Definitions)
