"""Lists what an erasure has erased."""

from ledger.access import patient_queries
from ledger.records.erasure_scope import START, walk_scope
from ledger.state import ScannedState, StateReader


def erased_hashes(state: StateReader, erasure: bytes) -> tuple[bytes, ...]:
    """Returns the sorted hashes in the scope of a complete erasure, each of which must have a
    tombstone, because nodes erase nothing else."""
    entry = patient_queries.erasure(state, erasure)
    if entry is None or entry.status != "erased":
        return ()
    found = walk_scope(ScannedState(state), erasure, entry, START)
    hashes = sorted({digest for each in found for digest in each.hashes})
    assert all(patient_queries.is_erased(state, each) for each in hashes)
    return tuple(hashes)
