"""Merges a logger's temperature readings into as many as one ledger action can have.

A merged reading spans the times and temperatures of its parts, so it can overstate the time out of
range, but never understate it. The result must not depend on the product's own range, because
anyone who can decrypt the event has to be able to compute it again.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from heapq import nlargest, nsmallest
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.schema.supply_fields import READINGS_MAX, Reading

_LOWER_MC: Final = (-90_000, -50_000, -25_000, 2_000, 15_000, 20_000)
_UPPER_MC: Final = (-60_000, -15_000, 8_000, 25_000, 30_000)
"""The limits of common storage conditions. Readings on different sides of one are merged last."""
_GAPS_KEPT: Final = 4
"""How many of the longest pauses between readings are kept. Each device keeps at least one."""
_DEVICES_KEPT: Final = (READINGS_MAX - 1) // 4
"""A device needs four: its first reading, the one after its longest pause, and two runs."""


class _Run(NamedTuple):
    """Consecutive readings, the first of which was taken at `start_ms`. One that is not
    `is_mergeable` stays as it is, so that the ledger sees the pause before it."""

    start_ms: int
    is_mergeable: bool
    reading: Reading


def summarized(readings: Sequence[Reading]) -> tuple[Reading, ...]:
    """Returns at most `READINGS_MAX` readings that cover `readings`, in the order in which the
    ledger must apply them. All readings without a device become one."""
    manual = [reading for reading in readings if reading.device is None]
    logged = sorted((reading for reading in readings if reading.device is not None), key=_order)
    if len(logged) + bool(manual) <= READINGS_MAX:
        return tuple(sorted(logged + _as_manual(manual), key=_order))
    devices = dict[bytes | None, list[Reading]]()
    for reading in logged:
        devices.setdefault(reading.device, []).append(reading)
    series = sorted(
        devices.values(), key=lambda of_device: _width(_merged(of_device)), reverse=True
    )
    kept = series[:_DEVICES_KEPT]
    manual += [reading for dropped in series[_DEVICES_KEPT:] for reading in dropped]
    runs = []
    for own in kept:
        first_ms = own[0].from_ms
        last_ms = max(
            (reading.to_ms for reading in logged if reading.from_ms < first_ms), default=first_ms
        )
        runs += _runs(own, min(last_ms, first_ms), max(1, _GAPS_KEPT // len(kept)))
    while (excess := len(runs) + bool(manual) - READINGS_MAX) > 0:
        runs = _merge_cheapest(runs, (excess + 1) // 2)
    runs.sort(key=lambda run: (run.start_ms, run.is_mergeable))
    return (*(run.reading for run in runs), *_as_manual(manual))


def _runs(readings: Sequence[Reading], last_ms: int, gaps: int) -> list[_Run]:
    """Returns a run for each of one device's `readings`, and copies that cannot be merged of the
    first reading and of those after the `gaps` longest pauses. `last_ms` is when any device last
    reported before them."""
    spans, pauses = [], []
    for index, reading in enumerate(readings):
        pauses.append((reading.from_ms - last_ms, index))
        # As in the ledger, an instant stands for the time since the previous reading.
        since_ms = (
            min(last_ms, reading.from_ms) if reading.from_ms == reading.to_ms else reading.from_ms
        )
        spans.append(replace(reading, from_ms=since_ms))
        last_ms = max(last_ms, reading.to_ms)
    fixed, runs = {0, *(index for _, index in nlargest(gaps, pauses[1:]))}, []
    for index, (reading, span) in enumerate(zip(readings, spans, strict=True)):
        if index in fixed:
            runs.append(_Run(reading.from_ms, is_mergeable=False, reading=reading))
        runs.append(_Run(reading.from_ms, is_mergeable=True, reading=span))
    return runs


def _merge_cheapest(runs: Sequence[_Run], count: int) -> list[_Run]:
    """Merges up to `count` pairs of neighbors, and at least one."""
    costs = [
        (_cost(earlier.reading, later.reading), index)
        for index, (earlier, later) in enumerate(pairwise(runs), 1)
        if earlier.is_mergeable and later.is_mergeable
    ]
    chosen, merged = {index for _, index in nsmallest(count, costs)}, list[_Run]()
    for index, run in enumerate(runs):
        if index in chosen:
            merged[-1] = merged[-1]._replace(reading=_merged([merged[-1].reading, run.reading]))
            chosen.discard(index + 1)  # That pair's cost has changed.
        else:
            merged.append(run)
    return merged


def _cost(first: Reading, second: Reading) -> list[int]:
    """Returns how much merging would overstate: first in limits crossed, then in degrees, each
    multiplied by the time that is affected."""
    both = _merged([first, second])
    return [
        sum(
            (size(both) - size(reading)) * (reading.to_ms - reading.from_ms + 1)
            for reading in (first, second)
        )
        for size in (_limits_crossed, _width)
    ]


def _limits_crossed(reading: Reading) -> int:
    return bisect_left(_UPPER_MC, reading.max_mc) - bisect_right(_LOWER_MC, reading.min_mc)


def _width(reading: Reading) -> int:
    return reading.max_mc - reading.min_mc


def _merged(readings: Sequence[Reading]) -> Reading:
    return Reading(
        device=readings[0].device,
        from_ms=min(reading.from_ms for reading in readings),
        to_ms=max(reading.to_ms for reading in readings),
        min_mc=min(reading.min_mc for reading in readings),
        max_mc=max(reading.max_mc for reading in readings),
    )


def _as_manual(readings: Sequence[Reading]) -> list[Reading]:
    return [replace(_merged(readings), device=None)] if readings else []


def _order(reading: Reading) -> tuple[int, int, bytes, int, int]:
    return reading.from_ms, reading.to_ms, reading.device or b"", reading.min_mc, reading.max_mc
