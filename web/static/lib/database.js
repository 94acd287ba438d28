/** The web app's IndexedDB storage. Callers encrypt everything that they store. */

/** @type {Promise<IDBDatabase> | undefined} */
let opened;

/**
 * Runs one request, and returns its result once its transaction is complete.
 * @template T
 * @param {"wallets" | "answers"} table @param {(store: IDBObjectStore) => IDBRequest<T>} ask
 * @returns {Promise<T>}
 */
export async function stored(table, ask) {
  opened ??= new Promise((resolve, reject) => {
    const request = indexedDB.open("medlock");
    request.onupgradeneeded = () => {
      request.result.createObjectStore("wallets", { keyPath: "id" });
      request.result.createObjectStore("answers");
    };
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
  // A new key must be on disk before it is submitted to the ledger.
  const durability = table === "wallets" ? "strict" : "relaxed";
  const transaction = (await opened).transaction(table, "readwrite", { durability });
  const request = ask(transaction.objectStore(table));
  return new Promise((resolve, reject) => {
    transaction.oncomplete = () => resolve(request.result);
    transaction.onabort = () => reject(transaction.error);
  });
}

/** Deletes a principal's offline copies of API responses. @param {string} principal */
export const clearCache = (principal) =>
  stored("answers", (store) => store.delete(IDBKeyRange.bound([principal], [principal, []])));
