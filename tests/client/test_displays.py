"""Which displays are removed, given the records that are hidden."""

import json

import pytest

from client.displays import without_displays

HIDDEN, OTHER = "ab" * 32, "cd" * 32


def shown(content):
    return without_displays(content, lambda record: record.hex() == HIDDEN)


@pytest.mark.parametrize(
    ("reference", "is_hidden"),
    [
        (f"Condition/{HIDDEN}", True),
        (f"Condition/{HIDDEN}/_history/2", True),
        (f"Condition/{HIDDEN}#part", True),
        (f"https://b.example/fhir/R4/Condition/{HIDDEN}", True),
        (f"Condition/{OTHER}", False),
        ("#contained", False),
        (7, False),
    ],
)
def test_a_display_goes_at_any_depth_with_its_translations_and_the_narrative(reference, is_hidden):
    link = {"reference": reference, "display": "HIV", "_display": {"id": "HIV"}}
    inner = {"extension": [{"valueReference": link}]}
    content = json.dumps({"contained": [inner], "text": {"div": "<div>HIV</div>"}}).encode()
    if is_hidden:
        assert b"HIV" not in shown(content)
        assert reference.encode() in shown(content)
    else:
        assert shown(content) == content


@pytest.mark.parametrize("content", [b"", b"%PDF\xff", b"[]", b'{"display": 1.10}'])
def test_other_content_stays_as_it_is(content):
    assert shown(content) == content
