"""Helpers that check the JSON Schemas in an OpenAPI document."""

from collections.abc import Iterator
from typing import Any

KEYWORDS = {
    "$ref", "additionalProperties", "anyOf", "const", "contentEncoding", "contentMediaType",
    "default", "description", "enum", "items", "maxItems", "maxLength", "maximum", "minItems",
    "minLength", "minimum", "pattern", "properties", "required", "title", "type",
}  # fmt: skip
TYPES = {"object", "array", "string", "integer", "number", "boolean", "null"}


def schemas_in(document: Any) -> Iterator[dict[str, Any]]:
    """Yields every schema of the document, including nested ones."""
    if isinstance(document, list):
        for each in document:
            yield from schemas_in(each)
    elif isinstance(document, dict):
        for name, value in document.items():
            if name == "schema":
                yield from nested(value)
            else:
                yield from schemas_in(value)


def nested(schema: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield schema
    for each in schema.get("properties", {}).values():
        yield from nested(each)
    for each in schema.get("anyOf", []):
        yield from nested(each)
    for name in ("items", "additionalProperties"):
        if isinstance(schema.get(name), dict):
            yield from nested(schema[name])
