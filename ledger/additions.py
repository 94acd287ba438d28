"""Hides what later rules versions add to the formats, until the members activate them (ADR 0062).

Newer software first decodes input with the types that the older software has. Both therefore reject
the same bytes, with the same error.
"""

from collections.abc import Sequence
from functools import cache
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

from msgspec import defstruct, field, structs

from chain.codec import Codec, Record
from chain.genesis import Parameters
from ledger.schema.consent import AccessLog, AccessRequest, ConsentGrant, ProxyAppoint, ProxyName
from ledger.schema.consortium import GatewayStore
from ledger.schema.discovery import DiscoveryAction, DiscoveryAsk
from ledger.schema.fields import BasisKind, Deferred
from ledger.schema.goods import EventStrike
from ledger.schema.quality import RecallAcknowledge, RecallMatch

ADDITIONS: Final[dict[int, tuple[object, ...]]] = {
    2: (
        EventStrike,
        RecallMatch,
        ProxyName,
        *get_args(DiscoveryAction),
        (Parameters, "discoveries_max"),
        (AccessRequest, "signed"),
        (ConsentGrant, "request"),
        (ConsentGrant, "reason"),
        (Parameters, "transfer_days"),
        (BasisKind, "lookup"),
        (AccessLog, "user"),
        (ProxyAppoint, "except_restricted"),
    ),
    3: (
        (DiscoveryAsk, "user"),
        GatewayStore,
        (Deferred, "replica"),
        (RecallAcknowledge, "incomplete"),
    ),
}
"""What each rules version after the first adds: a member of a union, such as an action, as its
class; a field or parameter as `(class, name)`; and a value of a `Literal` as `(Role, value)`."""


def added_after(version: int) -> list[object]:
    """Returns the entries of `ADDITIONS` that the rules `version` does not have."""
    return [addition for since, added in ADDITIONS.items() if since > version for addition in added]


@cache
def in_version[T](codec: Codec[T], version: int) -> Codec[T]:
    """Returns a codec that decodes like `codec`, but only the values of the rules `version`."""
    hidden = added_after(version)
    shape = _without(codec.shape, hidden) if hidden else codec.shape
    return codec if shape == codec.shape else _EarlierCodec(codec, shape)


class _EarlierCodec[T](Codec[T]):
    """Checks input against an earlier `shape`, and returns instances of the current types."""

    def __init__(self, current: Codec[T], shape: Any) -> None:
        super().__init__(shape, name=current.name, bytes_max=current.bytes_max)
        self._current = current

    def decode(self, raw: bytes) -> T:
        super().decode(raw)
        return self._current.decode(raw)

    def decode_all(self, raws: Sequence[bytes]) -> list[T] | None:
        return None if super().decode_all(raws) is None else self._current.decode_all(raws)


def _without(shape: Any, hidden: list[object]) -> Any:
    """Returns the type `shape` without the `hidden` additions, at every depth."""
    origin: Any = get_origin(shape)
    parts = get_args(shape)
    if origin is None:
        is_record = isinstance(shape, type) and issubclass(shape, Record)
        return _record_without(shape, hidden) if is_record else shape
    if origin is Literal:
        return origin[tuple(part for part in parts if (shape, part) not in hidden)]
    if origin is Annotated:
        return origin[_without(parts[0], hidden), *parts[1:]]
    generic: Any = Union if origin is UnionType else origin
    return generic[tuple(_without(part, hidden) for part in parts if part not in hidden)]


def _record_without(record: type[Record], hidden: list[object]) -> type:
    current, config = structs.fields(record), record.__struct_config__
    earlier = [
        (
            declared.name,
            _without(declared.type, hidden),
            field(default=declared.default, name=declared.encode_name),
        )
        for declared in current
        if (record, declared.name) not in hidden
    ]
    if [shape for _, shape, _ in earlier] == [declared.type for declared in current]:
        return record
    return defstruct(
        record.__name__, earlier, bases=(Record,), tag=config.tag, array_like=config.array_like
    )
