"""Runs the inbox's guide and commands against real nodes."""

import json
import sysconfig
from base64 import b64decode
from collections.abc import Iterator

import pytest

from testnet.transcript import Shell, console_blocks
from tests.network.transcript import ROOT, document_shell
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.long]
BLOCKS = console_blocks((ROOT / "docs" / "inbox.md").read_text("utf-8"))
SAMPLES = ROOT / "configs" / "samples" / "inbox"
CONTROLS = "\x1b[2J\x1b]0;title\x07\x9b31m\u202e"


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """A shell in which the guide has run, up to its last block."""
    pytest.importorskip("hl7", reason="mllp_send is missing: scripts/test installs it")
    with document_shell(BLOCKS, tmp_path_factory.mktemp("inbox"), tls=False) as shell:
        shell.path += f":{sysconfig.get_path('scripts')}"
        for block in BLOCKS[1:-1]:
            shell.check(block)
        yield shell


def entry_for(shell: Shell, message: bytes, answer: str) -> str:
    """Sends a message that gets this `answer`, and returns the ID of its entry."""
    (shell.folder / "frame").write_bytes(b"\x0b" + message.replace(b"\n", b"\r") + b"\x1c\r")
    assert f"MSA|{answer}" in shell.run("mllp_send --file frame --port $PORT 127.0.0.1")
    (entry,) = json.loads(shell.run("medlock inbox list --as hospital-a --json"))["entries"]
    return str(entry["id"])


def test_the_guide_puts_bobs_result_into_roberts_chart(shell: Shell) -> None:
    token = shell.run("medlock wallet token --as doctor").strip()
    assert shell.testnet is not None
    url = f"{shell.testnet.node('hospital-a').fhir_url}/Patient/$PATIENT/\\$everything"
    chart = shell.run(f'curl -sS -H "Authorization: Bearer {token}" "{url}"')
    assert '"value":6.9' in chart
    assert "Robert" in chart
    assert "Bob" not in chart
    assert "search.incomplete" not in chart


@pytest.mark.parametrize(
    ("name", "dismiss", "shown"),
    [
        (f"Ames^Tom{CONTROLS}".encode(), "inbox dismiss", "> PID|1||80533"),
        (b"Ames^Tom\xff", "supply recall dismiss", "the content cannot be decoded"),
    ],
    ids=["control characters", "undecodable"],
)
def test_a_broken_message_is_shown_as_plain_text_and_dismissed(
    shell: Shell, name: bytes, dismiss: str, shown: str
) -> None:
    message = (SAMPLES / "bob.hl7").read_bytes().replace(b"Ames^Bob", name)
    entry = entry_for(shell, message, "AE")
    text = shell.run(f"medlock inbox show {entry} --as doctor")
    document = shell.run(f"medlock inbox show {entry} --as doctor --json")
    assert shown in text
    assert (text + document).replace("\n", "").isprintable()
    assert name in b64decode(json.loads(document)["data"])
    assert "Ames" not in shell.run(f"medlock inbox show {entry} --as hospital-a-administrator")
    assert shell.run(f"medlock inbox retry {entry} --as doctor; echo $?").endswith("\n1\n")

    dismissed = shell.run(f"medlock {dismiss} {entry} --as hospital-a-administrator --json")
    assert json.loads(dismissed) == {"dismissed": [entry]}
    assert shell.run("medlock inbox list --as doctor") == "the inbox is empty\n"


def test_a_stored_message_says_so_and_stays_until_it_is_dismissed(shell: Shell) -> None:
    message = (SAMPLES / "bob.hl7").read_bytes().replace(b"Ames^Bob", b"Cole^Robert")
    entry = entry_for(shell, message, "AA")
    assert "stored, but it needs a check" in shell.run(f"medlock inbox show {entry} --as doctor")
    assert "it is already stored" in shell.run(f"medlock inbox retry {entry} --as doctor")
    shell.run(f"medlock inbox dismiss {entry} --as doctor")
    assert shell.run("medlock inbox list --as doctor") == "the inbox is empty\n"


def test_an_entry_that_waits_over_a_day_is_a_warning_until_it_is_settled(shell: Shell) -> None:
    def warning() -> str:
        status = json.loads(shell.run("medlock status --as hospital-a --json"))
        causes = {found["code"]: found["cause"] for found in status["warnings"]}
        return causes.get("gateway.inbox", "")

    message = (SAMPLES / "bob.hl7").read_bytes().replace(b"Ames^Bob", b"Ames^Tim")
    entry = entry_for(shell, message, "AE")
    shell.run("medlock testnet advance 25h")
    until(warning, "the warning")
    assert warning().startswith("1 entry has waited in the inbox for over a day")
    shell.run(f"medlock inbox dismiss {entry} --as hospital-a-administrator")
    until(lambda: not warning(), "the warning to end")
