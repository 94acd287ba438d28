"""A hypothetical next software version, with version 4 of the rules and 3 of the wire format.

    python -m tests.support.next_version run --dir DIR

Its rules add one action and one stricter check, its transaction batches add one field, and its
store adds one key. As a program, it also adds a parameter, a role, and a field of an action and of
a stored entry. A class cannot gain a field at run time, so the program edits the product's source
as it is imported. `EDITS` is all that a real release would have to write for these additions.
"""

# ruff: noqa: E402 - the edits must precede the product's imports

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib import import_module
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Final
from unittest.mock import patch

EDITS: Final = {
    "chain.types": {'    "research",\n': '    "biobank",\n'},
    "chain.genesis": {
        "    rules_version: Positive = 1\n": "    bulletins_max: Unsigned = 1_000\n",
        "PARAMETER_RANGES: Final = {\n": '    "bulletins_max": Range(1, 9_999, "a limit"),\n',
    },
    "ledger.schema.identity": {
        "    encryption_key: EncryptionKey\n    purposes: Purposes = ()\n": (
            "    ward: Unsigned = 0\n"
        ),
        "    general: CategoryId | None = None\n": "    ward: Unsigned = 0\n",
    },
    "ledger.identity.principals": {
        "        request.principal.generation,\n": "        ward=action.ward,\n"
    },
    "ledger.additions": {
        'a `Literal` as `(Role, value)`."""\n': """
from chain.genesis import Parameters
from chain.types import Role
from ledger.schema.identity import PrincipalEnroll
ADDITIONS[4] = ((Parameters, "bulletins_max"), (PrincipalEnroll, "ward"), (Role, "biobank"))
"""
    },
}
"""By module, the text to insert after each piece of its source."""
_GET_CODE: Final = SourceFileLoader.get_code


def edited(source: str, edits: dict[str, str]) -> str:
    for before, added in edits.items():
        assert source.count(before) == 1, f"the source must contain {before!r} once"
        source = source.replace(before, before + added)
    return source


def _edited_code(loader: SourceFileLoader, module: str) -> CodeType | None:
    if module not in EDITS:
        return _GET_CODE(loader, module)
    return compile(edited(loader.get_source(module) or "", EDITS[module]), loader.path, "exec")


# A program or a zygote imports this module before the product. Under pytest, it is too late.
if EDITS.keys().isdisjoint(sys.modules):
    patch.object(SourceFileLoader, "get_code", _edited_code).start()

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.transaction import ACTION_BYTES_MAX
from chain.types import Hash, Milliseconds
from ledger import actions
from ledger.actions import Action
from ledger.request import Request
from ledger.rules import RULES, Lane, Rule
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.table import Table, binary
from ledger.senders import Senders
from ledger.versions import RULE_SETS, RuleSet
from ledger.wellformed import check_action
from node.operator import software
from p2p.versions import WIRE_VERSIONS, SoftwareVersion, Translation
from p2p.wire import CODECS, Kind, TransactionBatch
from storage import keyspace
from storage.formats import CONVERSIONS, Conversion
from storage.protocols import KeyValues

OLD: Final = software.installed_software()
NEW: Final = SoftwareVersion("0.2.0", 4, 2, 3)
STRICTER: Final = "principal.weak_device"
"""The error with which version 4 rejects a device whose ML-KEM key is all zeros."""
CONVERTED: Final = b"m/converted"


class BulletinPost(Record, frozen=True, tag="bulletin.post"):
    """The action that version 4 adds."""

    bulletin: Hash


class BulletinEntry(Record, frozen=True):
    posted_ms: Milliseconds


class CountedBatch(TransactionBatch, frozen=True):
    """`TransactionBatch` in version 3 of the wire format."""

    count: int


BULLETIN: Final = Table("bulletin/", BulletinEntry, binary("bulletin"))
_ACTION: Final = Codec[Action](Action | BulletinPost, name="action", bytes_max=ACTION_BYTES_MAX)
_BATCH: Final = CODECS[Kind.TRANSACTIONS]
_COUNTED: Final = Codec[CountedBatch](CountedBatch, name=_BATCH.name, bytes_max=9 << 20)


def _post(request: Request, action: BulletinPost) -> None:
    BULLETIN.put(request.state, action.bulletin, entry=BulletinEntry(request.block.timestamp_ms))


def _check(action: Action, field: str) -> None:
    check_action(action, field)
    match action:
        case PrincipalEnroll(kind="device") if not any(action.encryption_key.public[:-32]):
            raise InvalidMessage(STRICTER, f"{field}.encryption_key.public")


def _counted(payload: bytes) -> bytes:
    items = _BATCH.decode(payload).items
    return _COUNTED.encode(CountedBatch(items, len(items)))


def _uncounted(payload: bytes) -> bytes:
    return _BATCH.encode(TransactionBatch(_COUNTED.decode(payload).items))


def _conversion(_: KeyValues) -> Iterator[Sequence[tuple[bytes, bytes | None]]]:
    yield [(CONVERTED, b"yes")]


@contextmanager
def installed() -> Iterator[None]:
    """Turns this process into the next version. A node that is given `OLD` uses nothing new."""
    rules = {
        **RULES,
        BulletinPost: Rule(_post, ~Senders.DEVICE, 1, None, lambda _: (), Lane.NORMAL),
    }
    with ExitStack() as stack:
        for change in (
            patch.dict(RULE_SETS, {4: RuleSet(NEW.name, _ACTION, _check, rules)}),
            patch.dict(WIRE_VERSIONS, {3: {Kind.TRANSACTIONS: Translation(_counted, _uncounted)}}),
            patch.dict(CONVERSIONS, {keyspace.FORMAT_VERSION: Conversion(4, _conversion)}),
            patch.object(actions, "ACTION", _ACTION),
            patch.object(software, "VERSION", NEW.name),
        ):
            stack.enter_context(change)
        yield


if __name__ == "__main__":
    with installed():
        import_module("medlock.__main__").main()
