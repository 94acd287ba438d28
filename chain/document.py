"""Converts Medlock's data structures (msgspec structs) to and from JSON.

Identifiers and hashes are hex, other bytes are unpadded base64url, and structs are objects whose
tag, if any, is in `type`. Decoding is as strict as for the binary form, and errors name the field.
"""

import base64
import binascii
from collections.abc import Mapping
from functools import cache
from typing import Any, Final, cast, get_args

import msgspec
from msgspec import inspect

from chain.codec import default_of, invalid_field
from chain.errors import InvalidMessage

TYPE_FIELD: Final = "type"


def to_document(value: Any) -> Any:
    """Converts a msgspec struct, or plain JSON data, to JSON-serializable data."""
    return _to(value, _type_info(type(value)))


def from_document[T](
    shape: type[T], document: Any, field: str = "", *, ignore_unknown: bool = False
) -> T:
    """Converts JSON data to the type `shape`. Raises `InvalidMessage` naming the first bad field.

    Unknown fields are errors unless `ignore_unknown` is set, which is only for API responses.
    """
    plain = _from(document, _type_info(shape), field, lenient=ignore_unknown)
    try:
        return msgspec.convert(plain, shape)
    except msgspec.ValidationError as error:
        raise invalid_field("document.wrong_value", error, shape, field) from None


def schema(shape: Any, components: dict[str, Any] | None = None) -> dict[str, Any]:
    """Returns the JSON Schema (2020-12) of the type `shape`. By default, it is self-contained.

    Given an OpenAPI document's `components`, puts each struct's schema there and refers to it.
    """
    return _schema(_type_info(shape), components)


_PLAIN: Final = (str, int, float, type(None))
"""Common field types that JSON supports directly, so that their values can skip conversion."""
_SCALARS: Final = (
    inspect.IntType | inspect.StrType | inspect.BoolType | inspect.LiteralType | inspect.NoneType
)
_TYPES: Final[dict[Any, inspect.Type]] = {}


def _type_info(shape: Any) -> inspect.Type:
    if shape not in _TYPES:
        _TYPES[shape] = inspect.type_info(shape)
    return _TYPES[shape]


def _is_hex(kind: inspect.Type) -> bool:
    if isinstance(kind, inspect.UnionType):  # an optional field
        return any(map(_is_hex, kind.types))
    extra = kind.extra if isinstance(kind, inspect.Metadata) else None
    return bool(extra and extra.get("form") == "hex")


def _unwrap(kind: inspect.Type) -> inspect.Type:
    while isinstance(kind, inspect.Metadata):
        kind = kind.type
    return kind


def _item_type(kind: inspect.Type) -> inspect.Type:
    bare = _unwrap(kind)
    options = bare.types if isinstance(bare, inspect.UnionType) else (bare,)
    for option in map(_unwrap, options):
        if isinstance(option, inspect.VarTupleType | inspect.ListType):
            return option.item_type
    return inspect.AnyType()


def _to(value: Any, kind: inspect.Type) -> Any:
    if isinstance(value, msgspec.Struct):
        return _struct_to(value, cast("inspect.StructType", _type_info(type(value))))
    if isinstance(value, bytes):
        return value.hex() if _is_hex(kind) else _base64url(value)
    if isinstance(value, tuple | list):
        item = _item_type(kind)
        return [_to(element, item) for element in value]
    if isinstance(value, dict):
        return {key: _to(element, inspect.AnyType()) for key, element in value.items()}
    return value


def _struct_to(value: msgspec.Struct, kind: inspect.StructType) -> dict[str, Any]:
    document = {} if kind.tag is None else {TYPE_FIELD: kind.tag}
    for declared in kind.fields:
        field = getattr(value, declared.name)
        document[declared.encode_name] = (
            field if type(field) in _PLAIN else _to(field, declared.type)
        )
    return document


def _from(document: Any, kind: inspect.Type, field: str, *, lenient: bool) -> Any:
    """Converts the JSON value `document` to the nested lists that `msgspec.convert` expects for the
    type `kind`. If `lenient` is true, unknown fields are ignored."""
    bare = _unwrap(kind)
    match bare:
        case inspect.StructType():
            return _struct_from(document, bare, field, lenient=lenient)
        case inspect.UnionType():
            return _union_from(document, bare, field, lenient=lenient)
        case inspect.VarTupleType() | inspect.ListType():
            if not isinstance(document, list):
                raise InvalidMessage("document.wrong_type", field, "expected an array")
            return [
                _from(element, bare.item_type, f"{field}[{index}]", lenient=lenient)
                for index, element in enumerate(document)
            ]
        case inspect.TupleType(item_types=kinds):
            if not isinstance(document, list) or len(document) != len(kinds):
                raise InvalidMessage("document.wrong_type", field, f"expected {len(kinds)} items")
            return [
                _from(document[index], item_kind, f"{field}[{index}]", lenient=lenient)
                for index, item_kind in enumerate(kinds)
            ]
        case inspect.BytesType():
            return _bytes_from(document, hexadecimal=_is_hex(kind), field=field)
        case _:
            return document


def _struct_from(
    document: Any, kind: inspect.StructType, field: str, *, lenient: bool
) -> list[Any] | dict[str, Any]:
    if not isinstance(document, Mapping):
        raise InvalidMessage("document.wrong_type", field, "expected an object")
    known = {declared.encode_name for declared in kind.fields}
    if kind.tag is not None:
        known.add(TYPE_FIELD)
    for number, name in enumerate(document, start=1):
        if name not in known and not lenient:
            # Errors never echo the input, so identify the field by its position.
            raise InvalidMessage(
                "document.unknown_field",
                f"{field}.*".lstrip("."),
                f"field number {number} is unknown; expected one of: {', '.join(sorted(known))}",
            )
    values: list[Any] = [] if kind.tag is None else [kind.tag]
    scalars = _scalar_fields(kind.cls)
    for declared in kind.fields:
        if declared.encode_name in scalars and declared.encode_name in document:
            values.append(document[declared.encode_name])
            continue
        pointer = f"{field}.{declared.encode_name}" if field else declared.encode_name
        if declared.encode_name in document:
            values.append(
                _from(document[declared.encode_name], declared.type, pointer, lenient=lenient)
            )
        elif not declared.required:
            values.append(_default(declared))
        else:
            raise InvalidMessage("document.missing_field", pointer)
    if kind.array_like:
        return values
    return {
        declared.encode_name: value for declared, value in zip(kind.fields, values, strict=True)
    }


@cache
def _scalar_fields(shape: Any) -> frozenset[str]:
    """Returns the JSON names of a struct's integers, strings and Booleans. These fields need no
    conversion, and skipping it halves the time to decode a large response."""

    def is_scalar(kind: inspect.Type) -> bool:
        bare = _unwrap(kind)
        if isinstance(bare, inspect.UnionType):
            return all(map(is_scalar, bare.types))
        return isinstance(bare, _SCALARS)

    fields = cast("inspect.StructType", _type_info(shape)).fields
    return frozenset(field.encode_name for field in fields if is_scalar(field.type))


def _default(field: inspect.Field) -> Any:
    return msgspec.to_builtins(default_of(field), builtin_types=(bytes,))


def _union_from(document: Any, kind: inspect.UnionType, field: str, *, lenient: bool) -> Any:
    if document is None and kind.includes_none:
        return None
    structs = [
        option for option in map(_unwrap, kind.types) if isinstance(option, inspect.StructType)
    ]
    if len(structs) == 1 and structs[0].tag is None:
        return _struct_from(document, structs[0], field, lenient=lenient)
    if structs and isinstance(document, Mapping):
        for struct in structs:
            if struct.tag == document.get(TYPE_FIELD):
                return _struct_from(document, struct, field, lenient=lenient)
        raise InvalidMessage("document.unknown_type", f"{field}.{TYPE_FIELD}".lstrip("."))
    for option in kind.types:
        if not isinstance(_unwrap(option), inspect.NoneType):
            return _from(document, option, field, lenient=lenient)
    return document


def _bytes_from(document: Any, *, hexadecimal: bool, field: str) -> bytes:
    if not isinstance(document, str):
        raise InvalidMessage("document.wrong_type", field, "expected a string")
    try:
        raw = bytes.fromhex(document) if hexadecimal else _unbase64url(document)
    except ValueError, binascii.Error:
        form = "hex" if hexadecimal else "base64url"
        raise InvalidMessage("document.wrong_value", field, f"expected {form}") from None
    if document != (raw.hex() if hexadecimal else _base64url(raw)):
        raise InvalidMessage("document.wrong_value", field, "not canonical hex or base64url")
    return raw


def _base64url(value: bytes) -> str:
    return base64.urlsafe_b64encode(value, padded=False).decode()


def _unbase64url(text: str) -> bytes:
    return base64.b64decode(text, b"-_", padded=False, ignorechars=b"")


def _schema(kind: inspect.Type, components: dict[str, Any] | None) -> dict[str, Any]:  # noqa: C901, PLR0911 - a single exhaustive match
    bare = _unwrap(kind)
    match bare:
        case inspect.StructType() | inspect.TypedDictType():
            return _struct_schema(bare, components)
        case inspect.UnionType():
            return {"anyOf": [_schema(option, components) for option in bare.types]}
        case inspect.VarTupleType() | inspect.ListType():
            bounds = {"minItems": bare.min_length, "maxItems": bare.max_length}
            return {"type": "array", "items": _schema(bare.item_type, components)} | _without_none(
                bounds
            )
        case inspect.BytesType():
            return _bytes_schema(bare, hexadecimal=_is_hex(kind))
        case inspect.IntType():
            return {"type": "integer"} | _without_none({"minimum": bare.ge, "maximum": bare.le})
        case inspect.StrType():
            bounds = {"minLength": bare.min_length, "maxLength": bare.max_length}
            pattern = bare.pattern and bare.pattern.replace(r"\Z", "$")
            return {"type": "string"} | _without_none(bounds | {"pattern": pattern})
        case inspect.LiteralType():
            return {"enum": list(bare.values)}
        case inspect.FloatType():
            return {"type": "number"}
        case inspect.BoolType():
            return {"type": "boolean"}
        case inspect.NoneType():
            return {"type": "null"}
        case inspect.DictType():
            return {"type": "object", "additionalProperties": _schema(bare.value_type, components)}
        case _:
            return {}


def _struct_schema(
    kind: inspect.StructType | inspect.TypedDictType, components: dict[str, Any] | None
) -> dict[str, Any]:
    properties = {field.encode_name: _schema(field.type, components) for field in kind.fields}
    required = [field.encode_name for field in kind.fields if field.required]
    for field in kind.fields:
        if isinstance(kind, inspect.StructType) and not field.required:
            properties[field.encode_name]["default"] = _to(default_of(field), field.type)
    if isinstance(kind, inspect.StructType) and kind.tag is not None:
        properties = {TYPE_FIELD: {"const": kind.tag}} | properties
        required = [TYPE_FIELD, *required]
    title = "".join(part.__name__ for part in (*get_args(kind.cls), kind.cls))
    described = {
        "type": "object",
        "title": title,
        "properties": properties,
        "required": required,
        "additionalProperties": False,
    }
    # Only the web app's self-contained schemas describe the binary form.
    if components is None and isinstance(kind, inspect.StructType) and not kind.array_like:
        described["x-encoded-by-name"] = True
    # A second type with the same name stays inline.
    if components is None or components.setdefault(title, described) != described:
        return described
    return {"$ref": f"#/components/schemas/{title}"}


def _bytes_schema(kind: inspect.BytesType, *, hexadecimal: bool) -> dict[str, Any]:
    if not hexadecimal:
        return {"type": "string", "contentEncoding": "base64url", "pattern": "^[A-Za-z0-9_-]*$"}
    bounds = f"{2 * (kind.min_length or 0)},{2 * kind.max_length if kind.max_length else ''}"
    return {"type": "string", "pattern": f"^[0-9a-f]{{{bounds}}}$"}


def _without_none(bounds: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in bounds.items() if value is not None}
