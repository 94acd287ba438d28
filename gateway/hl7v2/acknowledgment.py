"""Builds the acknowledgment (ACK) of an HL7 v2 message."""

import re
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from gateway.hl7v2.message import Problem, Segment

PROBLEMS_MAX: Final = 10
"""The maximum number of error segments in an acknowledgment. Some clients read only its first 4
KiB."""


def acknowledge(header: Segment, outcome: str, problems: Sequence[Problem], now_ms: int) -> bytes:
    """Returns the acknowledgment for the message with this `header` segment (MSH), using that
    message's delimiters. `outcome` is AA (accepted), AE (error) or AR (rejected), and is sent as
    CA, CE or CR if MSH-15 asks for that. `problems` are reported as warnings for AA, and otherwise
    as errors."""
    encoding, is_accepted = header.encoding, outcome == "AA"
    if header.value(15) in ("AL", "SU" if is_accepted else "ER"):
        outcome = f"C{outcome[1]}"
    escapes = {
        ord(delimiter): f"{encoding.escape}{name}{encoding.escape}"
        for delimiter, name in zip(encoding.delimiters, "FSRET", strict=True)
    }

    def field(*components: object) -> str:
        return encoding.component.join(
            str(component or "").translate(escapes) for component in components
        )

    def echo(position: int) -> str:
        return re.sub(r"[\x00-\x1f]", "", header.raw(position))  # Control bytes can end a frame.

    time = f"{datetime.fromtimestamp(now_ms // 1_000, UTC):%Y%m%d%H%M%S%z}"
    kind = field("ACK", re.sub(r"\W", "", header.value(9, 2)), "ACK")
    msh = ["MSH", encoding.delimiters[1:], *map(echo, (5, 6, 3, 4)), time, "", kind]
    msh += [secrets.token_hex(10), echo(11) or "P", echo(12) or "2.5.1", *[""] * 5, echo(18)]
    segments = [msh, ["MSA", outcome, echo(10)]]
    condition = field("0" if is_accepted else "207", "", "HL70357")
    for problem in problems[:PROBLEMS_MAX]:
        place = (problem.segment, problem.sequence, problem.field)
        # Before version 2.5, ERR has only its first field.
        old = field(*place, problem.code) if header.value(12) < "2.5" else ""
        details = [condition, "W" if is_accepted else "E", field(problem.code), "", ""]
        segments.append(["ERR", old, field(*place), *details, field(problem.text)])
    lines = (encoding.field.join(segment).rstrip(encoding.field) + "\r" for segment in segments)
    return "".join(lines).encode("latin-1", "replace")
