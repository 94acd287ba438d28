"""Finding a person at another hospital, on real nodes."""

import json
from contextlib import closing

import pytest

from client.crypto.note import NOTE
from client.errors import ApiError, UsageError
from client.writing import organization_recipient
from ledger.schema.discovery import QUESTION, DiscoveryAsk
from node.operator.directory import Directory
from storage.attachments import AttachmentStore
from storage.integrity import open_store
from tests.network.harness import ForkedNetwork
from tests.network.plaintext import read_all_files
from tests.network.transcript import ROOT

pytestmark = [pytest.mark.network, pytest.mark.long]
A, B = "hospital-a", "hospital-b"
CHART = (ROOT / "configs" / "samples" / "finding" / "chart.json").read_bytes()
KNOWN = {"name": [{"family": "Lindqvist", "given": ["Marguerite"]}], "birthDate": "1953-09-28"}
STRANGER = {
    "name": [{"family": "Quillfeather", "given": ["Bartholomew"]}],
    "birthDate": "1949-11-23",
    "identifier": [{"system": "urn:example:hospital-a:mrn", "value": "SEARCHED-4471"}],
}
SEARCHED = ("Lindqvist", "Marguerite", "Quillfeather", "Bartholomew", "1949-11-23", "SEARCHED-4471")


@pytest.fixture
def network(tmp_path):
    with ForkedNetwork(path=tmp_path / "testnet", settings={"log.level": "debug"}) as network:
        yield network


def test_no_node_keeps_a_searched_name_or_a_closed_question(network):
    written = network.client(A).write_record(CHART, demo_wallet=False)
    network.wait_for_agreement()
    clinician = network.client(f"{B}-clinician")
    found = clinician.find_patient(KNOWN, members=[A])
    assert [(hit.patient, hit.member, hit.grade) for hit in found.hits] == [
        (written.patient, A, "probable")
    ]
    found = clinician.find_patient(STRANGER, "ETREAT")
    assert (found.hits, found.missing) == ((), ())
    with pytest.raises(ApiError, match="birth date"):
        clinician.find_patient(STRANGER | {"birthDate": "1949"}, "ETREAT")
    with pytest.raises(UsageError):
        clinician.find_patient(KNOWN, members=A)

    # B's node is down, so this question stays open until its gateway starts again.
    network.kill(B)
    service = network.client(B, A)
    builder = service.builder()
    question = builder.new_id()
    (reader,) = (member for member in service.members() if member.id == A)
    text = json.dumps({"resourceType": "Patient"} | STRANGER)
    note = builder.note(text, question, (organization_recipient(reader),))
    builder.add(DiscoveryAsk(question, clinician.wallet.principal, "TREAT", (A,), note))
    service.commit(builder)
    ciphertext = NOTE.decode(builder.built.attachments[0]).text[:64]
    assert ciphertext in read_all_files(network.path / A)
    network.restart(B)
    network.wait_until(lambda: ciphertext not in read_all_files(network.path))

    network.kill(A)
    card = ROOT / "configs" / "samples" / "finding" / "id-card.json"
    shown = network.run("patient", "find", card, "--at", A, user=f"{B}-clinician")
    assert shown.split("\n")[1].split()[:4] == [A, "-", "no", "answer:"]
    network.restart(A)
    network.wait_for_agreement()

    network.kill(*network.names)
    for name in network.names:
        directory = Directory(network.path / name)
        with (
            closing(open_store(directory.data_path, directory.genesis().hash)) as store,
            closing(AttachmentStore.open(directory.attachments_path, lambda: 0)) as attachments,
        ):
            notes = [entry.note for _, entry in QUESTION.scan(store.state)]
            assert [attachments.erased(note) for note in notes] == 4 * [True]
    files = read_all_files(network.path).lower()
    assert [text for text in SEARCHED if text.lower().encode() in files] == []
