"""Checks the human-readable protocol transcripts in `tests/scenarios/*.txt`.

`pytest tests/consensus/test_transcripts.py --rewrite-transcripts` regenerates them. Review the diff
before committing it, because it shows how the protocol's behavior has changed.
"""

from pathlib import Path

import pytest

from tests.consensus import transcript
from tests.consensus.transcript import TranscriptError, play

SCENARIOS = sorted((Path(__file__).parent.parent / "scenarios").glob("*.txt"))
SMALL = "# One decides alone.\nnodes 1\nsubmit put\nuntil put\n----\n"


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_replicas_behave_as_the_transcript_says(path: Path, request: pytest.FixtureRequest) -> None:
    written = path.read_text()
    happened = play(written)
    if request.config.getoption("--rewrite-transcripts"):
        path.write_text(happened)
    else:
        assert happened == written, f"{path} differs; see --rewrite-transcripts"


def test_every_transcript_has_a_description_and_a_decision() -> None:
    assert len(SCENARIOS) >= 10
    for path in SCENARIOS:
        steps = transcript.parse(path.read_text())
        assert steps[0].prose, f"{path} has no description"
        assert any(" decides height " in line for step in steps for line in step.answer), path


def test_output_is_written_below_its_commands() -> None:
    once = play(SMALL)
    assert once.startswith(SMALL)
    assert "a           decides height 1: #1 in view 0, sealed by a" in once
    assert play(once) == once, "replaying must not change the output"


def test_replaying_overwrites_wrong_output() -> None:
    once = play(SMALL)
    assert play(once.replace("#1", "#7")) == once
    assert play(once.removesuffix("\n") + "\n  9.000  a  is wrong\n") == once


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("explode a", "no such command"),
        ("crash nobody", "no node is called 'nobody'"),
        ("crash", "invalid arguments"),
        ("run soon", "invalid arguments"),
        ("hide Gossip a", "one of PrePrepare, Prepare, Commit, ViewChange, NewView"),
        ("nodes 4", "there are nodes already"),
        ("until never", "not within 60.0 s"),
    ],
)
def test_invalid_command_is_reported_with_its_line(line: str, cause: str) -> None:
    with pytest.raises(TranscriptError) as refused:
        play(SMALL.replace("submit put", line))
    assert f"line 3: {line}: {cause}" in str(refused.value)


def test_nodes_command_must_come_first() -> None:
    with pytest.raises(TranscriptError, match="line 1: submit put: start with: nodes N"):
        play("submit put\n----\n")
