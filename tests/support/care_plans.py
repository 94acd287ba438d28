"""The histories of a care plan on which the gateway and the patient's browser must agree."""

HISTORIES = {
    "propose": None,
    "propose accept": None,
    "propose ask": None,
    "propose decline": "declined",
    "propose decline accept": None,
    "propose accept replace": "replaced",
    "propose decline replace": "declined",
    "propose replace accept": "replaced",
    "propose accept repeat": None,
    "propose replace repeat": None,
    "propose decline propose": "declined",
    "propose decline propose accept": None,
    "propose replace propose": None,
    "propose decline relabel": "declined",
    "propose decline relabel accept": None,
    "propose relabel replace": "replaced",
}
"""Why the plan has ended after these steps, if it has. `replace` proposes another text as the next
version, `repeat` the same text, and `relabel` reads the plan and writes it back with a label."""
