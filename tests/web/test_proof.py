"""The browser verifies receipts and exports exactly as Python does, and explains the result."""

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest
from msgspec import msgpack as canonical
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.history import HistoryProof
from chain.lineage import Checkpoint
from chain.receipt import RECEIPT, verify_receipt
from client.genesis_file import MemberList, load_history
from node.maintenance.chain_verification import verify_chain
from node.operator.errors import OperatorError
from tests.ledger.governance_harness import announcement, vote, votes_of
from tests.ledger.harness import key
from tests.node.chain_builder import (
    FIRST,
    FORGERIES,
    GENESIS,
    REAL,
    Chain,
    History,
    admit_regulator,
    plain,
    recover,
    self_signed,
    shortened,
)
from tests.web.checks import check, loaded
from tests.web.harness import Consortium, Devices

GENESIS_FILE = json.dumps(to_document(GENESIS))
VERIFY = """async ([text, files, members, history]) => {
    const { confirms, readCheckpoint, readGenesis, readHistory, verifyFile } =
        await import("/app/privacy/verifier.js");
    const { hex, fromHex } = await import("/app/lib/bytes.js");
    const genesis = await readGenesis(new Blob([text])), verdicts = [];
    const checkpoint = members ? await readCheckpoint(new Blob([members]), genesis) : [];
    const proof = history && await readHistory(new Blob([history]));
    const verdict = async (it) => [hex(it.block.hash), await confirms(checkpoint, it, proof)];
    for (const file of files) {
        const verifying = verifyFile(new Blob([fromHex(file)]), genesis, () => {}, checkpoint);
        verdicts.push(await verifying.then(verdict).catch(() => null));
    }
    return verdicts;
}"""


@pytest.fixture
def page(devices: Devices) -> Page:
    opened = devices.open("hospital-a-administrator", "privacy/proof")
    loaded(opened)
    return opened


@pytest.fixture
def chain(tmp_path: Path) -> Chain:
    """A chain on which a fourth validator has joined and the first has rotated its key."""
    made = Chain(tmp_path)
    admit_regulator(made)
    made.commit(made.signed("admin-a", announcement(made, "hospital-a", 1)))
    made.keys["hospital-a"] = key(votes_of("hospital-a", 1))
    return made


def five_receipts(chain: Chain) -> list[bytes]:
    """Returns the receipts of one block with one successful and four rejected transactions."""
    sent = [plain(chain), *(chain.signed("admin-b", vote(f"none {n}")) for n in range(4))]
    chain.commit(*sent)
    return [chain.receipt(each) for each in sent]


def in_python(file: bytes, checkpoint: Checkpoint | None, history: HistoryProof | None) -> Any:
    """Returns the hash of a file's block and whether it is confirmed, or None if it is invalid."""
    known: dict[str, Any] = {"checkpoint": checkpoint, "history": history}
    try:
        if file.startswith(b"\1"):
            receipt = verify_receipt(RECEIPT.decode(file), GENESIS, **known)
            return [receipt.block_hash.hex(), receipt.confirmed]
        export = verify_chain(io.BytesIO(file), GENESIS, lambda _: None, **known)
        return [export.header.hash.hex(), export.confirmed]
    except InvalidMessage, OperatorError:
        return None


def valid_among(
    page: Page,
    files: list[bytes],
    members: MemberList | None = None,
    history: HistoryProof | None = None,
) -> int:
    """Returns the number of valid files, and asserts that the browser and Python agree on each."""
    known = [each and json.dumps(to_document(each)) for each in (members, history)]
    verdicts = page.evaluate(VERIFY, [GENESIS_FILE, [each.hex() for each in files], *known])
    assert verdicts == [in_python(each, members and members.checkpoint, history) for each in files]
    return sum(each is not None for each in verdicts)


def changes_of(value: Any) -> Iterator[Any]:
    """Yields variants of `value` with one bit, type, length or order changed, at any depth."""
    match value:
        case list():
            yield from (value[1:], value[:-1], value[::-1], value + value[-1:], None)
            yield value[:1] * len(value)
            for index, item in enumerate(value):
                for changed in changes_of(item):
                    yield [*value[:index], changed, *value[index + 1 :]]
        case bytes():
            yield from (value[:-1] + bytes([value[-1] ^ 1]), list(value), None)
        case int():
            yield from (value + 1, value + 2**32, value + 0.5, str(value))
        case _:
            yield from ("other", [value])


def tampered(raw: bytes) -> list[bytes]:
    found = (b"\1" + canonical.encode(each) for each in changes_of(canonical.decode(raw[1:])))
    return sorted({*found, raw + b"\0", raw[:-1]} - {raw})


def test_no_change_to_a_receipt_goes_unnoticed(page: Page, chain: Chain) -> None:
    receipts = five_receipts(chain)
    assert len(RECEIPT.decode(receipts[0]).lineage) == 2
    assert valid_among(page, receipts) == 5
    assert valid_among(page, [*tampered(receipts[2]), b""]) == 0


def test_no_change_to_an_export_goes_unnoticed(page: Page, chain: Chain) -> None:
    five_receipts(chain)
    whole = chain.export().read()
    frames = list(msgpack.Unpacker(io.BytesIO(whole)))

    def replaced(index: int, *others: bytes) -> bytes:
        return b"".join(map(msgpack.packb, [*frames[:index], *others, *frames[index + 1 :]]))

    assert valid_among(page, [whole]) == 1
    files = [whole[:-1], whole + b"\xc4", replaced(1), replaced(2), replaced(2, *[frames[2]] * 2)]
    files += [replaced(len(frames) - 1), replaced(len(frames) - 3), whole + msgpack.packb(b"")]
    head, admission = 0, 4
    files += [replaced(at, each) for at in (head, admission) for each in tampered(frames[at])]
    assert valid_among(page, files) == 0


def test_a_replaced_key_certifies_nothing(page: Page, chain: Chain) -> None:
    chain.keys["hospital-a"] = key(votes_of("hospital-a"))
    sent = plain(chain)
    chain.commit(sent, seals=FIRST)
    assert valid_among(page, [chain.receipt(sent), chain.export().read()]) == 0


def choose(page: Page, content: bytes, message: str, field: str = "Receipt or export") -> None:
    page.get_by_label(field).set_input_files({"name": "file", "mimeType": "", "buffer": content})
    expect(page.locator(".answer")).to_contain_text(message)


def test_verifies_files_from_the_running_network(
    page: Page, devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    made = consortium.do("hospital-a", "access", "request", "--patient", consortium.new_patient())
    consortium.do("hospital-a", "receipt", "get", made["transaction"], "-o", tmp_path / "receipt")
    consortium.do("hospital-a", "chain", "export", "-o", tmp_path / "chain")
    receipt, export = ((tmp_path / name).read_bytes() for name in ("receipt", "chain"))
    devices.secrets.append(receipt[20:60])

    choose(page, receipt, "This receipt is genuine: the transaction took effect")
    expect(page.get_by_text("Hospital A has the same block")).to_be_visible()
    expect(page.get_by_text("Whether the genesis file from Hospital A")).to_be_visible()
    page.get_by_text("Details").click()
    expect(page.get_by_text(made["request"])).to_be_visible()
    check(page)
    choose(page, receipt.replace(b"access.request", b"access.dispute"), "changed or damaged")
    expect(page.get_by_text("What was checked")).to_have_count(0)
    check(page)
    choose(page, export[:-9], "damaged or incomplete")
    choose(page, export, "This export is genuine")
    choose(page, export.replace(b"access.request", b"access.dispute"), "changed or damaged")

    other = {"hash": "0" * 64, "header": {"height": made["height"]}}
    page.route("**/v1/blocks?*", lambda route: route.fulfill(json={"items": [other]}))
    choose(page, receipt, "contradicts what this server has recorded")


def test_another_networks_receipt_needs_its_genesis_file(page: Page, chain: Chain) -> None:
    choose(page, five_receipts(chain)[1], "another network")
    choose(page, b"{}", "This is not a genesis file", "Your own genesis file")
    choose(page, GENESIS_FILE.encode(), "the transaction was rejected", "Your own genesis file")
    for message in ("says nothing about this server's", "changed 2 times", "could not confirm"):
        expect(page.get_by_text(message)).to_be_visible()


@pytest.mark.guarantee("G8")
def test_a_checkpoint_exposes_the_same_forgeries_as_in_python(page: Page, tmp_path: Path) -> None:
    real, *forged = (History(tmp_path, script) for script in (REAL, *FORGERIES))
    genuine = [*real.receipts.values(), real.export().read()]
    others = [file for each in forged for file in (*each.receipts.values(), each.export().read())]
    others = sorted(set(others) - set(genuine))
    assert valid_among(page, others) == len(others)
    for height in (4, 10):
        assert valid_among(page, genuine, real.members_at(height)) == len(genuine)
        assert 0 < valid_among(page, others, real.members_at(height)) < len(others)


@pytest.mark.guarantee("G8")
def test_history_proofs_and_short_lineages_verify_as_in_python(page: Page, tmp_path: Path) -> None:
    real, old, forged = (History(tmp_path, script) for script in (REAL, "...a.", "...at"))
    members, prove = real.members_at(10), real.stores[0].history_proof
    receipts = [shortened(each, 2) for each in real.receipts.values()]
    assert valid_among(page, receipts) == 4
    assert valid_among(page, receipts, real.members_at(5)) == 8
    for height in range(1, 10):
        assert valid_among(page, [*receipts, forged.receipts[5]], members, prove(height, 10)) == 1
    exports, proof = [old.export().read(), forged.export().read()], prove(5, 10)
    assert valid_among(page, exports, members) == 2
    assert valid_among(page, exports, members, proof) == 1
    assert valid_among(page, receipts, None, proof) == 0
    paths = (proof.path[1:], proof.path[::-1], proof.path * 2)
    for wrong in (prove(5, 9), replace(proof, height=4), *(replace(proof, path=p) for p in paths)):
        assert valid_among(page, receipts[3:5], members, wrong) == 0


def test_patient_confirms_an_old_receipt_and_saves_the_history_proof(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    receipt, checkpoint, history = (tmp_path / it for it in ("receipt", "checkpoint", "history"))
    made = consortium.do("hospital-a", "access", "request", "--patient", consortium.new_patient())
    consortium.new_patient()
    patient = f"patient-{consortium.new_patient()}"
    consortium.do(patient, "chain", "checkpoint", "-o", checkpoint)
    known = ("--checkpoint", checkpoint)
    consortium.do("hospital-a", "receipt", "get", made["transaction"], *known, "-o", receipt)
    consortium.do(patient, "chain", "history", str(made["height"]), *known, "-o", history)
    page = devices.open(patient, "account/proof")
    choose(page, receipt.read_bytes(), "receipt is genuine")
    choose(page, checkpoint.read_bytes(), "receipt is genuine", "Checkpoint")
    expect(page.get_by_text("part of the checkpoint's history")).to_be_visible()
    check(page)
    with page.expect_download() as saving:
        page.get_by_role("button", name="Save the history proof").click()
    assert load_history(saving.value.path()) == load_history(history)
    page.route("**/v1/history/*", lambda route: route.fulfill(status=404, json={}))
    choose(page, receipt.read_bytes(), "receipt is genuine")
    expect(page.get_by_text("The result assumes")).to_be_visible()


def test_explains_what_a_checkpoint_shows_and_why_one_is_unusable(
    page: Page, tmp_path: Path
) -> None:
    real, forged = History(tmp_path, "a.."), History(tmp_path, "xx")
    choose(page, forged.receipts[2], "another network")
    choose(page, GENESIS_FILE.encode(), "receipt is genuine", "Your own genesis file")
    expect(page.get_by_text("Whether the signers had been replaced")).to_be_visible()
    document = to_document(real.members_at(3))

    def changed(**fields: object) -> bytes:
        return json.dumps({"checkpoint": document["checkpoint"] | fields}).encode()

    choose(page, changed()[:-99], "checkpoint is incomplete", "Checkpoint")
    choose(page, changed(genesis_hash="0" * 64), "belongs to another network", "Checkpoint")
    choose(page, changed(lineage=[]), "do not lead back to the genesis file", "Checkpoint")
    choose(page, changed(), "contradicts the checkpoint", "Checkpoint")
    choose(page, real.receipts[1], "receipt is genuine")
    expect(page.get_by_text("used their old keys later")).to_be_visible()
    expect(page.get_by_text("The checkpoint confirms")).to_be_visible()
    choose(page, b"{}", "history proof is incomplete", "History proof")
    for height, message in ((2, "for another block"), (1, "receipt is genuine")):
        proof = json.dumps(to_document(real.stores[0].history_proof(height, 3)))
        choose(page, proof.encode(), message, "History proof")
    expect(page.get_by_text("part of the checkpoint's history")).to_be_visible()
    expect(page.get_by_text("used their old keys later")).to_have_count(0)


@pytest.mark.guarantee("G9")
def test_what_follows_a_recovery_needs_its_statement(page: Page, chain: Chain) -> None:
    early = five_receipts(chain)[0]
    statement = recover(chain, "hospital-a", "hospital-b")
    late = five_receipts(chain)[0]
    files = [early, late, chain.export().read()]
    assert valid_among(page, files) == 1
    assert valid_among(page, files, statement) == 3
    assert valid_among(page, [short := shortened(late, 1)], statement) == 1
    assert valid_among(page, [each for each in tampered(late) if each != short], statement) == 0
    choose(page, late, "another network")
    choose(page, GENESIS_FILE.encode(), "for the recovery statement", "Your own genesis file")
    unsigned = to_document(statement)
    unsigned["checkpoint"]["recoveries"][0]["approvals"].pop()
    choose(page, json.dumps(unsigned).encode(), "do not lead back", "Checkpoint")
    choose(page, json.dumps(to_document(statement)).encode(), "receipt is genuine", "Checkpoint")
    header = statement.checkpoint.header
    expect(page.get_by_role("listitem").filter(has_text=header.hash.hex())).to_be_visible()
    child = replace(header, height=header.height + 1, parent_hash=header.hash)
    stray = to_document(statement)
    stray["checkpoint"]["recoveries"].append(to_document(self_signed(child)))
    choose(page, json.dumps(stray).encode(), "do not lead back", "Checkpoint")
