"""Tests that the local log is durable and detects tampering."""

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from gateway.records import local_log as module
from gateway.records.local_log import LocalLog, LocalLogBroken, LocalLogFull, set_aside
from ledger.access.local_log import EMPTY, next_head
from ledger.schema.consent import AccessLog, LocalLogEntry
from simulator.runtime.disk import Loss, MachineDisk, SimulatedDisk
from simulator.runtime.power_loss import Power, PowerCut
from storage.protocols import Disk

ANNA = b"anna............"
KEY = b"key".ljust(32, b".")
FOLDER = Path("/node/gateway")
LOSSES: tuple[Loss, ...] = ("kept", "lost", "torn")


def access(name: str) -> AccessLog:
    case = ANNA + name.encode().ljust(16, b".")
    return AccessLog(
        case, b"reader..........", None, None, (ANNA + bytes(16),), "TREAT", "author", None, None
    )


def opened(folder: Path, disk: Disk | None = None, known: LocalLogEntry = EMPTY) -> LocalLog:
    log = LocalLog(folder, KEY, disk)
    log.follow(known)
    return log


def written(folder: Path, *names: str) -> None:
    log = opened(folder)
    for name in names:
        log.append([access(name)], 1_000)
    log.close()


def names(actions: tuple[AccessLog, ...]) -> list[str]:
    return [each.access[16:].rstrip(b".").decode() for each in actions]


def known(actions: tuple[AccessLog, ...], count: int, before: int = 0) -> LocalLogEntry:
    """Returns the log's on-chain state after the first `count` actions."""
    deferred = actions[count - 1].deferred
    assert deferred is not None
    return LocalLogEntry(deferred.head, before + count)


def test_pending_lines_are_ordered_and_hash_chained(tmp_path: Path) -> None:
    log = opened(tmp_path)
    log.append([access("1"), access("2")], 1_000)
    log.append([access("3")], 2_000)
    pending = log.pending(EMPTY)
    assert names(pending) == ["1", "2", "3"]
    head = EMPTY.head
    for action, at_ms in zip(pending, (1_000, 1_000, 2_000), strict=True):
        assert action.deferred is not None
        assert action.deferred.previous == head
        assert action.deferred.accessed_ms == at_ms
        head = action.deferred.head
        assert head == next_head(action, action.deferred)
    log.close()
    again = opened(tmp_path)
    assert again.pending(EMPTY) == pending
    assert (tmp_path / "local.log").stat().st_mode & 0o777 == 0o600
    again.close()


def test_committed_lines_are_no_longer_pending(tmp_path: Path) -> None:
    log = opened(tmp_path)
    log.append([access("1"), access("2"), access("3")], 1_000)
    pending = log.pending(EMPTY)
    assert names(log.pending(known(pending, 2))) == ["3"]
    log.close()
    # After a crash right after the commit, the chain shows what was committed.
    again = opened(tmp_path, known=known(pending, 2))
    assert names(again.pending(known(pending, 2))) == ["3"]
    again.committed(pending[2].deferred.head if pending[2].deferred else b"")
    after = known(pending, 3)
    assert again.pending(after) == ()
    # The file is reset once everything is committed, and the hash chain continues.
    assert (tmp_path / "local.log").stat().st_size == 48
    again.append([access("4")], 3_000)
    (fourth,) = again.pending(after)
    assert fourth.deferred is not None
    assert fourth.deferred.previous == after.head
    again.close()
    restarted = opened(tmp_path, known=after)
    assert names(restarted.pending(after)) == ["4"]
    assert restarted.pending(known((fourth,), 1, before=3)) == ()
    restarted.close()


def test_new_log_continues_from_the_on_chain_state(tmp_path: Path) -> None:
    there = LocalLogEntry(b"h" * 32, 17)
    log = opened(tmp_path, known=there)
    log.append([access("18")], 1_000)
    (action,) = log.pending(there)
    assert action.deferred is not None
    assert action.deferred.previous == there.head
    # A node that is still catching up does not mistake that for tampering.
    assert names(log.pending(LocalLogEntry(b"g" * 32, 5))) == ["18"]
    log.close()


def test_new_log_waits_for_a_node_that_is_catching_up(tmp_path: Path) -> None:
    """A rebuilt node passes through earlier positions of the log that it has lost."""
    opened(tmp_path, known=LocalLogEntry(b"f" * 32, 2)).close()
    log = opened(tmp_path, known=LocalLogEntry(b"g" * 32, 5))
    there = LocalLogEntry(b"h" * 32, 17)
    assert log.pending(there) == ()
    log.append([access("18")], 1_000)
    (action,) = log.pending(there)
    assert action.deferred is not None
    assert action.deferred.previous == there.head
    log.close()


Tampering = Callable[[bytearray, list[int]], bytes]


def flip(raw: bytearray, starts: list[int]) -> bytes:
    raw[starts[1] + 30] ^= 1
    return bytes(raw)


def leave_out(raw: bytearray, starts: list[int]) -> bytes:
    return bytes(raw[: starts[1]] + raw[starts[2] :])


def exchange(raw: bytearray, starts: list[int]) -> bytes:
    first, second = raw[starts[1] : starts[2]], raw[starts[2] :]
    return bytes(raw[: starts[1]] + second + first)


def cut_off(raw: bytearray, starts: list[int]) -> bytes:
    return bytes(raw[: starts[1]])


def forge(raw: bytearray, starts: list[int]) -> bytes:
    """Forges lines with correct hashes, as anyone who edits the file could."""
    line = module._line(access("forged"), 1_000, bytes(raw[starts[1] - 32 : starts[1]]))
    after = module._line(access("forged too"), 1_000, line.head)
    return bytes(raw[: starts[1]]) + line.raw + after.raw


@pytest.mark.guarantee("P62", "C23")
@pytest.mark.parametrize("tamper", [flip, leave_out, exchange, cut_off, forge])
@pytest.mark.parametrize("when", ["at the start", "before a commit"])
def test_tampering_is_detected_with_its_line_number(
    tmp_path: Path, tamper: Tampering, when: str, caplog: pytest.LogCaptureFixture
) -> None:
    log = opened(tmp_path)
    path = tmp_path / "local.log"
    starts = []
    for name in ("1", "2", "3"):
        starts.append(path.stat().st_size)
        log.append([access(name)], 1_000)
    changed = tamper(bytearray(path.read_bytes()), starts)
    path.write_bytes(changed)
    if when == "at the start":
        log.close()
        log = opened(tmp_path)
    committed = EMPTY
    if when != "at the start":
        # The lines in memory are intact, so they are committed before the error is raised.
        assert names(log.pending(EMPTY)) == ["1", "2", "3"]
        committed = known(log.pending(EMPTY), 3)
    with pytest.raises(LocalLogBroken) as broken:
        log.pending(committed)
    assert broken.value.line in {2, 3}
    with pytest.raises(LocalLogBroken):
        log.append([access("4")], 1_000)
    assert log.problem is broken.value
    assert f"line {broken.value.line}" in caplog.text
    assert path.read_bytes() == changed
    log.close()


def test_detects_a_missing_log_or_mark(tmp_path: Path) -> None:
    written(tmp_path, "1")
    whole = (tmp_path / "local.log").read_bytes()
    for name in ("local.log", "local.mark"):
        kept = (tmp_path / name).read_bytes()
        (tmp_path / name).unlink()
        log = opened(tmp_path)
        assert log.problem is not None
        log.close()
        (tmp_path / name).write_bytes(kept)
    (tmp_path / "local.mark").write_bytes(b"")
    log = opened(tmp_path)
    assert log.problem is not None
    log.close()
    assert (tmp_path / "local.log").read_bytes() == whole


def test_detects_a_log_from_another_gateway(tmp_path: Path) -> None:
    written(tmp_path, "1", "2")
    log = LocalLog(tmp_path, b"x" * 32)
    assert log.problem is not None
    log.close()


def test_detects_a_log_that_differs_from_the_chain(tmp_path: Path) -> None:
    written(tmp_path, "1", "2")
    log = opened(tmp_path)
    pending = log.pending(EMPTY)
    log.close()
    for other in (
        LocalLogEntry(b"other".ljust(32), 1),
        LocalLogEntry(pending[0].deferred.head if pending[0].deferred else b"", 3),
    ):
        log = opened(tmp_path, known=other)
        with pytest.raises(LocalLogBroken):
            log.pending(other)
        log.close()


def test_file_in_a_newer_format_is_not_modified(tmp_path: Path) -> None:
    written(tmp_path, "1")
    path = tmp_path / "local.log"
    raw = bytearray(path.read_bytes())
    raw[7] = 2
    path.write_bytes(raw)
    log = opened(tmp_path)
    assert log.problem is not None
    log.close()
    assert path.read_bytes() == bytes(raw)


def test_torn_tail_is_truncated(tmp_path: Path) -> None:
    written(tmp_path, "1", "2")
    path = tmp_path / "local.log"
    whole = path.read_bytes()
    line = module._line(access("3"), 1_000, whole[-32:]).raw
    for end in range(0, len(line), 5):
        path.write_bytes(whole + line[:end] + bytes(end % 3))
        log = opened(tmp_path)
        assert names(log.pending(EMPTY)) == ["1", "2"]
        assert path.read_bytes() == whole
        log.close()
    # A complete line counts even if the crash came before the mark was updated.
    path.write_bytes(whole + line)
    log = opened(tmp_path)
    assert names(log.pending(EMPTY)) == ["1", "2", "3"]
    log.close()


@pytest.mark.guarantee("P62")
@pytest.mark.parametrize("repeats", [None, bytes(40)], ids=["without a quorum", "repeated"])
def test_crash_at_any_step_keeps_acknowledged_lines(repeats: bytes | None) -> None:
    for effects in range(40):
        for loss in LOSSES:
            device, power = SimulatedDisk(), Power(lambda: None)
            disk = MachineDisk(device, power)
            disk.make_directory(FOLDER)
            power.crash_after(effects)
            done: list[str] = []
            try:
                log = opened(FOLDER, disk)
                for name in ("1", "2"):
                    log.append([access(name)], 1_000, [repeats] if repeats else [])
                    done.append(name)
                lines = log.pending(EMPTY)
                log.follow(known(lines, 1))
                log.follow(known(lines, 2))
                log.append([access("3")], 1_000, [repeats] if repeats else [])
                done.append("3")
            except PowerCut:
                lose_power(device, loss, Random(effects))
            again = LocalLog(FOLDER, KEY, MachineDisk(device, Power(lambda: None)))
            assert again.problem is None
            there = again._base.entries + len(again._lines)
            assert len(done) <= there <= len(done) + 1


def commit_all(log: LocalLog, chain: list[AccessLog]) -> None:
    """Moves the lines of `log` to `chain`, checking their order as the ledger does."""
    while lines := log.pending(at := known(tuple(chain), len(chain)) if chain else EMPTY):
        assert lines[0].deferred is not None
        assert lines[0].deferred.previous == at.head
        chain.append(lines[0])


@pytest.mark.parametrize("chain_lines", [0, 2, 3, 6], ids="chain has {} lines".format)
@pytest.mark.parametrize("has_copy", [True, False], ids=["old copy", "no log"])
def test_restored_log_loses_no_line_and_blocks_none(chain_lines: int, *, has_copy: bool) -> None:
    """The copy has lines 3 and 4. The gateway defers an access while it is still behind, and may
    crash at any step from then on."""
    device = SimulatedDisk()
    disk = MachineDisk(device, Power(lambda: None))
    disk.make_directory(FOLDER)
    log, history = opened(FOLDER, disk), list[AccessLog]()
    for pair in ("12", "34", "56"):
        log.append([access(name) for name in pair], 1_000)
        if pair == "34":
            copy = device.copy(FOLDER) if has_copy else {}
        commit_all(log, history)
    for effects in range(120):
        device.restore(FOLDER, copy)
        set_aside(FOLDER, disk)
        chain, power = history[:chain_lines], Power(lambda: None)
        log = opened(FOLDER, MachineDisk(device, power), known(tuple(history), 1))
        log.append([access("early")], 2_000)
        power.crash_after(effects)
        try:
            commit_all(log, chain)
        except PowerCut:
            lose_power(device, "torn", Random(effects))
        log = LocalLog(FOLDER, KEY, disk)
        commit_all(log, chain)
        log.append([access("late")], 3_000)
        commit_all(log, chain)
        logged = names(tuple(chain))
        assert set(logged) == {*"123456"[:chain_lines], *"34"[: 2 * has_copy], "early", "late"}
        if power.on:
            break
    assert power.on, "the last round must finish without a crash"
    assert len(logged) - len(set(logged)) == (2 if has_copy and chain_lines == 6 else 0)
    with pytest.raises(LocalLogBroken):  # From now on, a line that it did not write is an alarm.
        log.pending(LocalLogEntry(bytes(32), 99))


def lose_power(device: SimulatedDisk, loss: Loss, rng: Random) -> None:
    """Simulates a power loss in which renames are atomic."""
    device.lose_power(loss if loss != "torn" else rng.choice(("kept", "lost")), rng)
    if loss == "torn":
        for file in device.files_below(FOLDER):
            file.lose_power("torn", rng)


def test_log_is_bounded_with_a_share_for_each_reader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FILE_BYTES_MAX", 4 * module.LINE_BYTES_MIN)
    log = opened(tmp_path)
    log.append([access("1")], 1_000)
    with pytest.raises(LocalLogFull):
        log.append([access("2"), access("3")], 1_000)
    log.append([access("2")], 1_000)
    assert names(log.pending(EMPTY)) == ["1", "2"]
    log.append([replace(access("3"), actor=b"another".ljust(16))], 1_000)
    log.close()


def test_recovers_from_a_full_disk_but_not_from_a_failed_sync() -> None:
    device = SimulatedDisk()
    disk = MachineDisk(device, Power(lambda: None))
    disk.make_directory(FOLDER)
    log = opened(FOLDER, disk)
    log.append([access("1")], 1_000)
    device.faults.full = True
    with pytest.raises(OSError, match="no space"):
        log.append([access("2")], 1_000)
    device.faults.full = False
    log.append([access("3")], 1_000)
    assert names(log.pending(EMPTY)) == ["1", "3"]
    device.faults.sync_fails = True
    with pytest.raises(OSError, match="error"):
        log.append([access("4")], 1_000)
    device.faults.sync_fails = False
    with pytest.raises(LocalLogBroken):
        log.append([access("5")], 1_000)
