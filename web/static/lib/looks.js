/** Groups logged accesses into looks. The node decides them, in `ledger/access/looks.py`. */

/**
 * Returns the accesses of each look, oldest first.
 * @template {{id: string, logged_ms: number, continues?: string | null}} T
 * @param {T[]} accesses @returns {T[][]}
 */
export function looksIn(accesses) {
  /** The ID of each access's first one. @type {Map<string, string>} */
  const firsts = new Map();
  const ordered = accesses.toSorted((a, b) => a.logged_ms - b.logged_ms || (a.id < b.id ? -1 : 1));
  for (const { id, continues } of ordered)
    firsts.set(id, continues ? (firsts.get(continues) ?? continues) : id);
  return [...Map.groupBy(ordered, ({ id }) => firsts.get(id)).values()];
}
