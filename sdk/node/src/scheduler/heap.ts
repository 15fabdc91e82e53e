/** A binary heap that returns the item with the lowest number first. Adding and removing take logarithmic time. */
export class Heap<T extends { readonly number: number }> {
  /** No item has a lower number than its parent, which for index i is at (i - 1) >> 1. */
  readonly #items: T[] = [];

  get size(): number {
    return this.#items.length;
  }

  get lowest(): T | undefined {
    return this.#items[0];
  }

  /** Returns the items in no particular order. */
  values(): Iterator<T> {
    return this.#items.values();
  }

  add(item: T): void {
    const items = this.#items;
    let index = items.length;
    for (let parent; index > 0 && (parent = items[(index - 1) >> 1]!).number > item.number; index = (index - 1) >> 1) items[index] = parent;
    items[index] = item;
  }

  removeLowest(): T | undefined {
    const items = this.#items;
    const [lowest] = items;
    const last = items.pop();
    if (last === undefined || last === lowest) return lowest;
    // The last item fills the gap at the top, and sinks below each child with a lower number.
    let index = 0;
    for (let child = 1; child < items.length; index = child, child = 2 * child + 1) {
      if ((items[child + 1]?.number ?? Infinity) < items[child]!.number) child++;
      if (last.number < items[child]!.number) break;
      items[index] = items[child]!;
    }
    items[index] = last;
    return lowest;
  }
}
