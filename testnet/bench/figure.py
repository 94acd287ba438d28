"""A benchmark's results, each with its target."""

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any

from testnet.bench.machine import VerificationMeter

Progress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Figure:
    """A measured value and its target, `aim`, which is None if there is no target. If the value is
    relative to the machine's speed, `absolute` has the same measurement in ordinary units."""

    name: str
    value: float
    unit: str
    aim: float | None = None
    at_most: bool = False
    absolute: str = ""

    def document(self) -> dict[str, Any]:
        """Returns the measurement as JSON, with a `met` field that says if it met its target."""
        met = None
        if self.aim is not None:
            met = self.value <= self.aim if self.at_most else self.value >= self.aim
        return asdict(self) | {"met": met}


def time_figure(name: str, ms: float, meter: VerificationMeter, aim: float | None) -> Figure:
    """Returns a time in units of one signature verification."""
    cost = meter.in_verifications(ms)
    return Figure(name, cost, "v", aim, at_most=True, absolute=f"{ms:,.1f} ms")


def rate_figure(name: str, per_s: float, meter: VerificationMeter, aim: float | None) -> Figure:
    """Returns a rate per 1,000 signature verifications."""
    return Figure(name, meter.per_kv(per_s), "per kV", aim, absolute=f"{per_s:,.0f}/s")
