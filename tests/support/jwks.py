"""Sample keys that an operator can register."""

from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, rsa

from client.wire import to_base64url

EC_KEY = ec.derive_private_key(7**90, ec.SECP384R1())
RSA_KEY = rsa.generate_private_key(65_537, 2_048)


def ec_jwk(kid: str = "ec", key: ec.EllipticCurvePrivateKey = EC_KEY, **changed: Any) -> Any:
    numbers = key.public_key().public_numbers()
    x, y = (to_base64url(value.to_bytes(48)) for value in (numbers.x, numbers.y))
    return {"kty": "EC", "crv": "P-384", "x": x, "y": y, "kid": kid} | changed


def rsa_jwk(kid: str = "rsa", key: rsa.RSAPrivateKey = RSA_KEY, **changed: Any) -> Any:
    numbers = key.public_key().public_numbers()
    n, e = (
        to_base64url(value.to_bytes((value.bit_length() + 7) // 8))
        for value in (numbers.n, numbers.e)
    )
    return {"kty": "RSA", "n": n, "e": e, "kid": kid} | changed
