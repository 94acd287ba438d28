"""Recognizes a call that repeats an unfinished write, so that it gets the same idempotency key."""

import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from chain.errors import InvalidMessage
from chain.transaction import SignedTransaction
from client.errors import ApiError, OutcomeUnknown, UsageError


@dataclass(frozen=True, slots=True)
class Write:
    """One intended write: its idempotency key, and the transactions sent for it."""

    key: str
    transactions: list[SignedTransaction] = field(default_factory=list)


# Shared by the process, because a program often repeats a call on a new connection or another node.
_UNFINISHED: Final[dict[bytes, list[Write]]] = {}
_LOCK: Final = threading.Lock()


@contextmanager
def resume(call: bytes, key: str | None) -> Iterator[Write]:
    """Yields the unfinished write of the `call` with this digest, or else a new one.

    A write is unfinished if its block was canceled, or failed after it may have taken effect. A
    write in progress is never shared, so concurrent identical calls are separate writes.
    """
    with _LOCK:
        waiting = _UNFINISHED.pop(call, [])
        if waiting[1:]:
            _UNFINISHED[call] = waiting[1:]
    write = waiting[0] if waiting else Write(key or secrets.token_hex(16))
    try:
        yield write
    except BaseException as error:
        if waiting or write.transactions or not had_no_effect(error):
            with _LOCK:
                _UNFINISHED.setdefault(call, []).append(write)
        raise


def had_no_effect(error: BaseException) -> bool:
    """Returns whether the attempt at a write that raised `error` has certainly stored nothing."""
    if isinstance(error, ApiError):
        return error.is_refusal and not isinstance(error, OutcomeUnknown)
    return isinstance(error, InvalidMessage | UsageError)
