"""Fair shares: whoever fills a table or a queue harms only themselves."""

import ast
from itertools import count, islice
from pathlib import Path

from limits.budget import FairBudget
from limits.queue import FairQueue
from limits.table import FairTable
from tests.support.cpu_time import cpu_s

ROOT = Path(__file__).parents[2]


def test_whoever_fills_a_table_loses_their_own_oldest_entries() -> None:
    table: FairTable[str, int, None] = FairTable(100)
    for number in range(50):
        table.put("honest", number, None)
    for number in range(1_000):
        table.put("greedy", number, None)
    assert len(table) == 100
    assert [key for key, _ in table.entries("honest")] == list(range(50))
    assert [key for key, _ in table.entries("greedy")] == list(range(950, 1_000))


def test_an_entry_put_again_is_the_newest_and_counts_once() -> None:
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


def test_a_queue_serves_everyone_in_turn_and_bounds_each() -> None:
    queue: FairQueue[str, int] = FairQueue(3)
    assert [queue.put("greedy", number) for number in range(5)] == [True] * 3 + [False] * 2
    assert queue.put("honest", 0)
    assert (len(queue), queue.waiting("greedy")) == (4, 3)
    served = [queue.take() for _ in range(5)]
    assert served == [("greedy", 0), ("honest", 0), ("greedy", 1), ("greedy", 2), None]
    queue.put("greedy", 9)
    queue.drop("greedy")
    assert (len(queue), queue.take()) == (0, None)


def test_a_queue_counts_what_is_scarce() -> None:
    queue: FairQueue[str, str] = FairQueue(100)
    assert [queue.put("greedy", "block", 60), queue.put("greedy", "block", 60)] == [True, False]
    assert queue.put("greedy", "vote", 40)
    assert queue.put("honest", "vote", 1)
    assert (queue.size, queue.waiting("greedy"), len(queue)) == (101, 100, 3)
    assert queue.take() == ("greedy", "block")
    assert (queue.size, queue.waiting("greedy")) == (41, 40)
    queue.drop("greedy")
    assert (queue.size, queue.waiting("greedy"), len(queue)) == (1, 0, 1)


def test_of_a_budget_there_is_always_room_for_the_next() -> None:
    budget = FairBudget(1_200)
    for party, most in (("a", 600), ("b", 300), ("c", 150)):
        assert budget.available((party,)) == most
        budget.take((party,), most)
    assert budget.available(("a",)) < 0, "others came since"
    budget.give_back(("a",), 600)
    assert budget.available(("a",)) == (1_200 - 450) // 2
    assert (budget.used, budget.used_by(("b",)), budget.available(())) == (450, 300, 750)


def test_who_sends_many_takes_nothing_more_from_other_parties() -> None:
    budget = FairBudget(1_000)
    for number in range(1_000):
        path = ("greedy", number)
        budget.take(path, max(0, budget.available(path)))
    assert budget.used_by(("greedy",)) <= 500
    assert budget.available(("honest",)) >= 250
    assert budget.available(("honest", 0)) >= 125


def _replacing_s(size: int) -> float:
    """What 1,000 more entries cost in a full table, half of which has been replaced before."""
    table: FairTable[str, int, None] = FairTable(size)
    numbers = count()

    def put(many: int = 1_000) -> None:
        for number in islice(numbers, many):
            table.put("a", number, None)

    put(size + size // 2)
    return cpu_s(put, runs=5)


def test_dropping_the_oldest_entry_costs_the_same_however_many_went_before() -> None:
    """The table has to be large: a small dict is compacted so often that it is fast, too."""
    assert _replacing_s(100_000) < 4 * _replacing_s(100)


def test_nowhere_is_the_oldest_entry_of_a_dict_looked_up_to_be_deleted() -> None:
    """`del d[next(iter(d))]` and `d.pop(next(iter(d)))` skip all entries deleted before: linear."""
    found = []
    packages = [path.parent.name for path in ROOT.glob("*/__init__.py")]
    assert len(packages) > 10
    for path in (path for package in packages for path in (ROOT / package).rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            where: list[ast.expr] = []
            if isinstance(node, ast.Delete):
                where = [each.slice for each in node.targets if isinstance(each, ast.Subscript)]
            elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith(".pop"):
                where = node.args
            if any(ast.unparse(each).startswith("next(iter(") for each in where):
                found.append(f"{path.relative_to(ROOT)}:{node.lineno}")
    assert not found
