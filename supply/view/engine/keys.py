"""The four kinds of key under which the view stores things.

Each subclass names one table, such as the items, and its fields select an entry. Keys are stored as
MessagePack, which sorts numbers correctly and lets a query select by the first fields. Values are
stored as JSON, because a sum of amounts can exceed 64 bits.
"""

from functools import cache
from typing import Any, Final, get_args

from msgspec import Struct, json, msgpack

encode_key: Final = msgpack.Encoder().encode
encode_value: Final = json.Encoder().encode
AFTER_ALL: Final = b"\xff"
"""Sorts after every position, and after every field of a key."""
_ARRAY: Final = 0x90


class Key(Struct, frozen=True, array_like=True, gc=False, cache_hash=True):
    """The base class of all keys. Each table needs its own `tag`."""


class Cell[V](Key, frozen=True):
    """A value that rules read and replace."""


class Counter[P](Key, frozen=True):
    """Amounts by part. Rules add to them without reading them, so two facts do not depend on each
    other just because they change the same total."""


class Row[V](Key, frozen=True):
    """An output of a rule, such as a finding. Only queries read rows."""


class Index(Key, frozen=True):
    """A list of facts, such as those that name an item. It does not depend on any rule."""


def prefix_of(table: type[Key], *fields: object) -> bytes:
    """Returns the bytes that start every key of `table` with these first `fields`."""
    length = 1 + len(table.__struct_fields__)
    start = encode_key((table.__struct_config__.tag, *fields))
    return bytes([_ARRAY + length]) + start[1:]


@cache
def key_decoder(table: type[Key]) -> msgpack.Decoder[Any]:
    return msgpack.Decoder(table)


@cache
def value_decoder(table: type[Key]) -> json.Decoder[Any]:
    """Returns the decoder for a cell's or row's value."""
    return json.Decoder(_parameter_of(table))


@cache
def parts_decoder(table: type[Key]) -> json.Decoder[Any]:
    """Returns the decoder for a list of a counter's parts."""
    return json.Decoder(list[_parameter_of(table)])  # type: ignore[misc]


def _parameter_of(table: type[Key]) -> Any:
    (base,) = table.__orig_bases__  # type: ignore[attr-defined]
    (parameter,) = get_args(base)
    return parameter
