"""Helpers for tests that repeat a write."""

from typing import Any

import pytest

from tests.gateway.http.harness import Harness

KEY = {"Idempotency-Key": "first"}


def time_out(harness: Harness, patch: pytest.MonkeyPatch) -> None:
    """Makes hospital A's node stop waiting for every transaction, whatever becomes of it."""

    async def unknown(*_: Any) -> None:
        return None

    patch.setattr(harness.a.solo, "committed", unknown)
