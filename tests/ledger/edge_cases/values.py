"""Generates edge-case values for every field of a struct from its type alone."""

from collections.abc import Iterator
from functools import cache
from typing import Any, Final, NamedTuple

from msgspec import inspect
from msgspec.structs import replace

from chain.keys import ED25519, EncryptionKey
from chain.types import PUBLIC_KEY_BYTES, SIGNATURE_BYTES
from tests.ledger.harness import digest
from tests.support.encryption import hybrid_key

Steps = tuple[str | int, ...]
"""The field names and indices that lead from an action to a nested value."""

TEXTS: Final = (
    "",
    " ",
    "a",
    "0",
    "3\0\0",
    "a\nb",
    "\x1b[2J",
    "../../etc",
    "a/b",
    "~a",
    "a:1",
    "a:0",
    "a:65536",
    "[::1]:1",
    "[::1:1",
    "user@a:1",
    "GET / HTTP/1.1",
    "%00",
    "\u202egnp",
    "e\u0301",
    "\U0001f9ea",
)
ORDER_8: Final = 325606250916557431795983626356110631294008115727848805560023387167927233504
HALF_KEY: Final = ED25519 + bytes.fromhex("e15fa59a903aa7fd8b81d287da948b45") + bytes(16)
"""An invalid point. Half of a scenario's own key would be a valid point in some runs."""
KEYS: Final = (
    EncryptionKey(0, bytes(32)),
    EncryptionKey(1, b"e" * 32),
    EncryptionKey(2, b""),
    hybrid_key(bytes(32)),
    hybrid_key(ORDER_8.to_bytes(32, "little")),
    hybrid_key(b"\xff" * 32),
    EncryptionKey(2, bytes(32)),
    EncryptionKey(2, b"\xff" * 1_184 + b"e" * 32),
    hybrid_key(b"v" * 32),
)
LONGEST_BYTES: Final = 5_000
"""The length used for types without a limit."""
_type_info: Final = cache(inspect.type_info)


class FieldLocation(NamedTuple):
    """A value inside an action. `field` is its path in the type, without indices, and with tags for
    the members of unions."""

    field: str
    steps: Steps
    kind: inspect.Type
    value: Any


def fields_of(shape: Any) -> set[str]:
    """Returns the paths of all leaf fields of a type, including nested structs and list
    elements."""
    return set(_fields(inspect.type_info(shape), ""))


def locations_of(action: Any) -> Iterator[FieldLocation]:
    """Yields every value inside `action`, using only the first element of each list."""
    return _locations(_type_info(type(action)), action, "", ())


def replaced(value: Any, steps: Steps, changed: Any) -> Any:
    """Returns `value` with `changed` substituted at the path `steps`."""
    match steps:
        case ():
            return changed
        case (str() as name, *rest):
            return replace(value, **{name: replaced(getattr(value, name), tuple(rest), changed)})
        case (int() as index, *rest):
            element = replaced(value[index], tuple(rest), changed)
            return (*value[:index], element, *value[index + 1 :])
        case _:
            raise AssertionError(steps)


def edge_values(location: FieldLocation) -> list[Any]:
    """Returns the edge-case values for a location. Their number and order depend only on its
    type."""
    found = [None] if _is_optional(location.kind) else []
    for kind in _alternatives(location.kind):
        found += _edge_values(kind, location.value)
    return found


def _edge_values(kind: inspect.Type, value: Any) -> list[Any]:  # noqa: PLR0911 - one for each type
    match kind:
        case inspect.BytesType():
            return _edge_bytes(kind, value)
        case inspect.IntType(ge=lowest, le=highest):
            assert lowest is not None
            assert highest is not None
            return sorted({lowest - 1, lowest, lowest + 1, highest - 1, highest, highest + 1})
        case inspect.StrType(max_length=limit):
            long = limit or 32
            return [*TEXTS, "a" * long, "a" * (long + 1)]
        case inspect.BoolType():
            return [not value, 2]
        case inspect.LiteralType(values=words):
            return ["", "other", *words]
        case inspect.VarTupleType(max_length=limit):
            return [(), value[:1] * 2, value[:1] * ((limit or 100) + 1)]
        case inspect.TupleType():
            return [(), value and value[::-1]]
        case inspect.StructType(cls=cls) if cls is EncryptionKey:
            return list(KEYS)
        case _:
            return []


def _edge_bytes(kind: inspect.BytesType, value: bytes | None) -> list[Any]:
    shortest = kind.min_length or 0
    longest = kind.max_length or LONGEST_BYTES
    found = [bytes(shortest), b"\xff" * longest, bytes(longest + 1)]
    if shortest == 32:
        # The hash of an empty attachment, and small-order points for X25519 and Ed25519.
        found += [digest(""), ORDER_8.to_bytes(32, "little"), (1).to_bytes(32, "little")]
    if shortest in {PUBLIC_KEY_BYTES, SIGNATURE_BYTES}:
        numbers = (0, 1, ORDER_8, 2**256 - 1)
        found += [ED25519 + each.to_bytes(shortest - 1, "little") for each in numbers]
    if shortest == PUBLIC_KEY_BYTES:
        found.append(HALF_KEY)
    elif shortest > 16:
        # Ids begin with their owner's id.
        found.append((value or bytes(shortest))[:-16] + bytes(16))
    return found


def _bare(kind: inspect.Type) -> inspect.Type:
    while isinstance(kind, inspect.Metadata):
        kind = kind.type
    return kind


def _alternatives(kind: inspect.Type) -> list[inspect.Type]:
    """Returns the possible types of a value, excluding None."""
    kind = _bare(kind)
    kinds = kind.types if isinstance(kind, inspect.UnionType) else (kind,)
    return [bare for each in kinds if not isinstance(bare := _bare(each), inspect.NoneType)]


def _is_struct(kind: inspect.Type) -> bool:
    """Returns True if the value can only be a struct, so that only its fields have edge cases."""
    kinds = _alternatives(kind)
    return not _is_optional(kind) and all(isinstance(each, inspect.StructType) for each in kinds)


def _is_optional(kind: inspect.Type) -> bool:
    kind = _bare(kind)
    return isinstance(kind, inspect.UnionType) and kind.includes_none


def _inside(kind: inspect.Type, field: str) -> Iterator[tuple[str, str | int, inspect.Type]]:
    """Yields the components of a type as (field, step, type)."""
    match kind:
        case inspect.StructType(fields=fields):
            for each in fields:
                yield f"{field}.{each.name}".lstrip("."), each.name, each.type
        case inspect.VarTupleType(item_type=item):
            yield f"{field}[]", 0, item
        case inspect.TupleType(item_types=items):
            for index, each in enumerate(items):
                yield f"{field}[{index}]", index, each
        case _:
            pass


def _tagged(kind: inspect.Type, field: str, *, one_of_several: bool) -> str:
    if one_of_several and isinstance(kind, inspect.StructType):
        return f"{field}({kind.tag})"
    return field


def _fields(kind: inspect.Type, field: str) -> Iterator[str]:
    kinds = _alternatives(kind)
    for each in kinds:
        place = _tagged(each, field, one_of_several=len(kinds) > 1)
        for inner, _, inner_kind in _inside(each, place):
            if not _is_struct(inner_kind):
                yield inner
            yield from _fields(inner_kind, inner)


def _locations(kind: inspect.Type, value: Any, field: str, steps: Steps) -> Iterator[FieldLocation]:
    if steps:
        yield FieldLocation(field, steps, kind, value)
    kinds = _alternatives(kind)
    for each in kinds:
        if value in (None, ()) or (
            isinstance(each, inspect.StructType) and type(value) is not each.cls
        ):
            continue
        place = _tagged(each, field, one_of_several=len(kinds) > 1)
        for inner, step, inner_kind in _inside(each, place):
            at = getattr(value, step) if isinstance(step, str) else value[step]
            yield from _locations(inner_kind, at, inner, (*steps, step))
