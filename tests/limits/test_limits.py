"""Fair sharing: an owner that floods a table, queue or budget affects only itself."""

import ast
import re
from itertools import count, islice
from pathlib import Path

from limits.budget import FairBudget
from limits.queue import FairQueue
from limits.table import FairTable
from tests.support.cpu_time import cpu_s

ROOT = Path(__file__).parents[2]


def test_full_table_evicts_the_largest_owners_oldest_entries() -> None:
    table: FairTable[str, int, None] = FairTable(100)
    for number in range(50):
        table.put("honest", number, None)
    for number in range(1_000):
        table.put("greedy", number, None)
    assert len(table) == 100
    assert [key for key, _ in table.entries("honest")] == list(range(50))
    assert [key for key, _ in table.entries("greedy")] == list(range(950, 1_000))


def test_replaced_entry_becomes_the_newest_and_counts_once() -> None:
    table: FairTable[str, int, str] = FairTable(2)
    table.put("a", 1, "old")
    table.put("a", 2, "")
    table.put("a", 1, "new")
    assert len(table) == 2
    table.put("a", 3, "")
    assert (table.get("a", 1), table.get("a", 2)) == ("new", None)
    assert (table.pop("a", 1), table.pop("a", 1), len(table)) == ("new", None, 1)
    table.drop("a")
    assert (len(table), table.owners()) == (0, ())


def test_queue_alternates_between_owners_and_limits_each() -> None:
    queue: FairQueue[str, int] = FairQueue(3)
    assert [queue.put("greedy", number) for number in range(5)] == [True] * 3 + [False] * 2
    assert queue.put("honest", 0)
    assert (len(queue), queue.waiting("greedy")) == (4, 3)
    served = [queue.take() for _ in range(5)]
    assert served == [("greedy", 0), ("honest", 0), ("greedy", 1), ("greedy", 2), None]
    queue.put("greedy", 9)
    queue.drop("greedy")
    assert (len(queue), queue.take()) == (0, None)


def test_queue_accounts_for_item_sizes() -> None:
    queue: FairQueue[str, str] = FairQueue(100)
    assert [queue.put("greedy", "block", 60), queue.put("greedy", "block", 60)] == [True, False]
    assert queue.put("greedy", "vote", 40)
    assert queue.put("honest", "vote", 1)
    assert (queue.size, queue.waiting("greedy"), len(queue)) == (101, 100, 3)
    assert queue.take() == ("greedy", "block")
    assert (queue.size, queue.waiting("greedy")) == (41, 40)
    queue.drop("greedy")
    assert (queue.size, queue.waiting("greedy"), len(queue)) == (1, 0, 1)


def test_budget_always_leaves_capacity_for_a_newcomer() -> None:
    budget = FairBudget(1_200)
    for party, most in (("a", 600), ("b", 300), ("c", 150)):
        assert budget.available((party,)) == most
        budget.take((party,), most)
    assert budget.available(("a",)) < 0, "other parties have since reduced its share"
    budget.give_back(("a",), 600)
    assert budget.available(("a",)) == (1_200 - 450) // 2
    assert (budget.used, budget.used_by(("b",)), budget.available(())) == (450, 300, 750)


def test_many_users_of_one_party_take_nothing_from_other_parties() -> None:
    budget = FairBudget(1_000)
    for number in range(1_000):
        path = ("greedy", number)
        budget.take(path, max(0, budget.available(path)))
    assert budget.used_by(("greedy",)) <= 500
    assert budget.available(("honest",)) >= 250
    assert budget.available(("honest", 0)) >= 125


def _replacing_s(size: int) -> float:
    """Returns the CPU time of 1,000 insertions into a full table that has had many evictions."""
    table: FairTable[str, int, None] = FairTable(size)
    numbers = count()

    def put(many: int = 1_000) -> None:
        for number in islice(numbers, many):
            table.put("a", number, None)

    put(size + size // 2)
    return cpu_s(put, runs=5)


def test_eviction_takes_constant_time() -> None:
    """The table must be large, because a small dict is compacted often enough to hide the cost."""
    assert _replacing_s(100_000) < 4 * _replacing_s(100)


def test_no_code_evicts_from_a_plain_dict_with_next_iter() -> None:
    """`del d[next(iter(d))]` and `d.pop(next(iter(d)))` take linear time after many deletions."""
    found = []
    packages = [path.parent.name for path in ROOT.glob("*/__init__.py")]
    assert len(packages) > 10
    for path in (path for package in packages for path in (ROOT / package).rglob("*.py")):
        source = path.read_text("utf-8")
        if not re.search(r"next\(\s*iter\(", source):
            continue
        for node in ast.walk(ast.parse(source)):
            where: list[ast.expr] = []
            if isinstance(node, ast.Delete):
                where = [each.slice for each in node.targets if isinstance(each, ast.Subscript)]
            elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith(".pop"):
                where = node.args
            if any(ast.unparse(each).startswith("next(iter(") for each in where):
                found.append(f"{path.relative_to(ROOT)}:{node.lineno}")
    assert not found
