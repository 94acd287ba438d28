"""How `medlock run` opens the attachment store."""

from pathlib import Path
from typing import Any

import plyvel
import pytest

from node.clock import SystemClock
from node.daemon import _open_attachments
from node.operator.config import NodeConfig


@pytest.mark.parametrize(("setting", "passed"), [("none", None), ("snappy", "snappy")])
def test_attachment_index_uses_the_configured_compression(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str, passed: str | None
) -> None:
    seen: list[Any] = []

    real = plyvel.DB

    def watched(*names: Any, **options: Any) -> Any:
        seen.append(options["compression"])
        return real(*names, **options)

    monkeypatch.setattr("storage.leveldb.plyvel.DB", watched)
    for _ in range(2):
        config = NodeConfig(leveldb_compression=setting)
        _open_attachments(tmp_path / "attachments", config, SystemClock()).close()
    assert seen == [passed] * 3, "created once and opened twice"
