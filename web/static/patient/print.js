/** Prints a page of entries. */

/** Prints once every entry on the page has opened or failed. */
export async function printEntries() {
  do await new Promise((resolve) => setTimeout(resolve, 100));
  while (document.querySelector("main [aria-busy]"));
  print();
}
