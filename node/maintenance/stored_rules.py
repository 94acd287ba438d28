"""Recognizes a state that was written under other rules than those of a release.

The rules version alone cannot tell, because development builds change the rules without raising it.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct, msgpack

from chain.errors import InvalidMessage
from ledger.rules import TABLES
from ledger.schema.retired import RELEASED_CARD, RETIRED_PREFIXES
from ledger.versions import RULE_SETS
from node.operator.errors import ObsoleteStoreFormat
from node.operator.software import check_software, installed_software

_DECODERS: Final[dict[bytes, Callable[[bytes], object]]] = {
    **dict.fromkeys(RETIRED_PREFIXES, bytes),  # Nothing reads these, so any entry will do.
    b"card/": RELEASED_CARD.decode,
    **{table.prefix: table.decode for table in TABLES.values()},
}
_PREFIXES: Final = sorted(_DECODERS)


class _AnyParameters(Struct):
    """The part of the parameters that every release can decode."""

    rules_version: int = 1


def rules_version_in(parameters: bytes) -> int:
    """Returns the rules version in the encoded `parameters` of any release."""
    return msgpack.decode(parameters[1:], type=_AnyParameters).rules_version


def check_state(entries: Iterable[tuple[bytes, bytes]], rules_version: int) -> None:
    """Decodes the `entries` of a state that names `rules_version`. Raises `UpgradeRequired` if that
    is too new, and `ObsoleteStoreFormat` for an entry that no release writes.

    Rule out damage and forgery first, because they would be blamed on the rules.
    """
    if rules_version > max(RULE_SETS):
        check_software(installed_software(), rules_version, None)
    for key, value in entries:
        if not _is_decodable(key, value):
            table = key.partition(b"/")[0].decode("ascii", "replace")
            raise ObsoleteStoreFormat(f"the state's table {table} was written under other rules")


def _is_decodable(key: bytes, value: bytes) -> bool:
    # No prefix starts with another one, so only the last one up to the key can match.
    prefix = _PREFIXES[bisect_right(_PREFIXES, key) - 1]
    if not key.startswith(prefix):
        return False
    try:
        _DECODERS[prefix](value)
    except InvalidMessage:
        return False
    return True
