"""Plants a defect in a ledger rule."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, NoReturn
from unittest.mock import patch

from chain.codec import Record
from ledger.versions import RULE_SETS


def plant(kind: type[Record], **parts: Any) -> AbstractContextManager[Any]:
    """Replaces these `parts` of the `Rule` for the action `kind`, within a `with` block."""
    active = RULE_SETS[3]
    rules = {**active.rules, kind: active.rules[kind]._replace(**parts)}
    return patch.dict(RULE_SETS, {3: active._replace(rules=rules)})


def raising(error: Exception) -> Callable[..., NoReturn]:
    """Returns a function that raises `error`, whatever its arguments."""

    def defect(*_: object) -> NoReturn:
        raise error.with_traceback(None)

    return defect
