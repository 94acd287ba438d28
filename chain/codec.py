"""Canonical MessagePack: one value, one encoding, or a refusal.

Every encoding opens with a format version (itself a MessagePack integer, so a stream reader sees
two objects: version and value). A decoder accepts exactly the bytes that the encoder would write,
which rules out floats, extension types, long integer forms, unknown fields and trailing bytes.
Depth is limited by the shapes, which are not recursive; counts by the field types; size here.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec import inspect

from chain.errors import InvalidMessage

FORMAT_VERSION: Final = 1
_VERSION_BYTE: Final = bytes([FORMAT_VERSION])
_INDEX: Final = re.compile(r"\[(\d+|\.\.\.)\]")
_QUOTES_INPUT: Final = ("Invalid enum value", "Invalid value", "Object contains unknown field")
_INVALID_VALUE: Final = "a value with no meaning here"
_ENCODE: Final = msgspec.msgpack.Encoder().encode


class Value(msgspec.Struct, frozen=True, gc=False):
    """Base of what a node holds in memory by the thousand: immutable, made in a tenth of the time
    of a dataclass, never part of a cycle and so nothing to the garbage collector. What may be part
    of one says `gc=True`."""


class Record(Value, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base of everything stored or sent: immutable, its fields in a fixed order."""


T = TypeVar("T")


class Codec(Generic[T]):
    """Encodes and decodes one shape.

    `shape` is a `Record` or a union of tagged ones; `name` begins the field pointers of errors;
    `bytes_max` bounds an encoding, checked before a byte is looked at. An `open_ended` shape may
    be followed by fields of later releases, which are ignored: never for what is hashed or signed.
    """

    def __init__(self, shape: Any, *, name: str, bytes_max: int, open_ended: bool = False) -> None:
        self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(shape)
        self.shape = shape
        self.name = name
        self.bytes_max = bytes_max
        self.open_ended = open_ended

    def encode(self, value: T) -> bytes:
        """The canonical bytes. The caller keeps our own values within `bytes_max`."""
        return _VERSION_BYTE + _ENCODE(value)

    def decode(self, raw: bytes) -> T:
        """The value, or `InvalidMessage` (`codec.*`) with a pointer to the field."""
        if len(raw) > self.bytes_max:
            raise InvalidMessage(
                "codec.too_large", self.name, f"{len(raw)} bytes, at most {self.bytes_max}"
            )
        if not raw:
            raise InvalidMessage("codec.malformed", self.name, "no bytes")
        if raw[0] != FORMAT_VERSION:
            raise _version_error(raw[0], self.name)
        body = raw[1:]
        try:
            value = self._decoder.decode(body)
        except msgspec.ValidationError as error:
            cause, path = cause_of(error)
            raise InvalidMessage(
                "codec.wrong_type", field_pointer(self.shape, path, self.name), cause
            ) from None
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise InvalidMessage("codec.malformed", self.name, "not MessagePack") from None
        if _ENCODE(value) != body and not self.open_ended:
            raise InvalidMessage(
                "codec.not_canonical", self.name, "another encoding of the same value"
            )
        return value

    def decode_all(self, raws: Sequence[bytes]) -> list[T] | None:
        """`decode` of each, faster for many. None where it would refuse one: ask it why."""
        if max(map(len, raws), default=0) > self.bytes_max:
            return None
        decode = self._decoder.decode
        values = []
        try:
            for raw in raws:
                value = decode(raw[1:])
                if _VERSION_BYTE + _ENCODE(value) != raw:
                    return None
                values.append(value)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return None
        return values


def cause_of(error: msgspec.ValidationError) -> tuple[str, str]:
    """The cause in msgspec's words, and its index path. Where those words quote what was sent (it
    does so for values that no literal or tag allows), they are replaced."""
    cause, _, path = str(error).partition(" - at `$")
    return (_INVALID_VALUE if cause.startswith(_QUOTES_INPUT) else cause), path


def field_pointer(shape: Any, path: str, name: str, packed: bytes = b"") -> str:
    """Turns msgspec's index path into `shape` ("[2][0]") into field names below `name`.

    Within a union of shapes only the value tells the names: give it as `packed` MessagePack.
    """
    return "".join((name, *_field_names(inspect.type_info(shape), path, packed))).lstrip(".")


def _version_error(version: int, name: str) -> InvalidMessage:
    if FORMAT_VERSION < version < 0x80:
        return InvalidMessage(
            "codec.version_unsupported",
            name,
            f"format version {version}, this release reads {FORMAT_VERSION}: upgrade Medlock",
        )
    return InvalidMessage("codec.malformed", name, "does not open with a format version")


def _field_names(kind: inspect.Type, path: str, packed: bytes) -> Iterator[str]:
    for match in _INDEX.finditer(path):
        index, items = match.group(1), _items(packed)
        kind = _resolve(kind, items)
        packed = items[int(index)] if index != "..." and int(index) < len(items) else b""
        if isinstance(kind, inspect.StructType) and index != "...":
            position = int(index) - (kind.tag is not None)
            if not 0 <= position < len(kind.fields):
                yield ".type"
                return
            yield f".{kind.fields[position].name}"
            kind = kind.fields[position].type
        elif isinstance(kind, inspect.VarTupleType | inspect.ListType):
            yield "[]" if index == "..." else f"[{index}]"
            kind = kind.item_type
        else:
            yield f"[{index}]"
            kind = inspect.AnyType()


def _items(packed: bytes) -> list[bytes]:
    """The elements of an array, not decoded; none if it is no array."""
    try:
        return [bytes(each) for each in msgspec.msgpack.decode(packed, type=list[msgspec.Raw])]
    except (msgspec.DecodeError, RecursionError):
        return []


def _resolve(kind: inspect.Type, items: list[bytes]) -> inspect.Type:
    """The type without its annotations; of a union, the shape that the array of `items` has."""
    while isinstance(kind, inspect.Metadata):
        kind = kind.type
    if isinstance(kind, inspect.UnionType) and items:
        for each in kind.types:
            if isinstance(each, inspect.StructType) and (
                each.tag is None or _ENCODE(each.tag) == items[0]
            ):
                return each
    return kind
