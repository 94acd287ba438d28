"""Decrypts Medlock's output by calling the algorithms named in docs/reference/safeguards.md
directly.

A round trip through Medlock's own code would also pass with a constant key or a weaker cipher.
"""

from hashlib import shake_256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from nacl.pwhash import argon2id
from nacl.secret import Aead

from client.crypto.category import CategoryName, new_category_key
from client.crypto.content import CONTENT_ID, HEADER_BYTES, content_id_of, seal_content
from client.crypto.sealing import Random, seal
from client.wallets.encrypted_file import KdfLimits
from client.wallets.key_replacement import _with_new_key
from client.wallets.wallet import new_wallet
from node.operator.keys import NODE_KEYS, SERVICE_WALLET, new_organization, save_organization
from tests.support.encryption import fields

NAME = CategoryName(b"o" * 16, b"c" * 16, b"a" * 16, 3)


@pytest.mark.guarantee("P2", "P15", "C5", "C13")
def test_each_version_has_a_fresh_aes_256_gcm_key(rng: Random) -> None:
    key = new_category_key(NAME, rng)
    secrets = [key.secret]
    for version in (1, 1, 2):
        content_id = content_id_of(key, "net", b"o" * 32, version)
        bound = CONTENT_ID.encode(content_id)
        attachment = seal_content(b"CANARY", content_id, key, rng).attachment
        header, chunk = attachment[:HEADER_BYTES], attachment[HEADER_BYTES:]
        (wrapped,) = fields(header)
        secret = AESGCM(key.secret).decrypt(wrapped[:12], wrapped[12:], bound)[:32]
        assert b"CANARY" in AESGCM(secret).decrypt(bytes(11) + b"\1", chunk, bound + header)
        secrets.append(secret)
    assert len(set(secrets)) == 4
    assert len(key.secret) == 32


@pytest.mark.guarantee("P17")
def test_new_keys_use_both_ml_kem_768_and_x25519(rng: Random) -> None:
    suite = hpke.Suite(hpke.KEM.MLKEM768_X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
    (person,) = new_wallet("patient", None, rng).encryption_keys
    hospital = new_organization("a", "A", "hospital", rng, with_node=False)
    (replacement,) = _with_new_key((), rng)
    for key in (person, hospital.service.organization_keys[0], replacement):
        seed = shake_256(key.secret).digest(96)
        private = hpke.MLKEM768X25519PrivateKey(
            MLKEM768PrivateKey.from_seed_bytes(seed[:64]),
            X25519PrivateKey.from_private_bytes(seed[64:]),
        )
        assert suite.decrypt(seal(b"key", key.public, b"place"), private, info=b"place") == b"key"


@pytest.mark.guarantee("C5")
def test_key_files_use_argon2id_and_xchacha20_poly1305(
    tmp_path: Path, fast: KdfLimits, rng: Random
) -> None:
    def cipher(salt: bytes) -> Aead:
        return Aead(argon2id.kdf(32, b"passphrase", salt, fast.operations, fast.memory_bytes))

    hospital = new_organization("a", "A", "hospital", rng, with_node=True)
    save_organization(tmp_path, hospital, b"passphrase", rng, fast)
    header, ciphertext = fields((tmp_path / SERVICE_WALLET).read_bytes())
    salt, nonce = fields(header)
    assert hospital.service.signing_seed in cipher(salt).decrypt(ciphertext, header, nonce)
    salt, ciphertext = fields((tmp_path / NODE_KEYS).read_bytes())
    assert hospital.node is not None
    assert hospital.node.consensus[0].seed in cipher(salt).decrypt(ciphertext, b"medlock node keys")
