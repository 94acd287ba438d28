"""The hypothetical next version as a program of its own, whose formats have grown.

    python -m tests.support.next_release run --dir DIR

It adds a parameter, a role, and a field of an action and of a stored entry to what `next_version`
changes. A class cannot gain a field at run time, so this module edits the product's source as it is
imported. `EDITS` is all that a real release would have to write.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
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
        "    kind: StaffKind\n    signing_key: PublicKey\n    encryption_key: EncryptionKey\n": (
            "    ward: Unsigned = 0\n"
        ),
        "    gateway: bool = False\n": "    ward: Unsigned = 0\n",
    },
    "ledger.identity.principals": {
        "        request.principal.generation,\n": "        ward=action.ward,\n"
    },
    "ledger.additions": {
        "...]]] = {}\n": """
from chain.genesis import Parameters
from chain.types import Role
from ledger.schema.identity import PrincipalEnroll
ADDITIONS[2] = ((Parameters, "bulletins_max"), (PrincipalEnroll, "ward"), (Role, "biobank"))
"""
    },
}
"""By module, the text to insert after each piece of its source."""
_GET_CODE: Final = SourceFileLoader.get_code


def _edited_code(loader: SourceFileLoader, module: str) -> CodeType | None:
    if module not in EDITS:
        return _GET_CODE(loader, module)
    source = loader.get_source(module) or ""
    for before, added in EDITS[module].items():
        assert source.count(before) == 1, f"{module} must contain {before!r} once"
        source = source.replace(before, before + added)
    return compile(source, loader.path, "exec")


@contextmanager
def installed() -> Iterator[None]:
    """Turns this process, which must not have imported the product yet, into the next version."""
    assert not EDITS.keys() & sys.modules.keys()
    with (
        patch.object(SourceFileLoader, "get_code", _edited_code),
        import_module("tests.support.next_version").installed(),
    ):
        yield


if __name__ == "__main__":
    with installed():
        import_module("medlock.__main__").main()
