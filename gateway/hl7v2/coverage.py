"""Reports the content of an HL7 v2 message that the mapping did not put into a resource."""

from collections.abc import Iterator
from typing import Final

from gateway.hl7v2.message import Message, Problem, Segment

_PLACES_MAX: Final = 100
_CLINICAL_FIELDS: Final[dict[str, tuple[int, ...]]] = {
    **dict.fromkeys(("MSH", "SFT", "UAC", "EVN", "PD1", "MRG", "ARV"), ()),
    "AL1": (3, 4, 5),
    "DG1": (3, 4),
    "IAM": (3, 4, 5, 8, 9, 10, 12),
    "NTE": (3,),
    "OBR": (4, 12, 13, 15, 31, 39, 44),
    "OBX": (3, 5, 6, 7, 8, 17, 18, 20),
    "ORC": (7, 16),
    # PID-7 is skipped only if it is made up, and PID-30 only if PID-29 says the same.
    "PID": tuple(position for position in range(2, 41) if position not in (7, 30)),
    "PRT": tuple(range(1, 25)),
    "PV1": (4, 8, 9, 10, 13, 14, 15, 17, 36, 37, 38),
    "PV2": (3, 4, 12, 40, 41, 42, 43, 44, 45),
    "RXA": (5, 6, 8, 12, 13, 19, 25),
    "RXC": (2, 3, 4, 5, 6, 7, 8, 9),
    "RXE": (1, 2, 3, 9, 12, 21, 27),
    "RXR": (1, 2, 3, 4, 5, 6),
    "SPM": (4, 5, 6, 7, 8, 9, 12, 14, 17, 21, 22, 24),
    "TQ1": tuple(range(2, 15)),
    "TXA": (2,),
}
"""The fields that are reported unless the mapping reads them. Other segments are reported whole."""


def unmapped(message: Message) -> list[Problem]:
    """Returns a warning that names the unmapped parts of the converted `message`, if it has any.
    One warning names them all, because an acknowledgment has room for only a few."""
    places = list(
        dict.fromkeys(place for segment in message.segments for place in _unread(segment))
    )
    if not places:
        return []
    names = ", ".join(places[:_PLACES_MAX]) + (" and more" if places[_PLACES_MAX:] else "")
    text = f"no resource has the content of {names}; send what clinicians need through the FHIR API"
    return [Problem("hl7v2.unmapped", text, places[0].partition("-")[0])]


def _unread(segment: Segment) -> Iterator[str]:
    if segment.name not in _CLINICAL_FIELDS:
        yield segment.name
    for position in _CLINICAL_FIELDS.get(segment.name, ()):
        if segment.is_unread(position):
            yield f"{segment.name}-{position}"
