"""Measures the encrypted size and the CPU time per resource of the FHIR bundles in `sys.argv`."""

import json
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from time import process_time
from timeit import repeat

from client.crypto.category import CategoryName, new_category_key
from client.crypto.content import SealedContent, content_id_of, open_content, seal_content


def measure(bundles: Sequence[str]) -> dict[str, float]:
    """Returns the number of distinct sizes, and the average bytes and microseconds per resource."""
    entries = (entry for path in bundles for entry in json.loads(Path(path).read_bytes())["entry"])
    contents = [json.dumps(entry["resource"], separators=(",", ":")).encode() for entry in entries]
    key = new_category_key(CategoryName(bytes(16), bytes(16), bytes(16), 0), os.urandom)
    place = content_id_of(key, "bench", bytes(32), 1)

    def encrypt() -> list[SealedContent]:
        return [seal_content(content, place, key, os.urandom) for content in contents]

    def decrypt() -> list[bytes]:
        return [
            open_content(content.attachment, place, key, content.key_commitment)
            for content in sealed
        ]

    def microseconds(work: Callable[[], object]) -> float:
        return min(repeat(work, timer=process_time, repeat=30, number=1)) * 1e6 / len(contents)

    sealed = encrypt()
    sizes = [len(content.attachment) for content in sealed]
    return {
        "bytes": sum(sizes) / len(sizes),
        "distinct_sizes": len(set(sizes)),
        "encrypt_us": microseconds(encrypt),
        "decrypt_us": microseconds(decrypt),
    }


if __name__ == "__main__":
    json.dump(measure(sys.argv[1:]), sys.stdout, indent=2)
