"""Nodes with and without the native library accept the same signatures."""

import subprocess
from collections.abc import Iterator
from hashlib import sha256
from itertools import product
from pathlib import Path
from typing import Any, get_args

import pytest
from msgspec import Struct
from msgspec.inspect import type_info
from msgspec.structs import asdict, replace
from nacl import bindings

from chain.errors import InvalidMessage
from chain.keys import ED25519, SigningKey, verify
from chain.signatures import GROUP_ORDER, BatchVerifier, Claim, verdicts
from chain.transaction import SIGNED, signing_payload
from ledger.actions import Action
from ledger.wellformed import check_action
from node.process.native import LIBRARY, load_batch_verifier
from tests.ledger.care_scenario import care_scenario
from tests.ledger.governance_harness import card_of, joining
from tests.ledger.harness import Harness
from tests.node.cluster import cluster
from tests.support.signatures import SMALL_ORDER, sign_with_point, sign_with_torsion

KEY = SigningKey(b"k" * 32)
VALID = Claim(KEY.public, KEY.sign_raw(b"message"), b"message")


@pytest.fixture(scope="module")
def native() -> BatchVerifier:
    if not LIBRARY.exists():
        pytest.skip("the native library has not been built: install cargo, and run scripts/native")
    loaded = load_batch_verifier()
    assert loaded is not None
    return loaded


def vectors() -> Iterator[tuple[Claim, bool]]:
    """Yields unusual signatures, and whether ZIP 215 accepts each."""
    for point in SMALL_ORDER:
        for signature in (
            sign_with_torsion(KEY, b"message", point),
            sign_with_point(KEY, b"message", point, 0),
        ):
            yield VALID._replace(signature=signature), True
            yield Claim(KEY.public, signature, b"another"), False
        yield VALID._replace(signature=ED25519 + point + bytes(32)), False
    scalar = int.from_bytes(VALID.signature[-32:], "little")
    too_large = (scalar + GROUP_ORDER).to_bytes(32, "little")
    yield VALID._replace(signature=VALID.signature[:-32] + too_large), False
    for bit in range(0, 520, 3):
        flipped = int.from_bytes(VALID.signature, "little") ^ 1 << bit
        yield VALID._replace(signature=flipped.to_bytes(65, "little")), False


def test_python_follows_the_cofactored_rule() -> None:
    claims, expected = zip(*vectors(), strict=True)
    assert verdicts(claims) == list(expected)
    assert sum(verify(*each) for each in claims) < sum(expected), "libsodium alone refuses some"


def test_library_agrees_alone_and_in_batches(native: BatchVerifier) -> None:
    for claim, expected in vectors():
        assert native([claim]) is native([VALID, claim, VALID]) is expected
        assert verdicts([VALID, claim, VALID], native) == [True, expected, True]
    assert native([claim for claim, expected in vectors() if expected])


def test_only_the_forged_transaction_of_a_batch_is_rejected(native: BatchVerifier) -> None:
    forged = VALID._replace(message=b"forged")
    for at in range(8):
        claims = [forged if each == at else VALID for each in range(8)]
        assert verdicts(claims, native) == [each != at for each in range(8)]


def with_signing_key(value: object, key: bytes) -> Iterator[Any]:
    """Yields a copy of `value` for each signing key in it, with that key replaced by `key`."""
    if isinstance(value, tuple):
        for at, each in enumerate(value):
            yield from ((*value[:at], it, *value[at + 1 :]) for it in with_signing_key(each, key))
    elif isinstance(value, Struct):
        for name, each in asdict(value).items():
            changed = [key] if name == "signing_key" else with_signing_key(each, key)
            yield from (replace(value, **{name: it}) for it in changed)


def test_every_action_rejects_a_signing_key_of_mixed_order() -> None:
    """Under such a key, Python would refuse signatures that the library accepts."""
    blocks = care_scenario(Harness())
    actions = [action for block in blocks for each in block for action in each.actions]
    actions.append(joining("hospital-a-admin", card_of("clinic")))
    keys = {
        ED25519 + bindings.crypto_core_ed25519_add(KEY.public[1:], each) for each in SMALL_ORDER
    }
    tested = set()
    for action, key in product(actions, keys - {KEY.public}):
        for changed in with_signing_key(action, key):
            tested.add(type(action))
            with pytest.raises(InvalidMessage, match=r"key\.invalid_point"):
                check_action(changed, "action")
    assert tested == {
        kind for kind in get_args(Action) if "name='signing_key'" in repr(type_info(kind))
    }


@pytest.mark.parametrize("damage", ["missing", "truncated", "no checksum", "not a library"])
def test_damaged_library_is_not_used(tmp_path: Path, damage: str) -> None:
    path, content = tmp_path / "ed25519.so", LIBRARY.read_bytes() if LIBRARY.exists() else b"x" * 99
    content = b"text" if damage == "not a library" else content
    if damage != "missing":
        path.write_bytes(content[: len(content) // 2] if damage == "truncated" else content)
    if damage != "no checksum":
        Path(f"{path}.sha256").write_text(sha256(content).hexdigest())
    assert load_batch_verifier(path) is None


@pytest.mark.long
@pytest.mark.parametrize(
    "source",
    [f"_Bool all_valid(void) {{ return {each}; }}" for each in (0, 1)] + ["void other(void) {}"],
)
def test_library_with_wrong_answers_is_not_used(
    tmp_path: Path, source: str, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "ed25519.so"
    subprocess.run(["cc", "-shared", "-xc", "-", "-o", path], input=source.encode(), check=True)
    Path(f"{path}.sha256").write_text(sha256(path.read_bytes()).hexdigest())
    assert load_batch_verifier(path) is None
    assert "see docs/install.md" in caplog.text


async def test_mixed_network_commits_unusual_signatures_without_a_view_change(
    tmp_path: Path, native: BatchVerifier
) -> None:
    async with cluster(tmp_path) as four:
        for each in list(four.nodes.values())[:2]:
            each.node.admission.batch_verifier = native
        for each, point in zip(four.nodes.values(), SMALL_ORDER[2:], strict=False):
            signed = SIGNED.decode(four.transaction())
            covered = signing_payload(signed, four.genesis.hash)
            signature = sign_with_torsion(four.administrators["hospital-a"], covered, point)
            raw = SIGNED.encode(replace(signed, signature=signature))
            place = await each.backend.committed(await each.backend.submit(raw, ()), 10)
            assert place is not None
            await four.height(place.height)
            certificate = each.backend.store.certificate(place.height)
            assert certificate is not None
            assert certificate.view == 0
