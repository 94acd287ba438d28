"""The web app and Python can read each other's ciphertexts, signatures and encodings."""

from typing import Any

from msgspec import msgpack
from playwright.sync_api import Page

from chain.document import to_document
from chain.keys import SigningKey
from client.crypto.content import padded_size
from client.crypto.note import open_note
from client.crypto.sealing import new_private_key, open_sealed, seal
from ledger.actions import ACTION
from ledger.schema.consortium import ProposalOpen, RulesActivate
from tests.support.randomness import random_bytes
from tests.web.checks import loaded
from tests.web.harness import Consortium, Devices

MODULES = ["actions", "bytes", "crypto", "demo", "hpke", "node", "notes"]


def run(page: Page, body: str, given: Any) -> Any:
    """Runs a JavaScript function body in which `lib` has the exports of `MODULES`."""
    loaded(page)
    modules = f"await Promise.all({MODULES}.map((name) => import(`/app/lib/${{name}}.js`)))"
    return page.evaluate(
        f"async (given) => {{ const lib = Object.assign({{}}, ...{modules}); {body} }}", given
    )


def test_browser_signs_as_python_does_and_rejects_unknown_suites(devices: Devices) -> None:
    key = SigningKey(random_bytes(32))
    public, signature, *outcomes = run(
        devices.open(None),
        """const seed = lib.fromHex(given), text = lib.utf8("text");
        const key = await lib.signingKey(seed), signature = await lib.sign(seed, text);
        const other = (value) => lib.concat([2], value.subarray(1));
        return [lib.hex(key), lib.hex(signature), ...await Promise.all([
            lib.verify(key, signature, text),
            lib.verify(key, lib.concat(signature, [0]), text),
            lib.verify(key, other(signature), text),
            lib.verify(other(key), signature, text),
            lib.seal(text, {suite: 1, public: lib.base64url(seed)}, text),
            lib.encryptionKey({suite: 1, secret: seed}),
        ].map((each) => each.catch((error) => error.code)))];""",
        key.seed.hex(),
    )
    assert (public, signature) == (key.public.hex(), key.sign_raw(b"text").hex())
    assert outcomes == [True, False, *["proof.unknown_suite"] * 2, *["key.unknown_suite"] * 2]


def test_same_seed_gives_the_same_key_in_both_languages(devices: Devices) -> None:
    key = new_private_key(random_bytes)
    public, opened, sealed = run(
        devices.open(None),
        """const key = {suite: given[0], secret: lib.fromHex(given[1])}, info = lib.utf8("info");
        const to = await lib.encryptionKey(key);
        return [to, lib.fromUtf8(await lib.open(lib.fromHex(given[2]), key, info)),
                lib.hex(await lib.seal(lib.utf8("back"), to, info))];""",
        [key.suite, key.secret.hex(), seal(b"there", key.public, b"info").hex()],
    )
    assert (public, opened) == (to_document(key.public), "there")
    assert open_sealed(bytes.fromhex(sealed), key, b"info") == b"back"


def test_padding_of_notes_matches_python(devices: Devices) -> None:
    sizes = [2**bits + more for bits in range(16) for more in (-1, 0, 1, 77)]
    assert run(devices.open(None), "return given.map(lib.paddedSize)", sizes) == list(
        map(padded_size, sizes)
    )


def test_commits_an_action_with_a_note(devices: Devices, consortium: Consortium) -> None:
    patient = consortium.new_patient()
    action, decoded, note, note_text = run(
        devices.open("hospital-b", "account/device"),
        """const session = await lib.demoSession(await lib.fetchNetwork());
        const to = [await session.recipient(given), await session.recipient("hospital-b")];
        const note = await lib.sealNote(session, "Grüße", given, to);
        const action = {type: "access.request", request: await session.newId(given),
                        categories: [], valid_until_ms: null, purposes: ["TREAT"], note: note.hash};
        await session.submit([action], {attachments: [note.raw]});
        return [action, await lib.decodeAction(await lib.encodeAction(action)), lib.hex(note.raw),
                await lib.openNote(session, note.hash, given)];""",
        patient,
    )
    assert decoded == action | {"signed": False}
    keyring = consortium.wallet(f"patient-{patient}").keyring()
    assert (
        open_note(bytes.fromhex(note), consortium.network.chain_id, bytes.fromhex(patient), keyring)
        == note_text
        == "Grüße"
    )


def test_trailing_defaults_are_omitted_as_in_python(devices: Devices) -> None:
    actions = [
        ProposalOpen(bytes(16), RulesActivate(2, "0.2", 0, forced=False, at_ms=at))
        for at in (None, 0)
    ]
    raws = [ACTION.encode(each) for each in actions]
    tag, proposal, subject = msgpack.decode(raws[0][1:])
    bad = [b"\1" + msgpack.encode([tag, proposal, subject + more]) for more in ([None], [1, 1])]
    decoded = run(
        devices.open(None),
        "return Promise.all(given.map((it) => lib.decodeAction(lib.fromHex(it)).catch(String)))",
        [each.hex() for each in raws + bad],
    )
    assert decoded[:2] == list(map(to_document, actions))
    assert all("explicit default or an unknown trailing field" in each for each in decoded[2:])
