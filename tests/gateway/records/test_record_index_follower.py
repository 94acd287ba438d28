"""Tests that the index updater skips the records that the organization cannot index."""

import asyncio
from collections.abc import Sequence
from typing import cast

from gateway.core.follower import FollowedBlock
from gateway.index.record_index import RecordIndex
from gateway.index.record_index_follower import RecordIndexUpdater
from ledger.ids import organization_owner
from ledger.schema.record import RecordPut, RecordRetract
from node.backend import FollowedAction
from tests.gateway.harness import Harness, Hospital


class RecordingIndex:
    """A fake record index that remembers what it is asked to index."""

    def __init__(self) -> None:
        self.records: list[bytes] = []

    async def index(self, records: Sequence[bytes], height: int) -> None:
        self.records += records


def put(owner: bytes, number: int) -> RecordPut:
    return RecordPut(owner + bytes([number]) * 16, bytes(16), 0, bytes(32), bytes(32))


def sent(hospital: Hospital, *actions: RecordPut | RecordRetract) -> list[FollowedAction]:
    sender = hospital.chain.wallet.principal
    return [FollowedAction(0, position, sender, each) for position, each in enumerate(actions)]


async def test_skips_other_organizations_patient_records_until_they_change(
    harness: Harness,
) -> None:
    patient = b"a patient's id.."
    ours, theirs = put(patient, 1), put(patient, 2)
    directory = put(organization_owner(harness.b.chain.member), 3)
    retracted = RecordRetract(theirs.record, 2)
    block = FollowedBlock(
        7, 7_000, (*sent(harness.a, ours), *sent(harness.b, theirs, directory, retracted))
    )
    record_index = RecordingIndex()
    consumer = RecordIndexUpdater(
        cast("RecordIndex", record_index),
        harness.a.chain,
        harness.a.chain.member,
        lambda: 0,
        asyncio.Event(),
    )
    assert consumer.wants(block)
    await consumer.consume(block)
    assert record_index.records == [ours.record, directory.record, theirs.record]
