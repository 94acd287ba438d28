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
    manual = [each for each in readings if each.device is None]
    logged = sorted((each for each in readings if each.device is not None), key=_order)
    if len(logged) + bool(manual) <= READINGS_MAX:
        return tuple(sorted(logged + _as_manual(manual), key=_order))
    devices = dict[bytes | None, list[Reading]]()
    for each in logged:
        devices.setdefault(each.device, []).append(each)
    series = sorted(devices.values(), key=lambda each: _width(_merged(each)), reverse=True)
    kept = series[:_DEVICES_KEPT]
    manual += [each for dropped in series[_DEVICES_KEPT:] for each in dropped]
    runs = []
    for own in kept:
        first_ms = own[0].from_ms
        last_ms = max((each.to_ms for each in logged if each.from_ms < first_ms), default=first_ms)
        runs += _runs(own, min(last_ms, first_ms), max(1, _GAPS_KEPT // len(kept)))
    while (excess := len(runs) + bool(manual) - READINGS_MAX) > 0:
        runs = _merge_cheapest(runs, (excess + 1) // 2)
    runs.sort(key=lambda each: (each.start_ms, each.is_mergeable))
    return (*(each.reading for each in runs), *_as_manual(manual))


def _runs(readings: Sequence[Reading], last_ms: int, gaps: int) -> list[_Run]:
    """Returns a run for each of one device's `readings`, and copies that cannot be merged of the
    first reading and of those after the `gaps` longest pauses. `last_ms` is when any device last
    reported before them."""
    spans, pauses = [], []
    for index, each in enumerate(readings):
        pauses.append((each.from_ms - last_ms, index))
        # As in the ledger, an instant stands for the time since the previous reading.
        since_ms = min(last_ms, each.from_ms) if each.from_ms == each.to_ms else each.from_ms
        spans.append(replace(each, from_ms=since_ms))
        last_ms = max(last_ms, each.to_ms)
    fixed, runs = {0, *(index for _, index in nlargest(gaps, pauses[1:]))}, []
    for index, (each, span) in enumerate(zip(readings, spans, strict=True)):
        if index in fixed:
            runs.append(_Run(each.from_ms, is_mergeable=False, reading=each))
        runs.append(_Run(each.from_ms, is_mergeable=True, reading=span))
    return runs


def _merge_cheapest(runs: Sequence[_Run], count: int) -> list[_Run]:
    """Merges up to `count` pairs of neighbors, and at least one."""
    costs = [
        (_cost(one.reading, other.reading), index)
        for index, (one, other) in enumerate(pairwise(runs), 1)
        if one.is_mergeable and other.is_mergeable
    ]
    chosen, merged = {index for _, index in nsmallest(count, costs)}, list[_Run]()
    for index, run in enumerate(runs):
        if index in chosen:
            merged[-1] = merged[-1]._replace(reading=_merged([merged[-1].reading, run.reading]))
            chosen.discard(index + 1)  # That pair's cost has changed.
        else:
            merged.append(run)
    return merged


def _cost(one: Reading, other: Reading) -> list[int]:
    """Returns how much merging would overstate: first in limits crossed, then in degrees, each
    multiplied by the time that is affected."""
    both = _merged([one, other])
    return [
        sum((size(both) - size(each)) * (each.to_ms - each.from_ms + 1) for each in (one, other))
        for size in (_limits_crossed, _width)
    ]


def _limits_crossed(reading: Reading) -> int:
    return bisect_left(_UPPER_MC, reading.max_mc) - bisect_right(_LOWER_MC, reading.min_mc)


def _width(reading: Reading) -> int:
    return reading.max_mc - reading.min_mc


def _merged(readings: Sequence[Reading]) -> Reading:
    return Reading(
        device=readings[0].device,
        from_ms=min(each.from_ms for each in readings),
        to_ms=max(each.to_ms for each in readings),
        min_mc=min(each.min_mc for each in readings),
        max_mc=max(each.max_mc for each in readings),
    )


def _as_manual(readings: Sequence[Reading]) -> list[Reading]:
    return [replace(_merged(readings), device=None)] if readings else []


def _order(reading: Reading) -> tuple[int, int, bytes, int, int]:
    return reading.from_ms, reading.to_ms, reading.device or b"", reading.min_mc, reading.max_mc
