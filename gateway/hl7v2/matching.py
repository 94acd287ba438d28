"""Finds the stored record that each resource of a message is about
(docs/reference/hl7v2-updates.md).

A `Matcher` chooses from the index, and `is_same_fact` checks its choice against the record's
content. When in doubt, they keep both facts or reject the message.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from datetime import tzinfo
from functools import cache
from typing import Final

from chain.types import DAY_MS
from client.bundle import objects_at
from gateway.fhir.current import NOT_CURRENT
from gateway.fhir.goods import goods_in, is_placeholder
from gateway.fhir.identity import to_record
from gateway.fhir.names import KEY_SYSTEM, Resource
from gateway.fhir.search.entry import Entry, Token
from gateway.fhir.search.extract import Extractor
from gateway.fhir.search.text import fold_code
from gateway.hl7v2.identity import Known, is_own, own_records, pseudonyms
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.report_text import is_section
from gateway.hl7v2.resources import (
    CORRECTED,
    LISTED_MAX,
    PENDING,
    SERIES,
    UNNAMED,
    Converted,
    is_older,
    keys_of,
    value_of,
)
from gateway.repository.store import ResourceStore
from ledger.ids import owner_of
from node.backend import Busy

UNCLEAR: Final = Problem(
    "hl7v2.unclear_target",
    "the message does not identify exactly one stored entry; send a result with its collection "
    "time (OBR-7, OBX-14) and all results that share it, and an order with the stored code of its "
    "drug (RXE-2), or have staff change the entry",
)
OTHER_DRUG: Final = Problem(
    UNCLEAR.code,
    "the stored order with this number has another drug, which may have replaced this one; if the "
    "patient takes both, send this one with its own order number",
)
OTHER_TEXT: Final = Problem(
    UNCLEAR.code,
    "the stored report has other text, which the message may or may not replace; send all of it "
    "from its first line, or have staff cancel the results that it replaces",
)
CORRECTED_SINCE: Final = Problem(
    UNCLEAR.code,
    "a later message has corrected or withdrawn this result, or one with another collection time; "
    "have staff compare the message with the chart",
)
OTHER_GOODS: Final = Problem(
    UNCLEAR.code,
    "the stored result has another lot, barcode or serial number; if that is wrong, send this one "
    "with the status C (OBX-11), and if the patient has both, give each its own sub-ID (OBX-4)",
)
KEPT_BOTH: Final = Problem(
    "hl7v2.kept_both",
    "an entry with the same number but another collection time or drug was left as it is; if this "
    "message replaces that entry, withdraw or discontinue it",
)
KEPT_DOSE: Final = Problem(
    KEPT_BOTH.code,
    "a dose of this vaccine on this day stays on record as given; to correct it, send U or D in "
    "RXA-21 with its order number (ORC-3) or lot",
)
KEPT_TEXT: Final = Problem(
    KEPT_BOTH.code,
    "the report's latest message omits earlier text, which was kept with a note; if that text no "
    "longer holds, withdraw it",
)
_RESULTS: Final = ("Observation", "DiagnosticReport")
_WITHDRAWN: Final = frozenset({"cancelled", "entered-in-error"})
_CORRECTIONS: Final = frozenset(CORRECTED) - {"cancelled"}
_TYPED_VALUES: Final = ("value-concept", "value-date", "value-quantity")
_CODES: Final = {"Immunization": "vaccine-code", "DocumentReference": "type"}
"""The search parameter that says what a resource is about, if it is not `code`."""
_Entries = dict[bytes, Entry]


class Matcher:
    """Searches the hospital's own records about the patient `known`, who is None if they are new.
    It serves one message, and its methods are blocking."""

    def __init__(self, store: ResourceStore, known: Known | None) -> None:
        self._store = store
        self._ids = pseudonyms(store, known)
        self._extractor = Extractor(store.time_zone)
        self._found: dict[str, bytes] = {}
        self.with_neighbors: set[str] = set()
        """The URNs of the orders and amendments that resemble a stored record without its key."""
        self.replaced_lines: dict[str, set[bytes]] = {}
        """The further results that hold the earlier version of a text, by the text's URN."""
        self.kept_lines: dict[str, set[bytes]] = {}
        """The results that a text omits, and may or may not replace, by the text's URN."""
        self._with = cache(self._with_token)
        self._known_entries: dict[bytes, Entry | None] = {}

    def find(self, resources: Sequence[Converted]) -> dict[str, bytes]:
        """Maps the temporary URN of each of `resources` that is already stored to its record ID.
        Raises `Rejected` if one of them fits several records, or several fit one."""
        if not self._ids:  # Nothing is stored about a new patient.
            return self._found
        last_of_their_kind = self._find_by_key(resources)
        self._find_without_key(resources)
        self._find_in_reports(resources)
        self._narrow_kept_lines()
        for sent in last_of_their_kind:
            self._check_last(sent)
        self._adopt_allergies(resources)
        if len(set(self._found.values())) < len(self._found):
            raise Rejected(UNCLEAR)
        return self._found

    def _find_by_key(self, resources: Sequence[Converted]) -> list[Converted]:
        """Matches the `resources` whose key is stored, and returns those that no identical segment
        follows."""
        keys = {sent.key for sent in resources}
        last_of_their_kind = []
        for sent in resources:
            record = self.with_key(sent, sent.key)
            if record is None:
                continue
            if sent.fact.next_key not in keys:
                last_of_their_kind.append(sent)
            if sent.key != sent.fact.bare_key or self._has_only_bare_keys(sent):
                self._found[sent.placeholder] = record
        return last_of_their_kind

    def _find_without_key(self, resources: Sequence[Converted]) -> None:
        """Matches each of the remaining `resources` with the only record that it may be about."""
        taken = set(self._found.values())
        for sent in resources:
            if sent.placeholder in self._found:
                continue
            fits = self._fitting(sent, taken)
            if not fits:
                continue
            if len(fits) > 1:
                raise Rejected(UNCLEAR)
            if not is_own(self._store, fits[0]):
                raise Busy("gateway.behind", "the gateway is still erasing or moving a record")
            self._found[sent.placeholder] = fits[0]

    def _adopt_allergies(self, resources: Sequence[Converted]) -> None:
        """Matches each new report of an allergy with a current entry that has its code and no
        sender's key. Of several, any will do, because the report only adds to it."""
        for sent in resources:
            if sent.type != "AllergyIntolerance" or sent.placeholder in self._found:
                continue
            by_code = replace(sent, fact=replace(sent.fact, by_code=True))
            free = self._candidates(by_code) - set(self._found.values())
            for record, entry in self._entries(free).items():
                if _is_current_allergy(entry) and not _has_sender_key(entry):
                    self._found[sent.placeholder] = record
                    break

    def _check_last(self, sent: Converted) -> None:
        """Raises `Rejected` if the message has only some of the results that nothing but their
        position tells apart. The lines that a text replaces or has replaced do not count."""
        following = set(self.all_with_key(sent, sent.fact.next_key))
        if following and sent.fact.text:
            following -= self.replaced_lines.get(sent.placeholder, set())
            following = set(_current(self._entries(following)))
        if following:
            raise Rejected(UNCLEAR)

    def _narrow_kept_lines(self) -> None:
        """Leaves out the lines that another text of the message has turned out to replace."""
        replaced = set(self._found.values()).union(*self.replaced_lines.values())
        remaining = {text: lines - replaced for text, lines in self.kept_lines.items()}
        self.kept_lines = {text: lines for text, lines in remaining.items() if lines}

    def _find_in_reports(self, resources: Sequence[Converted]) -> None:
        """Compares the results of each stored report with those that the message omits."""
        reports = (sent for sent in resources if "result" in sent.changes)
        for report in reports:
            record = self._found.get(report.placeholder)
            if record is None:
                continue
            entry = self._entries([record]).get(record)
            if entry is None:
                continue
            stored = _targets(entry, "result")
            names = _references(report, "result")
            results = [sent for sent in resources if sent.placeholder in names]
            if any(sent.fact.amends for sent in results):
                # A long report does not list all of its readings, but they have its key.
                stored |= self._with("Observation", report.key)
            for sent in results:
                # A monitor's next reading does not need the earlier ones.
                is_new = sent.placeholder not in self._found and not sent.fact.amends
                if not is_new or sent.fact.text == "whole" or len(stored) < LISTED_MAX:
                    self._find_in_report(sent, stored)
                    stored -= self.replaced_lines.get(sent.placeholder, set())

    def _find_in_report(self, sent: Converted, stored: set[bytes]) -> None:
        """Matches `sent` with the only one of its report's `stored` results that it can replace."""
        is_found = sent.placeholder in self._found
        is_untimed_amendment = sent.fact.amends and sent.fact.is_untimed
        if is_found and not sent.fact.text and not is_untimed_amendment:
            return
        omitted = self._entries(stored - set(self._found.values()))
        if sent.fact.text and omitted:
            omitted = self._take_lines(sent, omitted)
        if not omitted:
            return
        of_same_test = self._of_same_test(sent, omitted)
        for target in self._at_other_time(sent, stored, of_same_test):
            if sent.placeholder in self._found or not is_own(self._store, target):
                raise Rejected(UNCLEAR)
            self._found[sent.placeholder] = target

    def _take_lines(self, sent: Converted, omitted: _Entries) -> _Entries:
        """Notes which of the `omitted` results the text `sent` replaces, and returns the others."""
        name = sent.placeholder
        texts = self._other_texts(sent, _current(omitted))
        lines = set(texts)
        if sent.fact.text != "whole":
            lines &= self._with(sent.type, sent.fact.series)
        is_change = name in self._found or sent.fact.amends
        if sent.fact.text == "part" and is_change:
            self.kept_lines[name] = texts.keys() - lines
        if len({_time(texts[line]) for line in lines}) > 1:
            raise Rejected(OTHER_TEXT)
        if not all(is_own(self._store, line) for line in lines):
            raise Busy("gateway.behind", "the gateway is still erasing or moving a record")
        if lines:
            self._found.setdefault(name, min(lines))
            self.replaced_lines[name] = lines - {self._found[name]}
        others = {record: entry for record, entry in omitted.items() if record not in lines}
        if name not in self._found:
            return others
        others = _current(others)
        if _is_section(self._extractor.entry(sent.resource)):
            # An impression of the old description must not be canceled on a guess.
            sections = {record for record in others if _is_section(others[record])}
            self.kept_lines.setdefault(name, set()).update(sections)
        return others

    def _at_other_time(self, sent: Converted, stored: set[bytes], omitted: _Entries) -> _Entries:
        """Returns those of the `omitted` results of the same test that `sent` may be about,
        although their times differ. `stored` are all results of the report."""
        if sent.fact.amends and sent.fact.is_untimed:
            return omitted
        if sent.placeholder in self._found:
            return {}
        if sent.fact.corrects:
            repeated = (stored & self._with(sent.type, sent.fact.series)) - omitted.keys()
            if repeated and _current(omitted):
                raise Rejected(UNCLEAR)
            # Only a final result is corrected, so a preliminary one beside it does not count.
            finals = {
                record: entry
                for record, entry in _current(omitted).items()
                if _status(entry) not in PENDING and sent.changes.get("status") == "corrected"
            }
            return finals or _current(omitted)
        # This may be the result that such a correction was about, which `is_same_fact` decides.
        is_corrected = all(_status(entry) in _CORRECTIONS for entry in omitted.values())
        is_original = not sent.fact.amends and sent.key != sent.fact.bare_key
        return omitted if is_original and is_corrected and len(omitted) == 1 else {}

    def _other_texts(self, sent: Converted, omitted: _Entries) -> _Entries:
        """Returns those of the `omitted` results that may be lines of the text `sent`."""
        new = self._extractor.entry(sent.resource)
        series = self._with(sent.type, sent.fact.series)
        is_whole = sent.fact.text == "whole"
        is_found = sent.placeholder in self._found
        texts = {}
        for record, entry in omitted.items():
            is_text = entry.present().isdisjoint(_TYPED_VALUES)  # A blank line has no value.
            has_code = record in series or _has_same_code(new, entry)
            # A whole text with a new time finishes or corrects the stored one. Others are notes.
            is_addendum = _status(new) == "final" and _status(entry) not in PENDING
            is_part_of_series = record in series and not is_whole
            is_note = is_found or is_part_of_series or is_addendum
            is_other_note = is_note and _time(entry) != _time(new)
            if owner_of(record) in self._ids and is_text and has_code and not is_other_note:
                texts[record] = entry
        return texts

    def _of_same_test(self, sent: Converted, stored: _Entries) -> _Entries:
        new = self._extractor.entry(sent.resource)
        series = self._with(sent.type, sent.fact.series)
        return {
            record: entry
            for record, entry in stored.items()
            if owner_of(record) in self._ids
            if record in series or (_may_adopt(sent, entry) and _has_same_code(new, entry))
        }

    def with_key(self, converted: Converted, key: str) -> bytes | None:
        """Returns the patient's record that has `key` and the type and sender of `converted`."""
        return min(self.all_with_key(converted, key), default=None)

    def all_with_key(self, converted: Converted, key: str) -> list[bytes]:
        """Like `with_key`, but returns all such records. A merged patient can have several."""
        name = (converted.type, converted.key_system, key)
        return sorted(own_records(self._store, name, self._ids)) if key else []

    def original_of(self, document: Converted) -> bytes | None:
        """Returns the record of the document that `document` appends to or replaces."""
        record = self.with_key(document, document.parent)
        if record:
            return record
        self.check_unused(replace(document, key=document.parent))
        found: set[bytes] = set()
        for _, number in objects_at(document.changes, ("relatesTo.target.identifier",)):
            found |= self._with(document.type, str(number["value"]))
        return min(found, default=None)

    def check_unused(self, new: Converted) -> None:
        """Raises `Rejected` if the sender has filed something under the number of `new` for another
        patient, and has not withdrawn it."""
        series = new.fact.series
        has_report = self._with("DiagnosticReport", new.fact.report)
        if new.per_patient or has_report or self._with(new.type, series):
            return
        name = (new.key_system + SERIES, series) if series else (new.key_system, new.key)
        found = own_records(self._store, (new.type, *name), (b"",))
        others = self._entries(record for record in found if owner_of(record) not in self._ids)
        if not all(map(self._is_withdrawn, others.values())):
            text = f"the key of this {new.type} belongs to another patient; check the patient "
            text += "number and the number of the visit, order or document, or withdraw it first"
            raise Rejected(Problem("hl7v2.key_of_another_patient", text))

    def _is_withdrawn(self, entry: Entry) -> bool:
        results = self._entries(_targets(entry, "result")).values() or [entry]
        if _status(entry) in _WITHDRAWN:
            return True
        return all(_status(result) in _WITHDRAWN for result in results)

    def _has_only_bare_keys(self, sent: Converted) -> bool:
        """Returns whether nothing in the series of `sent` has a collection time or drug."""
        stored = self._entries(self._with(sent.type, sent.fact.series)).values()
        return all(_is_bare(entry) for entry in stored)

    def _fitting(self, sent: Converted, taken: set[bytes]) -> list[bytes]:
        """Returns the records, other than `taken`, that `sent` may be about."""
        stored = self._entries(self._candidates(sent) - taken)
        if not stored:
            return []
        new = self._extractor.entry(sent.resource)
        if sent.type in _RESULTS:
            return self._fitting_results(sent, new, stored)
        if sent.type == "MedicationRequest":
            self.with_neighbors.add(sent.placeholder)
            return _fitting_orders(sent, new, stored)
        if sent.type == "Immunization":
            stored = {record: entry for record, entry in stored.items() if _overlaps(new, entry)}
        if sent.type == "Condition":
            visit = self._linked(sent, "encounter")
            if "encounter" in sent.changes and not visit:
                return []
            stored = {
                record: entry
                for record, entry in stored.items()
                if _targets(entry, "encounter") == visit
            }
        return [record for record, entry in stored.items() if not _has_other_code(new, entry)]

    def _candidates(self, sent: Converted) -> set[bytes]:
        """Returns the records in the series of `sent`, and those with its number or code that its
        sender has not filed under another key."""
        kind = sent.type
        fact = sent.fact
        is_new = kind in _RESULTS and not fact.amends and sent.key != fact.bare_key
        # A monitor's series is long, and a new reading does not need it.
        series = set() if is_new and kind == "Observation" else self._with(kind, fact.series)
        found: set[bytes] = set()
        for number in fact.numbers.values():
            found |= self._with(kind, number)
            if kind == "Observation":
                reports = self._with("DiagnosticReport", number)
                reports = reports - self._with("DiagnosticReport", fact.report)
                for report in self._entries(reports).values():
                    if not _has_series(report):
                        found |= _targets(report, "result")
        if fact.by_code:
            for token in _codes(self._extractor.entry(sent.resource)):
                system, code = token
                coded = self._entries(self._with(kind, code, _CODES.get(kind, "code")))
                if system:
                    found |= {record for record, entry in coded.items() if token in _codes(entry)}
        others = {
            record
            for record, entry in self._entries(found - series).items()
            if owner_of(record) in self._ids and _may_adopt(sent, entry)
            if is_own(self._store, record)
        }
        if is_new:
            series = self._with(kind, sent.key) | self._with(kind, fact.bare_key)
        return series | others

    def _fitting_results(self, sent: Converted, new: Entry, stored: _Entries) -> list[bytes]:
        results = self._linked(sent, "result")
        time = _time(new)
        listing = [
            record
            for record, entry in stored.items()
            if results & _targets(entry, "result") and not _is_other_draw(new, entry)
        ]
        stored = self._of_same_test(sent, stored)
        same = [record for record, entry in stored.items() if _time(entry)[:1] == time[:1]]
        if time and same:
            return same
        if "result" in sent.changes and _status(new) != "cancelled":
            if len(listing) == 1:
                return listing
            # Unlike the number of a standing order, a filler number stands for one collection.
            if sent.fact.corrects and "FILL" in sent.fact.numbers and len(stored) == 1:
                return list(stored)
        elif sent.fact.amends:
            if stored:
                self.with_neighbors.add(sent.placeholder)
            return [record for record, entry in stored.items() if not _is_other_draw(new, entry)]
        if not time and _status(new) == "registered" and len(stored) == 1:
            return list(stored)
        return same or [
            record
            for record, entry in stored.items()
            if not _time(entry) and _status(entry) in PENDING
        ]

    def _linked(self, sent: Converted, element: str) -> set[bytes]:
        names = _references(sent, element)
        return {self._found[name] for name in names if name in self._found}

    def _with_token(self, kind: str, value: str, parameter: str = "identifier") -> set[bytes]:
        index = self._store.record_index
        return index.own_with_token(kind, parameter, value, self._ids) if value else set()

    def _entries(self, records: Iterable[bytes]) -> _Entries:
        wanted = sorted(records)
        known = self._known_entries
        missing = [record for record in wanted if record not in known]
        if missing:
            # A record that is not indexed is remembered as None, so that it is looked up once.
            known |= dict.fromkeys(missing) | self._store.record_index.entries(missing)
        return {record: entry for record in wanted if (entry := known[record])}


def _current(results: _Entries) -> _Entries:
    return {record: entry for record, entry in results.items() if _status(entry) not in _WITHDRAWN}


def _is_section(result: Entry) -> bool:
    return any(is_section(code) for _, code in _codes(result))


def _references(sent: Converted, element: str) -> set[str]:
    return {str(target.get("reference")) for _, target in objects_at(sent.changes, (element,))}


def _may_adopt(sent: Converted, entry: Entry) -> bool:
    """Returns whether `sent` may update a record that has its number or code, but not its key."""
    systems = {system for system, _ in entry.tokens.get("identifier", ())}
    if entry.type != sent.type or _has_series(entry):
        return False
    if sent.type == "DocumentReference" and not sent.fact.amends:
        # Two systems can give the same number to their own documents.
        return not _has_sender_key(entry)
    return sent.type == "DiagnosticReport" or sent.key_system not in systems


def _fitting_orders(sent: Converted, new: Entry, stored: _Entries) -> list[bytes]:
    same = [record for record, entry in stored.items() if _has_same_code(new, entry)]
    if same:
        return same
    if not sent.fact.amends:
        return [
            record
            for record, entry in stored.items()
            if _is_bare(entry) or _is_unplaced(sent, entry)
        ]
    fits = [
        record
        for record, entry in stored.items()
        if sent.fact.changes_drug or not _is_other_drug(new, entry)
    ]
    if not fits:
        raise Rejected(UNCLEAR)
    return fits


def _is_unplaced(sent: Converted, order: Entry) -> bool:
    return any(key == sent.fact.unplaced_key for _, key in order.tokens.get("identifier", ()))


def _is_other_drug(first: Entry, second: Entry) -> bool:
    are_named = all(_codes(entry) or _names(entry) for entry in (first, second))
    return are_named and not _has_same_code(first, second)


def _is_other_draw(first: Entry, second: Entry) -> bool:
    return bool(_time(first) and _time(second)) and not _overlaps(first, second)


def is_same_fact(sent: Converted, stored: Resource, zone: tzinfo) -> bool:
    """Returns False if the content `stored` shows that `sent` is about something else. Raises
    `Rejected` if it could be about either that or something else."""
    fact = sent.fact
    changes = sent.changes
    is_earlier = is_older(replace(sent, changes={}), stored)  # Statuses rank only within one fact.
    is_bare = sent.key == fact.bare_key
    has_key = sent.key in keys_of(stored)
    if not has_key and _has_other_number(sent, stored):
        return False
    if sent.type == "MedicationRequest":
        return _is_same_order(sent, stored, zone, is_earlier=is_earlier)
    if _is_corrected_at_other_time(sent, stored):
        if is_earlier:
            raise Rejected(CORRECTED_SINCE)
        return has_key
    is_timed = any(name.startswith("effective") for name in stored)
    if value_of(changes) and _loses_goods(sent, stored):
        raise Rejected(OTHER_GOODS)
    if fact.numbers.keys() == {"PLAC"} and stored.get("status") not in PENDING:
        # Only the collection time tells the draws of a standing order apart.
        are_final = changes.get("status") == stored.get("status") == "final"
        may_repeat = is_bare and are_final and value_of(changes) not in ({}, value_of(stored))
        only_one_is_timed = is_bare == is_timed
        may_amend_another = fact.amends and only_one_is_timed and "result" not in changes
        if may_repeat or may_amend_another:
            raise Rejected(UNCLEAR)
    if is_bare and is_timed and changes.get("status") == "registered":
        return is_earlier or stored.get("status") == "registered"
    return True


def check_adjacent(report: Resource, lines: Collection[bytes]) -> None:
    """Raises `Rejected` unless `report` lists the records `lines` in a row, as it does the lines of
    one text. Otherwise, they may be separate comments or describe different specimens."""
    links = (str(link.get("reference")) for _, link in objects_at(report, ("result",)))
    listed = (to_record(link.rpartition("/")[2]) for link in links)
    positions = [position for position, record in enumerate(listed) if record in lines]
    if len(positions) != len(lines) or positions[-1] - positions[0] >= len(lines):
        raise Rejected(OTHER_TEXT)


def _is_same_order(sent: Converted, stored: Resource, zone: tzinfo, *, is_earlier: bool) -> bool:
    has_key = sent.key in keys_of(stored)
    new, old = map(Extractor(zone).entry, (sent.resource, stored))
    if _is_other_drug(new, old) and not sent.fact.changes_drug:
        # An order keeps the keys of its former drugs, which only a late message may name.
        # Without the key, a late message may or may not name a former drug.
        if has_key != is_earlier:
            raise Rejected(OTHER_DRUG)
        return has_key
    is_open = is_earlier or stored.get("status") == "active"
    return has_key or sent.fact.amends or is_open or not _is_bare(old)


def _is_corrected_at_other_time(sent: Converted, stored: Resource) -> bool:
    """Returns whether `sent` is a plain result, and `stored` a corrected or withdrawn one that was
    first sent with another collection time."""
    fact = sent.fact
    is_plain = not fact.amends and fact.text != "whole" and sent.key != fact.bare_key
    if sent.type != "Observation" or not is_plain or stored.get("status") not in _CORRECTIONS:
        return False
    numbers = (number for _, number in objects_at(stored, ("identifier",)))
    keys = (number.get("value") for number in numbers if number.get("system") == sent.key_system)
    first_timed_key = next((key for key in keys if key != fact.bare_key), sent.key)
    return first_timed_key != sent.key


def _loses_goods(sent: Converted, stored: Resource) -> bool:
    """Returns whether one of two results would replace the goods that the other names, without
    correcting it. They could be two implants, and a recall has to find both."""
    old, new = (sent.changes, stored) if is_older(sent, stored) else (stored, sent.changes)
    before, after = old.get("status"), new.get("status")
    is_finalized = before in PENDING and after == "final"
    if after in CORRECTED or before in _WITHDRAWN or is_finalized:
        return False
    return not _goods_in_value(old) <= _goods_in_value(new)


def _goods_in_value(result: Resource) -> set[str]:
    """Returns the GTINs, lots and serial numbers that are the value of an Observation."""
    stated = goods_in({"code": result.get("code"), **value_of(result)})
    codes: set[str] = set()
    for goods in stated:
        codes |= {fold_code(code) for code in goods if not is_placeholder(code)}
    return codes


def _has_other_number(sent: Converted, stored: Resource) -> bool:
    numbers: set[tuple[str, str]] = set()
    for _, identifier in objects_at(stored, ("identifier",)):
        for _, coding in objects_at(identifier, ("type.coding",)):
            numbers.add((str(coding.get("code")), str(identifier.get("value"))))
    stored_kinds = {kind for kind, _ in numbers}
    new_numbers = sent.fact.numbers.items() - numbers
    return any(kind in stored_kinds for kind, _ in new_numbers)


def _status(entry: Entry) -> str:
    return next((code for _, code in entry.tokens.get("status", ())), "")


def _time(entry: Entry) -> tuple[int, ...]:
    return min(entry.dates.get("date", ()), default=())


def _overlaps(first: Entry, second: Entry) -> bool:
    """Returns whether both have a time that gives at least the day, and the times overlap."""
    times = (_time(first), _time(second))
    if not all(span and span[1] - span[0] < 2 * DAY_MS for span in times):
        return False
    return max(low for low, _ in times) < min(high for _, high in times)


def _targets(entry: Entry, parameter: str) -> set[bytes]:
    records = [to_record(name) for _, name in entry.references.get(parameter, ())]
    return {record for record in records if record}


def _is_current_allergy(entry: Entry) -> bool:
    tokens = entry.tokens.get("clinical-status", ()) + entry.tokens.get("verification-status", ())
    return NOT_CURRENT.isdisjoint(code for _, code in tokens)


def _has_sender_key(entry: Entry) -> bool:
    return any(system.startswith(KEY_SYSTEM) for system, _ in entry.tokens.get("identifier", ()))


def _has_series(entry: Entry) -> bool:
    return any(system.endswith(SERIES) for system, _ in entry.tokens.get("identifier", ()))


def _is_bare(entry: Entry) -> bool:
    """Returns whether a result has no collection time, or an order has no drug."""
    if entry.type in _RESULTS:
        return not _time(entry)
    return not _codes(entry) and entry.texts.get("code") == (UNNAMED.casefold(),)


def _codes(entry: Entry) -> set[Token]:
    return set(entry.tokens.get(_CODES.get(entry.type, "code"), ()))


def _has_same_code(first: Entry, second: Entry) -> bool:
    """Returns whether both have a code or, unless their codes conflict, a name in common."""
    ours, theirs = _codes(first), _codes(second)
    if ours & theirs or any(("", code) in ours for _, code in theirs):
        return True
    return not _has_other_code(first, second) and bool(_names(first) & _names(second))


def _names(entry: Entry) -> set[str]:
    return set(entry.texts.get("code", ())) - {UNNAMED.casefold()}


def _has_other_code(first: Entry, second: Entry) -> bool:
    """Returns whether both have codes of one system, but none in common."""
    ours, theirs = _codes(first), _codes(second)
    return not ours & theirs and bool(dict(ours).keys() & dict(theirs).keys())
