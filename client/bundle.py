"""Reads a FHIR bundle or single resource exported by a hospital's own system.

Only the file's structure is checked here. The gateway validates the resources and decides whose
records they are. Errors never contain clinical content, only a position such as `entry[3]`.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from chain.errors import InvalidMessage
from chain.exact_json import Value, below, parse

_BUNDLE_TYPES: Final = ("transaction", "collection")
"""The accepted Bundle types. A batch is excluded because it is not stored atomically."""


def read_entries(raw: bytes) -> list[tuple[dict[str, Value], dict[str, Value]]]:
    """Parses a FHIR JSON file and returns an (entry, resource) pair for each Bundle entry. A file
    with a single resource or a document Bundle counts as one entry.

    An entry without a `request` gets one that creates its resource, so that the entries form a
    FHIR transaction. Raises `InvalidMessage` (`json.*`, `bundle.*`) with a position.
    """
    document = _object(parse(raw), "")
    if document.get("resourceType") != "Bundle" or document.get("type") == "document":
        return [_entry({"resource": document}, document, "")]
    if document.get("type") not in _BUNDLE_TYPES:
        cause = "expected a transaction, collection or document Bundle"
        raise InvalidMessage("bundle.unsupported_type", "type", cause)
    entries = document.get("entry")
    if not isinstance(entries, list) or not entries:
        raise InvalidMessage("bundle.no_entries", "entry", "expected an array of resources")
    found = []
    for index, unchecked in enumerate(entries):
        entry, field = _object(unchecked, f"entry[{index}]"), f"entry[{index}].resource"
        request = _object(entry.get("request", {"method": "POST"}), f"entry[{index}].request")
        if request.get("method") not in ("POST", "PUT"):
            field = f"entry[{index}].request.method"
            raise InvalidMessage("bundle.unsupported_method", field, "expected POST or PUT")
        found.append(_entry(entry, _object(entry.get("resource"), field), field))
    return found


def _entry(
    entry: dict[str, Value], resource: dict[str, Value], field: str
) -> tuple[dict[str, Value], dict[str, Value]]:
    kind = resource.get("resourceType")
    if not isinstance(kind, str):
        cause = "expected a resource type name"
        raise InvalidMessage("bundle.no_type", below(field, "resourceType"), cause)
    if is_privacy_consent(resource):
        cause = "this Consent is not a record; use medlock consent grant or medlock access request"
        raise InvalidMessage("bundle.consent", below(field, "resourceType"), cause)
    return {"request": {"method": "POST", "url": kind}, **entry}, resource


def is_privacy_consent(resource: dict[str, Value]) -> bool:
    """Returns whether `resource` is a FHIR Consent about who may read records. Such consents belong
    on the ledger, and are not stored as records. The check ignores the letter case and the system
    of the Consent's codes, because FHIR searches can ignore them too."""
    scopes = (
        str(coding.get("code")).casefold() for _, coding in objects_at(resource, ("scope.coding",))
    )
    return resource.get("resourceType") == "Consent" and "patient-privacy" in scopes


def objects_at(
    value: dict[str, Value], paths: Iterable[str]
) -> Iterator[tuple[str, dict[str, Value]]]:
    """Yields each JSON object in `value` at one of the dotted `paths`, such as `entry.item`,
    together with its exact position, such as `entry[2].item`."""
    for path in paths:
        name, _, rest = path.partition(".")
        if (member := value.get(name)) is None:
            continue
        items = member if isinstance(member, list) else [member]
        for index, element in enumerate(items):
            if not isinstance(element, dict):
                continue
            place = f"{name}[{index}]" if items is member else name
            if rest:
                for at, inner in objects_at(element, (rest,)):
                    yield f"{place}.{at}", inner
            else:
                yield place, element


def _object(value: Value, field: str) -> dict[str, Value]:
    if not isinstance(value, dict):
        raise InvalidMessage("bundle.wrong_type", field, "expected an object")
    return value
