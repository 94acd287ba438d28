"""In-place conversions of the store format."""

import pytest

from storage import formats, keyspace
from storage.errors import StoreTooNew
from storage.memory import MemoryKeyValues
from storage.store import LedgerStore
from tests.support import next_version


@pytest.fixture
def pairs() -> MemoryKeyValues:
    made = MemoryKeyValues()
    LedgerStore.create(made)
    return made


def test_previous_version_reads_the_store_until_the_new_rules_are_active(pairs) -> None:
    with next_version.installed():
        LedgerStore.open(pairs).convert(3)
    assert pairs.get(next_version.CONVERTED) is None
    LedgerStore.open(pairs)
    with next_version.installed():
        LedgerStore.open(pairs).convert(4)
        LedgerStore.open(pairs)
    assert pairs.get(next_version.CONVERTED) is not None
    with pytest.raises(StoreTooNew):
        LedgerStore.open(pairs)


def test_interrupted_conversion_is_resumed(pairs, monkeypatch) -> None:
    calls = []

    def batches(_):
        calls.append(len(calls))
        yield [(b"m/first", b"1")]
        if len(calls) == 1:
            raise OSError("no power")
        yield [(b"m/second", b"2")]

    monkeypatch.setitem(
        formats.CONVERSIONS, keyspace.FORMAT_VERSION, formats.Conversion(2, batches)
    )
    with pytest.raises(OSError, match="no power"):
        LedgerStore.open(pairs).convert(2)
    for _ in range(2):
        LedgerStore.open(pairs).convert(2)
    assert (pairs.get(b"m/second"), calls) == (b"2", [0, 1])
