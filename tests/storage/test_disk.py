"""Files on the real disk release their descriptors exactly once."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from storage.disk import RealDisk


def test_file_that_is_no_longer_referenced_is_closed(tmp_path: Path) -> None:
    descriptor = RealDisk().open(tmp_path / "file", create=True)._descriptor
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


def test_second_close_does_not_close_the_file_that_reuses_the_descriptor(tmp_path: Path) -> None:
    first = RealDisk().open(tmp_path / "first", create=True)
    first.close()
    with closing(RealDisk().open(tmp_path / "second", create=True)) as second:
        first.close()
        assert second.size() == 0
